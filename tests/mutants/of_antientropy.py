"""Mutants of background repair: anti-entropy, scrub, disk recovery and the purge of tombstones."""

from tests.mutants.patch import Edit, Mutant

MISSED_PURGES_UNNOTICED = Edit(
    "dynamo.kernel.wire.standing:Standing.is_behind", "self.prepared < other.purged", "False"
)
"""Disables the guard against outdated directories, which would hide other faults."""

MUTANTS = (
    Mutant(
        "owners-never-compared",
        "Anti-entropy does nothing.",
        ("I6",),
        (
            Edit(
                "dynamo.kernel.repair.anti_entropy:AntiEntropy._repair_or_compare",
                "    now = self.clock.seconds()\n",
                "    return False\n    now = self.clock.seconds()\n",
            ),
        ),
    ),
    Mutant(
        "tree-skips-leaves",
        "The comparison of two Merkle trees skips nodes with even numbers.",
        ("I6",),
        (
            Edit(
                "dynamo.kernel.merkle:TreeShape.differing_nodes",
                "if self.hash(leaves, level, node) != peer_hashes",
                "if node % 2 and self.hash(leaves, level, node) != peer_hashes",
            ),
        ),
    ),
    Mutant(
        "tree-blind-to-context",
        "Fingerprints ignore contexts, so records with the same versions but different contexts "
        "look equal.",
        ("I6", "I3"),
        (
            Edit(
                "dynamo.kernel.merkle:fingerprint",
                "_encode(fields)",
                "_encode(dots)",
            ),
        ),
    ),
    Mutant(
        "tree-out-of-step",
        "Merkle trees are not updated after commits.",
        ("I6",),
        (
            Edit(
                "dynamo.kernel.storage.records.record_store:RecordStore._apply_effects",
                "if effects.index_changes:",
                "if False:",
            ),
        ),
    ),
    Mutant(
        "mending-pulls-only",
        "If two owners differ, the one that notices it copies missing data but sends none.",
        ("I6",),
        (
            Edit(
                "dynamo.kernel.repair.partition_sync:PartitionSync._repair_key",
                "    if not local_record.has_same_versions(peer_record):\n"
                "        await records.preload(",
                "    if False:\n        await records.preload(",
            ),
        ),
    ),
    Mutant(
        "odd-partitions-never-compared",
        "No owner starts the comparison of partitions with odd numbers.",
        ("I6",),
        (
            Edit(
                "dynamo.kernel.repair.anti_entropy:AntiEntropy._initiates",
                "return (partition % 2 == 0) == (self.context.view.name < peer)",
                "return partition % 2 == 0 and self.context.view.name < peer",
            ),
        ),
    ),
    Mutant(
        "scrub-idle",
        "The scrub reads nothing, so corrupt data that no client reads stays on the disk.",
        ("I6", "I9"),
        (
            Edit(
                "dynamo.kernel.repair.scrub:Scrubber.step",
                "    now = self.clock.seconds()\n    if",
                "    return False\n    now = self.clock.seconds()\n    if",
            ),
        ),
    ),
    Mutant(
        "mended-by-the-first",
        "A corrupt record counts as repaired after the answer of a single owner.",
        ("I9", "I1"),
        (
            Edit(
                "dynamo.kernel.repair.corruption_repair:CorruptionRepair._restore_from_owners",
                "tally = ReadTally(min(len(peers), len(peers) - write_quorum + 2))",
                "tally = ReadTally(1)",
            ),
        ),
    ),
    Mutant(
        "refill-counts-too-early",
        "A node that has lost its disk answers reads before it has recovered its data.",
        ("I9", "I1"),
        (
            Edit(
                "dynamo.kernel.replica.read_dependencies:ReadDependencies.members_awaited",
                "if self.has_all_data:",
                "if True:",
            ),
        ),
    ),
    Mutant(
        "unready-owner-counts",
        "A new owner answers reads by the new ring before it has its data.",
        ("I9", "I1"),
        (
            Edit(
                "dynamo.kernel.replica.read_dependencies:ReadDependencies._key_sources",
                "if self.view.may_be_read_early():",
                "if False:",
            ),
        ),
    ),
    Mutant(
        "reaped-without-those-away",
        "Tombstones are purged while a member is down and cannot agree.",
        ("I3", "I7"),
        (
            Edit(
                "dynamo.kernel.repair.tombstone_collector:TombstoneCollector.step",
                "    names = self.rounds.participants()\n",
                "    names = [n for n in self.rounds.participants() if self.view.is_healthy(n)]\n",
            ),
            Edit(
                "dynamo.kernel.repair.purge_rounds:PurgeRounds._require_all_participants",
                "not set(names).issuperset(self.participants())",
                "False",
            ),
            MISSED_PURGES_UNNOTICED,
        ),
    ),
    Mutant(
        "empty-disk-answers",
        "A node with an empty disk answers reads before it knows its ring.",
        ("I9",),
        (
            Edit(
                "dynamo.kernel.replica.read_dependencies:ReadDependencies._other_members",
                "if not self.view.ring.members:",
                "if False:",
            ),
            Edit(
                "dynamo.kernel.membership.admission:PeerAdmission.refusal_reason",
                "if self.is_foreign(peer_standing):",
                "if False:",
            ),
        ),
    ),
)
