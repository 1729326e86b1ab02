"""Mutants of hints, hinted handoff and read repair."""

from tests.mutants.patch import Edit, Mutant

HANDOFF = "dynamo.kernel.repair.hinted_handoff:HintedHandoff._deliver_batch"
ANY_OWNERS_SUFFICE = Edit(
    "dynamo.kernel.handover.gate:HandoverGate.release_records",
    " and self._has_reached_owners(copy, hint_for)",
    "",
)

MUTANTS = (
    Mutant(
        "hint-skipped",
        "A coordinator stores no hint for an owner that missed its write.",
        ("I6",),
        (
            Edit(
                "dynamo.kernel.storage.records.record_store:RecordStore.store_client_write",
                "for target in missed_by:",
                "for target in ():",
            ),
        ),
    ),
    Mutant(
        "stand-in-without-hint",
        "A fallback stores a copy without a hint for the owner.",
        ("I6",),
        (
            Edit(
                "dynamo.kernel.storage.records.record_jobs:store_fallback",
                "if new.has_history():\n        hints.put_hint(",
                "if False:\n        hints.put_hint(",
            ),
        ),
    ),
    Mutant(
        "late-owner-without-hint",
        "An owner that fails during a write gets no hint if no fallback is left.",
        ("I6",),
        (
            Edit(
                "dynamo.kernel.coordinator.replication:ReplicaFanOut._hand_off",
                "    ring.hinted_owners.add(owner)\n    self._store_hint",
                "    ring.hinted_owners.add(owner)\n    return\n    self._store_hint",
            ),
        ),
    ),
    Mutant(
        "handoff-drops-unacknowledged",
        "Hints are dropped after they were sent, even if the owner did not acknowledge them.",
        ("I6", "I1"),
        (
            Edit(
                HANDOFF,
                "delivered_hints = [hint "
                "for hint, (ok, _) in zip(hints, outcomes, strict=True) if ok]",
                "delivered_hints = hints",
            ),
            Edit(
                "dynamo.kernel.storage.records.hints:delete_hints",
                "not receipt.includes(record_id, fallback.record)",
                "False",
            ),
        ),
    ),
    Mutant(
        "handoff-to-another",
        "Hinted handoff delivers to the wrong member.",
        ("I6", "I1"),
        (
            Edit(
                "dynamo.kernel.repair.hinted_handoff:HintedHandoff._send_record",
                "self._send_to_target(verifier, self.view.replica(target)",
                "self._send_to_target(verifier, self.view.replica(min(\n"
                "        (m.name for m in self.view.ring.members\n"
                "         if m.name not in (target, self.view.name)), default=target))",
            ),
            ANY_OWNERS_SUFFICE,
        ),
    ),
    Mutant(
        "hint-dropped-though-changed",
        "A hint is dropped after its delivery, although a newer write has changed it meanwhile.",
        ("I6",),
        (
            Edit(
                "dynamo.kernel.storage.records.hints:delete_hints",
                "if stored_hint is None or stored_hint.sequence != hint.sequence:",
                "if stored_hint is None:",
            ),
        ),
    ),
    Mutant(
        "no-read-repair",
        "Reads do not repair an owner with an old version.",
        ("I6",),
        (
            Edit(
                "dynamo.kernel.coordinator.read_repair:ReadRepair.repair",
                "    record = responses.record\n",
                "    return\n    record = responses.record\n",
            ),
        ),
    ),
    Mutant(
        "repair-writes-the-stale-back",
        "Read repair sends the old versions with the context of the newest one.",
        ("I1",),
        (
            Edit(
                "dynamo.kernel.coordinator.read_repair:ReadRepair.repair",
                "merge = peer_messages.Merge(bucket_id, key, record, quorum.keeps_latest,",
                "stale = next(k for k in responses.records.values() "
                "if not k.has_same_versions(record))\n"
                "    stale = tuple(v for v in stale.versions if not v.stripped)\n"
                "    stale = type(record)(record.context, stale)\n"
                "    merge = peer_messages.Merge(bucket_id, key, stale, quorum.keeps_latest,",
            ),
        ),
    ),
)
