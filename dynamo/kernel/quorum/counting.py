"""Counts the responses to a quorum read or write (Dynamo §4.5), without I/O.

A tally's `verdict` says whether the quorum is met, pending or out of reach.
`dynamo.kernel.coordinator` chooses nodes and timeouts. Compare Riak's `riak_kv_put_core`.
"""

from collections.abc import Iterable, Mapping, Set
from typing import Literal

import attrs
import msgspec
from msgspec.structs import replace

from dynamo.kernel.hosts import format_member
from dynamo.kernel.model.record import EMPTY, Context, Record

Verdict = Literal["pending", "won", "lost"]
"""State of a quorum: not decided yet, reached, or out of reach."""


def majority(n: int) -> int:
    return n // 2 + 1


@attrs.frozen
class JointQuorum:
    """Quorums of several groups of nodes, all of which must be met.

    While the ring changes, a write needs W owners in each of two rings. The groups may overlap.
    """

    groups: tuple[tuple[frozenset[str], int], ...]
    """Each group's members, and how many of them are needed."""

    @classmethod
    def of_group(cls, names: Iterable[str], needed: int) -> JointQuorum:
        return cls(((frozenset(names), needed),))

    def is_met(self, names: Set[str]) -> bool:
        """Return True if `names` contains enough members of each group."""
        for group, needed in self.groups:  # noqa: SIM110 - This is much quicker than `all`.
            if len(group & names) < needed:
                return False
        return True

    def without(self, name: str) -> JointQuorum:
        """Return the remaining quorum after counting one member's response."""
        return JointQuorum(
            tuple((group - {name}, needed - (name in group)) for group, needed in self.groups)
        )

    def shortfall(self, names: Set[str]) -> tuple[int, int]:
        """Return (responses received, responses required) for the group furthest from its
        quorum."""
        return min(
            ((len(group & names), needed) for group, needed in self.groups),
            key=lambda counts: counts[0] - counts[1],
        )


class _Tally(msgspec.Struct):
    needed: int
    """The required number of responses: R or W."""

    pending: set[str] = set()
    """Nodes with a request in flight."""

    faults: dict[str, str] = {}
    """Reason of each failure, by node."""

    spare: int = 0
    """Number of additional nodes that could still be contacted."""

    def add_request(self, name: str) -> None:
        self.pending.add(name)


class WriteTally(_Tally):
    """The acknowledgements of one write.

    Several nodes may stand for the same owner: the owner itself, and fallbacks for it. They count
    as one. Otherwise two fallbacks for one owner could make a quorum of W=2 before any other owner
    has the write, and a read of the other owners would not find it.
    """

    acks: dict[str, Context] = {}
    """The causal context returned by each node that acknowledged the write, in arrival order."""

    fallback_for: dict[str, str] = {}
    """Maps each fallback node to the owner that it substitutes for."""

    def add_ack(self, name: str, context: Context) -> None:
        self.pending.discard(name)
        self.faults.pop(name, None)
        self.acks[name] = context

    def add_fault(self, name: str, reason: str) -> None:
        self.pending.discard(name)
        if name not in self.acks:
            self.faults[name] = reason

    @property
    def verdict(self) -> Verdict:
        acks = len(self.acks)
        max_acks = len(self.acks) + len(self.pending)
        if self.fallback_for:
            owners = {self.fallback_for.get(name, name) for name in self.acks}
            acks = len(owners)
            max_acks = len(owners.union(self.fallback_for.get(name, name) for name in self.pending))
        if acks >= self.needed:
            return "won"
        return "lost" if max_acks + self.spare < self.needed else "pending"

    def depends_on(self, name: str) -> bool:
        """Return True if the write fails unless this node acknowledges it."""
        return replace(self, pending=self.pending - {name}).verdict == "lost"

    def fault_summary(self) -> str:
        """Describe the failed requests, and the pending ones if they could still make a quorum."""
        return describe_faults(self.faults, () if self.verdict == "lost" else self.pending)


NO_NODES: frozenset[str] = frozenset()


