"""Mutants of ring changes: the decision, the order of the steps, and the transfer of data."""

from tests.mutants.of_antientropy import MISSED_PURGES_UNNOTICED
from tests.mutants.of_hints import ANY_OWNERS_SUFFICE
from tests.mutants.patch import Edit, Mutant

LAYOUTS = "dynamo.kernel.membership.layout.service:LayoutService"
TRANSFER = "dynamo.kernel.rebalance.ownership_transfer:OwnershipTransfer"

UNDRAINED = (
    Edit(f"{TRANSFER}._is_leaving", "return self._layout", "return False and self._layout"),
    Edit(
        "dynamo.kernel.handover.gate:HandoverGate.release_member",
        "layout.is_decommissioning(name)",
        "False",
    ),
)
"""Removes the second guard of a leaving member, which would hide the loss of the first."""

UNTAKEN = Edit(
    "dynamo.kernel.membership.layout.progress:LayoutProgress.can_advance",
    "return not self._owners_without_data(layout)",
    "return True",
)
"""Reads switch to the pending ring even if no new owner of some keys has them."""

UNFENCED = Edit(
    "dynamo.kernel.replica.write_barrier:LayoutWriteBarrier.is_pending",
    'layout.stage == "coming"',
    "False",
)
"""An old owner shows its trees to a new one at once."""

FORGOTTEN = Edit(
    "dynamo.kernel.membership.layout.progress:LayoutProgress.can_advance",
    " or self.stale_owners(layout)",
    "",
)
"""The ring changes although most owners of some keys are down. They may only be cut off."""

SPEAKING = (
    Edit(
        "dynamo.kernel.repair.hinted_handoff:HintedHandoff.step",
        "if has_left(self.view, self.view.name) and",
        "if False and",
    ),
    Edit(
        "dynamo.kernel.background.runner:Runner._may_run",
        "return not task.needs_membership or self._node.is_member()",
        "return True",
    ),
    MISSED_PURGES_UNNOTICED,
)
"""A removed member delivers its hints. This has no effect alone, because the others refuse them. A
second edit must make the others accept them."""

