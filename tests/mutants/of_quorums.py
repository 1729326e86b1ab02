"""Mutants of quorums: which nodes a request asks, and which answers count."""

from tests.mutants.patch import Edit, Mutant

READS = "dynamo.kernel.quorum.counting:ReadTally"

MUTANTS = (
    Mutant(
        "w-minus-one",
        "A write succeeds after W-1 acknowledgements.",
        ("I10", "I9"),
        (
            Edit(
                "dynamo.kernel.quorum.counting:WriteTally.verdict",
                "if acks >= self.needed:",
                "if acks >= self.needed - 1:",
            ),
        ),
    ),
    Mutant(
        "r-minus-one",
        "A read succeeds after R-1 answers.",
        ("I8", "I9"),
        (
            Edit(
                "dynamo.kernel.coordinator.reads:QuorumRead.__init__",
                "        quorum.r,\n        pending=",
                "        max(1, quorum.r - 1),\n        pending=",
            ),
        ),
    ),
    Mutant(
        "awaiting-ignored",
        "A node that still misses hinted writes counts fully for the quorum of a read.",
        ("I8", "I9"),
        (
            Edit(
                f"{READS}.counted_nodes",
                " and all(a in self.records for a in self.awaiting[n])",
                "",
            ),
        ),
    ),
    Mutant(
        "lagging-body-counts",
        "If the disk has to read the body, a node that still misses hinted writes counts fully.",
        ("I8", "I9"),
        (
            Edit(
                "dynamo.kernel.coordinator.reads:QuorumRead._query_local",
                "if prefetch is not None and not self._members_awaited():",
                "if prefetch is not None:",
            ),
        ),
    ),
    Mutant(
        "stand-ins-outvote",
        "Fallbacks alone can reach the quorum of a read, without an answer from any owner.",
        ("I8", "I9"),
        (
            Edit(
                "dynamo.kernel.quorum.counting:ReadTally.verdict",
                "if sum(name not in self.fallbacks for name in counted_nodes) >= self.needed:",
                "if True:",
            ),
        ),
    ),
    Mutant(
        "held-copy-unread",
        "A fallback answers reads without the copies that it holds for others.",
        ("I8", "I9"),
        (
            Edit(
                "dynamo.kernel.storage.records.record_reader:RecordReader.read",
                "if self.hints.has_any():",
                "if False:",
            ),
        ),
    ),
    Mutant(
        "strict-is-sloppy",
        "Fallbacks count for a strict quorum.",
        ("I9",),
        (
            Edit(
                "dynamo.kernel.coordinator.preference_cache:PreferenceCache._preference_in_ring",
                "view.is_healthy, strict,",
                "view.is_healthy, False,",
            ),
        ),
    ),
    Mutant(
        "owners-not-distinct",
        "The preference list has the first owner twice, so each key has one copy less.",
        ("I6", "I10"),
        (
            Edit(
                "dynamo.kernel.ring.preference_list:make_preference_list",
                "owners = tuple(ranking[:n])",
                "owners = (*ranking[: max(1, n - 1)], ranking[0])[:n]",
            ),
        ),
    ),
    Mutant(
        "owners-by-viewer",
        "Each node computes different owners for the same key.",
        ("I1", "I6", "I8"),
        (
            Edit(
                "dynamo.kernel.coordinator.preference_cache:PreferenceCache._preference_in_ring",
                "ring.ranking(partition), n,",
                "_turned(ring.ranking(partition), view.name), n,",
            ),
            Edit(
                "dynamo.kernel.coordinator.preference_cache:PreferenceCache._preference_in_ring",
                "    view = self.view\n",
                "    from tests.mutants.shadow import turned as _turned\n    view = self.view\n",
            ),
        ),
    ),
    Mutant(
        "timers-leak",
        "A read leaves a timer behind that repeats for ever.",
        ("I18",),
        (
            Edit(
                "dynamo.kernel.coordinator.reads:QuorumRead.start",
                "    return self.wait(",
                "    def again():\n"
                "        self.clock.callLater(WRITE_HEDGE_DELAY_S, again)\n"
                "    again()\n"
                "    return self.wait(",
            ),
        ),
    ),
    Mutant(
        "conditional-write-ignored",
        "A write with If-Match or If-None-Match is carried out without the condition.",
        ("I14",),
        (
            Edit(
                "dynamo.rest.conditional_requests:build_guarded_condition",
                "build_condition(if_match, if_none_match, visible_etag)",
                "None",
            ),
        ),
    ),
)