class ReadTally(_Tally):
    """Counts the responses to one quorum read.

    A response lists the members that may hold writes that its replica missed. It counts towards R
    only once they have responded too. Otherwise a node that was down could report an acknowledged
    write as not found.

    A fallback lacks everything written before its owner went down, so fallbacks count only if fewer
    than R owners respond. By then every target must have responded, failed or timed out. Owners
    that are known to be down are not awaited.
    """

    records: dict[str, Record] = {}
    """Each node's record, in order of arrival."""

    awaiting: dict[str, frozenset[str]] = {}
    """For each response, the members that must also respond before it counts."""

    hint_holders: set[str] = set()
    """Nodes queried only for their hints. They do not count towards R."""

    fallbacks: frozenset[str] = NO_NODES
    """Targets that are fallbacks for an owner."""

    down_owners: frozenset[str] = NO_NODES
    """Owners that are believed to be down."""

    unqueried: int = 0
    """Number of target nodes not yet queried."""

    awaits_owners: bool = True
    """False once the coordinator has stopped waiting for unresponsive owners."""

    def add_response(self, name: str, record: Record, awaiting: Iterable[str] = ()) -> None:
        self.pending.discard(name)
        self.records[name] = record
        self.awaiting[name] = frozenset(awaiting) if awaiting else NO_NODES

    def add_fault(self, name: str, reason: str) -> None:
        self.pending.discard(name)
        self.faults[name] = reason

    def counted_nodes(self) -> tuple[str, ...]:
        """Return the nodes whose answers count towards R, in order of arrival."""
        if not (self.hint_holders or any(self.awaiting.values())):
            return tuple(self.records)
        return tuple(
            n
            for n in self.records
            if n not in self.hint_holders and all(a in self.records for a in self.awaiting[n])
        )

    @property
    def verdict(self) -> Verdict:
        counted_nodes = self.counted_nodes()
        if len(counted_nodes) >= self.needed:
            if not self.fallbacks:
                return "won"
            # Enough owners have answered. Otherwise wait while more of them may still answer.
            if sum(name not in self.fallbacks for name in counted_nodes) >= self.needed:
                return "won"
            if not self.unqueried and not (self.awaits_owners and self.pending - self.down_owners):
                return "won"
        return "pending" if self._max_responses() >= self.needed else "lost"

    def _max_responses(self) -> int:
        """Return an upper bound on the responses that can still count; exact only below
        `needed`."""
        upper_bound = len(self.pending - self.hint_holders) + self.spare
        if upper_bound >= self.needed:
            return upper_bound
        for name, awaited in self.awaiting.items():
            if name not in self.hint_holders:
                # This answer can still count if each member on which it depends may still answer.
                unqueried_nodes = [
                    a for a in awaited if a not in self.records and a not in self.pending
                ]
                upper_bound += all(self.spare and a not in self.faults for a in unqueried_nodes)
        return upper_bound

    def is_blocked_by(self, absent_nodes: Set[str]) -> bool:
        """Return True if the read quorum fails only because replicas await writes held by
        `absent_nodes`."""
        missing_sets = [
            awaited - self.records.keys()
            for name, awaited in self.awaiting.items()
            if name not in self.hint_holders
        ]
        usable_sets = [
            names for names in missing_sets if (names - absent_nodes).isdisjoint(self.faults)
        ]
        undecided_count = len(self.pending - self.hint_holders - absent_nodes) + self.spare
        unblocked_count = sum(names.isdisjoint(absent_nodes) for names in usable_sets)
        return unblocked_count + undecided_count < self.needed <= len(usable_sets) + undecided_count

    def merge_records(self, keeps_latest: bool) -> Record:
        """Merge all received records, by last-write-wins if `keeps_latest` is set."""
        merged_record = EMPTY
        for record in self.records.values():
            merged_record = (
                record
                if merged_record is EMPTY
                else merged_record.merge(record, latest=keeps_latest)
            )
        return (
            merged_record.newest()
            if keeps_latest and len(merged_record.versions) > 1
            else merged_record
        )

    def fault_summary(self) -> str:
        """Describe the failed and stale responses, and pending ones that could make a quorum."""
        faults = dict(self.faults)
        for name in self.records:
            absent_nodes = sorted(self.awaiting[name] - set(self.records))
            if absent_nodes:
                faults[name] = f"may miss writes held by {', '.join(absent_nodes)}"
        return describe_faults(faults, () if self.verdict == "lost" else self.pending)


def describe_faults(faults: Mapping[str, str], pending: Iterable[str] = ()) -> str:
    """Describe each node's failure or missing response, for an error message."""
    # Some faults are sentences, and some begin with the node's name already.
    clauses = [
        f"{format_member(name)}: {reason.removeprefix(f'{name}: ').removesuffix('.')}"
        for name, reason in sorted(faults.items())
    ]
    clauses += [f"{format_member(name)}: no answer" for name in sorted(pending)]
    return "; ".join(clauses)