MUTANTS = (
    Mutant(
        "cleared-without-looking",
        "The cleanup drops records that the node does not own, even if the owners lack them.",
        ("I16", "I1"),
        (
            Edit(
                "dynamo.kernel.rebalance.cleanup:Cleanup._sync_owners",
                "if listing.get(row) != entry.fingerprint:",
                "if False:",
            ),
            Edit(
                "dynamo.kernel.rebalance.cleanup:Cleanup._read_back",
                "await verifier.read_back(merge, owners)",
                "verifier._confirm(merge)",
            ),
            ANY_OWNERS_SUFFICE,
        ),
    ),
    Mutant(
        "switch-before-synced",
        "Reads switch to the pending ring before its members have copied their data.",
        ("I16", "I9"),
        (
            Edit(
                "dynamo.kernel.ring.layout.layout:missing_step",
                'return "data" if is_pending and synced_version < layout.version else ""',
                'return ""',
            ),
            UNTAKEN,
        ),
    ),
    Mutant(
        "reads-by-the-coming-ring",
        "Reads use the pending ring as soon as it is known.",
        ("I9", "I16"),
        (
            Edit(
                f"{LAYOUTS}.apply",
                "self.ring = self.rings.get(layout.members)",
                "self.ring = self.rings.get(layout.next_members)",
            ),
        ),
    ),
    Mutant(
        "double-write-forgotten",
        "Writes only go to the owners in one ring during a ring change.",
        ("I16", "I9"),
        (
            Edit(
                "dynamo.kernel.coordinator.preference_cache:PreferenceCache.preference_list",
                "if self.view.second_ring is not None:",
                "if False:",
            ),
        ),
    ),
    Mutant(
        "w-of-the-old-ring-only",
        "A write succeeds if W owners in the current ring have it, but too few in the pending one.",
        ("I16", "I9"),
        (
            Edit(
                "dynamo.kernel.coordinator.replication:ReplicaFanOut._resolve_if_decided",
                "for ring in self._rings:",
                "for ring in self._rings[:1]:",
            ),
        ),
    ),
    Mutant(
        "next-before-all-use-the-last",
        "A new layout is decided while some members do not use the last one yet.",
        ("I16", "I9"),
        (
            Edit(
                "dynamo.kernel.ring.layout.layout:missing_step",
                "if acked_version < layout.version:",
                "if False:",
            ),
            Edit(
                "dynamo.kernel.membership.layout.progress:LayoutProgress.lagging_members",
                "return [",
                "return [] and [",
            ),
        ),
    ),
    Mutant(
        "pulled-before-all-use-it",
        "A new owner copies its data while some members still write to the old ring only.",
        ("I16", "I9"),
        (
            Edit(
                "dynamo.kernel.rebalance.ownership_transfer:OwnershipTransfer._is_lagging",
                "acked_layout(name) < self._layout.version",
                "acked_layout(name) < 0",
            ),
            UNFENCED,
            *UNDRAINED,
        ),
    ),
    Mutant(
        "pulled-while-earlier-writes-come",
        "An old owner lets a new one copy while it still takes writes of a hindered member.",
        ("I16", "I9"),
        (UNFENCED, *UNDRAINED),
    ),
    Mutant(
        "synced-before-pulling",
        "A node reports that it has copied its new partitions before it has done so.",
        ("I16", "I9"),
        (
            Edit(
                f"{TRANSFER}.step",
                "reason = self._restart_if_too_early()\n    if not reason:",
                "reason = self._restart_if_too_early()\n    if False:",
            ),
        ),
    ),
    Mutant(
        "hints-not-passed-on",
        "Hints for members that are down are not copied to the new owners.",
        ("I16", "I1"),
        (
            Edit(
                "dynamo.kernel.rebalance.hint_transfer:HintTransfer.step",
                "batch = self._next_batch()",
                "batch = []",
            ),
        ),
    ),
    Mutant(
        "hints-of-the-gone-dropped",
        "Hints for a removed member are dropped instead of delivered to the new owners.",
        ("I7", "I1"),
        (
            Edit(
                "dynamo.kernel.repair.hinted_handoff:HintedHandoff._send_record",
                "await verifier.deliver_to_owners(merge, None)",
                "verifier._confirm(merge)",
            ),
            ANY_OWNERS_SUFFICE,
        ),
    ),
    Mutant(
        "stale-sender-accepted",
        "A removed member delivers its hints, and the others accept them, although it uses a very "
        "old layout.",
        ("I16", "I3"),
        (
            Edit(
                "dynamo.kernel.peers.api:PeerApi.rejection_reason",
                "if not are_compatible(local_layout, sender_layout, min_layout)",
                "if False",
            ),
            *SPEAKING,
        ),
    ),
    Mutant(
        "removed-member-speaks",
        "A removed member that returns reports the newest layout, and delivers its hints.",
        ("I16", "I3"),
        (
            Edit(
                "dynamo.kernel.membership.layout.service:LayoutService.advance_progress",
                "not self._layout_store.has_left\n        and self.acked_version",
                "self.acked_version",
            ),
            *SPEAKING,
        ),
    ),
    Mutant(
        "removed-member-serves",
        "A removed member that returns with its old disk serves requests again.",
        ("I16",),
        (
            Edit(
                f"{LAYOUTS}._adopt",
                "has_left = is_same_lineage and old_layout.may_hold_data(me) "
                "and not layout.may_hold_data(me)",
                "has_left = False",
            ),
        ),
    ),
    Mutant(
        "back-without-refill",
        "A member that was down during a ring change does not copy what it missed.",
        ("I16", "I9"),
        (
            Edit(
                f"{LAYOUTS}._adopt",
                "needs_refill=gains_data",
                "needs_refill=False",
            ),
        ),
    ),
    Mutant(
        "only-copy-left-behind",
        "Reads switch to the pending ring although no new owner of some keys has copied them.",
        ("I16",),
        (UNTAKEN, FORGOTTEN, *UNDRAINED),
    ),
    Mutant(
        "cut-off-owners-forgotten",
        "The ring changes although most owners of some keys are cut off and do not hear of it.",
        ("I9",),
        (FORGOTTEN, *UNDRAINED),
    ),
    Mutant(
        "half-is-most",
        "Half of the members are enough to decide the next layout.",
        ("I16",),
        (
            Edit(
                "dynamo.kernel.ring.layout.paxos:acceptors",
                "return names, len(names) // 2 + 1",
                "return names, max(1, len(names) // 2)",
            ),
        ),
    ),
    Mutant(
        "own-value-put-through",
        "A proposer ignores a value that was already accepted, and proposes its own.",
        ("I16",),
        (
            Edit(
                "dynamo.kernel.ring.layout.paxos:LayoutProposal.value_to_accept",
                "latest_promise.value\n"
                "        if latest_promise.value and self._may_be_decided(latest_promise.value)",
                "self.value\n        if latest_promise.value",
            ),
        ),
    ),
)
