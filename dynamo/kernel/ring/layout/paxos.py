"""Single-decree Paxos for each layout version (Lamport, "Paxos Made Simple", 2001).

The hosts of the previous ring are the acceptors, and any member may propose. A proposer first
completes a value that may already be decided. It drops a value that cannot have reached a majority,
so that a failed change does not take effect much later. Client requests do not depend on this
consensus.

Acceptors persist promises before responding. One whose disk was lost or rolled back flags its vote,
which then counts only if all acceptors vote, so that one of them remembers any decision. Acceptors
that are down and removed by the change are exempt: the operator states that they never act again.
"""

from collections.abc import Callable, Iterable, Set

import attrs
import msgspec

from dynamo.kernel.hosts import host_of
from dynamo.kernel.ring.layout.layout import Layout

Ballot = tuple[int, str]
"""A round number, and the name of the proposer."""

NO_BALLOT: Ballot = (0, "")


class AcceptorState(msgspec.Struct, frozen=True, array_like=True):
    """The promise and the vote of an acceptor for one layout version."""

    version: int = 0
    promised: Ballot = NO_BALLOT
    """The acceptor refuses lower ballots than this one."""

    accepted: Ballot = NO_BALLOT
    """Last ballot that the acceptor accepted."""

    value: Layout | None = None
    """The layout accepted with the ballot `accepted`."""

    def for_version(self, version: int) -> AcceptorState:
        """Return the state for this version.

        It is empty if nothing was promised for the version yet.
        """
        return self if self.version == version else AcceptorState(version)

    def prepare(self, ballot: Ballot) -> AcceptorState | None:
        """Return the state after promising this ballot, or None if the ballot is not high enough.

        A ballot is promised only once. If it comes again, its proposer may have restarted and
        forgotten that it used the ballot for another value.
        """
        if ballot <= self.promised:
            return None
        return msgspec.structs.replace(self, promised=ballot)

    def add_accept(self, ballot: Ballot, value: Layout) -> AcceptorState | None:
        """Return the state after accepting a value, or None if a higher ballot was promised."""
        if ballot < self.promised:
            return None
        return AcceptorState(self.version, ballot, ballot, value)


@attrs.frozen(kw_only=True)
class AcceptorAvailability:
    """The acceptors that take part in a ballot, and those that do not."""

    needed: int
    present: Set[str]
    absent: Set[str]
    forgetful: Set[str]
    """The acceptors that may have lost earlier votes."""

    exempt: Set[str]
    """Acceptors that are down and removed by the change."""

    @property
    def can_decide(self) -> bool:
        if len(self.present) < self.needed:
            return False
        # If all have voted, a member that remembers an earlier decision is among them.
        return self.absent <= self.exempt or len(self.present - self.forgetful) >= self.needed


@attrs.define
class LayoutProposal:
    """A proposer's ballot, with the votes received so far."""

    version: int
    ballot: Ballot
    value: Layout
    """The layout that the proposer wants."""

    acceptor_names: frozenset[str]
    """The members that may vote."""

    needed: int
    """The quorum size. Votes of acceptors that lost their state count only if all acceptors
    vote."""

    exempt: frozenset[str] = frozenset()
    """Acceptors that are down and removed by the change. Unanimity does not require them."""

    chosen: Layout | None = None
    """The value that the acceptors are asked to accept. None until enough of them have promised."""

    promises: dict[str, AcceptorState] = attrs.field(factory=dict)
    _accepts: set[str] = attrs.field(factory=set)
    _forgetful: set[str] = attrs.field(factory=set)

    def add_promise(self, name: str, promise: AcceptorState, *, forgot: bool = False) -> None:
        """Count an acceptor's promise.

        `forgot` is True if the acceptor may have lost earlier promises.
        """
        if name in self.acceptor_names and self.chosen is None:
            self.promises.setdefault(name, promise)
            self._forgetful |= {name} if forgot else set()

    def add_accept(self, name: str, *, forgot: bool = False) -> None:
        """Count an acceptor's vote for the value."""
        if name in self.acceptor_names:
            self._accepts.add(name)
            self._forgetful |= {name} if forgot else set()

    @property
    def has_promise_quorum(self) -> bool:
        """True once enough acceptors have promised."""
        return self._is_quorum(self.promises.keys())

    @property
    def can_use_own_value(self) -> bool:
        """True if a quorum has promised, and no earlier value must be proposed instead of our
        own."""
        return self.has_promise_quorum and self.value_to_accept == self.value

    def choose(self) -> Layout:
        """Choose the value that the acceptors should accept. Later promises are ignored."""
        assert self.has_promise_quorum, "another value may have been decided"
        self.chosen = self.value_to_accept
        return self.chosen

    @property
    def decided(self) -> bool:
        return self._is_quorum(self._accepts)

    def _is_quorum(self, names: Set[str]) -> bool:
        return AcceptorAvailability(
            needed=self.needed,
            present=names,
            absent=self.acceptor_names - set(names),
            forgetful=self._forgetful,
            exempt=self.exempt,
        ).can_decide

    @property
    def value_to_accept(self) -> Layout:
        """The value for the accept phase: the highest-ballot accepted value if it may have been
        decided, otherwise the proposer's own."""
        latest_promise = max(self.promises.values(), key=lambda promise: promise.accepted)
        return (
            latest_promise.value
            if latest_promise.value and self._may_be_decided(latest_promise.value)
            else self.value
        )

    def _may_be_decided(self, value: Layout) -> bool:
        """Return True if enough acceptors may have accepted the value.

        An acceptor that has promised this ballot never accepts a lower one. So it has not accepted
        the value, unless it says so or may have forgotten it.
        """
        dissenters = {name for name, promise in self.promises.items() if promise.value != value}
        may_have_accepted = self.acceptor_names - (dissenters - self._forgetful)
        # A single vote may decide in a ring of two, or at bootstrap (see `acceptors`).
        one_vote_decides = len(self.acceptor_names) <= 2 or self.version == 1
        return len(may_have_accepted) >= (1 if one_vote_decides else self.needed)


def acceptors(layout: Layout, value: Layout, proposer: str) -> tuple[frozenset[str], int]:
    """Return the acceptors for the layout after `layout`, and the quorum size.

    Each host's primary process votes. The first layout is decided by its own hosts.

    In a ring of two, either host can remove the other alone. Decommissioning needs both votes, or
    both hosts could leave concurrently.
    """
    ring = layout if layout.version else value
    names = frozenset(ring.hosts)
    remaining_hosts = names & {m.name for m in value.next_members}
    # The proposer removes the only other host.
    if len(names) == 2 and remaining_hosts == {host_of(proposer)}:
        names = remaining_hosts
    return names, len(names) // 2 + 1


def layout_decided_by_one_vote(name: str, layout: Layout, vote: AcceptorState) -> Layout | None:
    """Return the layout after `layout` if the vote of member `name` was enough to decide it."""
    value = vote.value
    if value is None or value.version != layout.version + 1:
        return None
    names, _ = acceptors(layout, value, vote.accepted[1])
    return value if names == {name} else None


def exempt_acceptors(
    value: Layout, names: Iterable[str], is_up: Callable[[str], bool]
) -> frozenset[str]:
    """Return the acceptors that are down, and that `value` removes from the ring for good."""
    removed = (name for name in names if name in value.removed and not value.is_evicted(name))
    return frozenset([name for name in removed if not is_up(name)])


def next_ballot(name: str, known_ballots: Iterable[Ballot]) -> Ballot:
    """Return a ballot of this proposer that is higher than all that it has seen."""
    return (max([0, *(ballot[0] for ballot in known_ballots)]) + 1, name)
