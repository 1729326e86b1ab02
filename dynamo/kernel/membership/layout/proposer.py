"""The Paxos proposer for the next layout (`dynamo.kernel.ring.layout.paxos`)."""

from collections.abc import Callable, Set
from math import inf

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from dynamo.errors import DynamoError
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.membership.layout.progress import LayoutProgress
from dynamo.kernel.quorum.scatter_gather import ScatterGather
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.layout.paxos import (
    NO_BALLOT,
    AcceptorAvailability,
    Ballot,
    LayoutProposal,
    acceptors,
    exempt_acceptors,
    next_ballot,
)
from dynamo.kernel.wire.control_messages import (
    LayoutAccept,
    LayoutLearn,
    LayoutPrepare,
    LayoutReply,
)
from dynamo.kernel.wire.message import PeerRequest

TIMEOUT_S = 1.5
"""Timeout of a request to a Paxos acceptor."""
EXTRA_PROMISES_S = 0.5
"""Extra wait for promises beyond a majority, which may prove an earlier value was never chosen."""
BACKOFF_S = 0.2
"""Base delay after a failed ballot. It grows with each further failure."""


@attrs.define(eq=False, repr=False)
class Proposer:
    """Runs Paxos ballots for new layouts."""

    view: ClusterView
    progress: LayoutProgress
    clock: IReactorTime
    _highest_ballot: Ballot = NO_BALLOT
    """The highest ballot that this node has heard of."""
    failure_reason: str = ""
    """The acceptors' errors in the last ballot, for error messages."""

    async def decide(
        self, base: Layout, value: Layout, build_layout: Callable[[Layout], Layout | None]
    ) -> Layout | None:
        """Run one ballot for `value` as the successor of `base`, and return the decided layout.

        That may be an earlier ballot's value, or None if the outcome is unknown. After the prepare
        phase, `build_layout(base)` is re-evaluated, and `value` is abandoned if it returns None.
        """
        names, quorum = acceptors(base, value, self.view.name)
        ballot = next_ballot(self.view.name, [self._highest_ballot])
        exempt = exempt_acceptors(value, names, self.progress.is_running)
        proposal = LayoutProposal(base.version + 1, ballot, value, names, quorum, exempt)
        ballot_round = BallotRound(self, proposal, base)
        await ballot_round.run(LayoutPrepare(proposal.version, ballot))
        # Second phase of Paxos: a majority has promised, so ask it to accept.
        chosen_value = (
            proposal.choose()
            if ballot_round.newer is None and proposal.has_promise_quorum
            else None
        )
        if chosen_value is not None and (chosen_value != value or build_layout(base)):
            await ballot_round.run(LayoutAccept(ballot, chosen_value))
        self._highest_ballot = max(ballot_round.highest_ballot, ballot)
        self.failure_reason = "; ".join(
            f"{name}: {reason}" for name, reason in sorted(ballot_round.faults.items())
        )
        if ballot_round.newer is not None:
            return ballot_round.newer
        return chosen_value if proposal.decided else None

    async def poll_acceptors(self, base: Layout, value: Layout) -> AcceptorAvailability:
        """Find out who could vote for `value`, with a ballot so low that it changes no acceptor.

        An acceptor counts as absent only if it is believed to be down and does not respond.
        """
        names, quorum = acceptors(base, value, self.view.name)
        live_acceptors = frozenset(filter(self.progress.is_running, names))
        exempt = exempt_acceptors(value, names, live_acceptors.__contains__)
        poll = ScatterGather[str, LayoutReply](self.clock)

        def count_votes(present: Set[str], forgetful: Set[str]) -> AcceptorAvailability:
            absent = names - present
            return AcceptorAvailability(
                needed=quorum, present=present, absent=absent, forgetful=forgetful, exempt=exempt
            )

        def list_forgetful() -> set[str]:
            return {name for name, reply in poll.responses.items() if reply.forgot}

        if not count_votes(live_acceptors, live_acceptors).can_decide:
            prepare = LayoutPrepare(base.version + 1, NO_BALLOT)
            for name in sorted(names):
                poll.track(name, self.call_with_timeout(name, prepare))
            await poll.wait(
                inf, lambda: count_votes(set(poll.responses), list_forgetful()).can_decide
            )
        return count_votes(live_acceptors.union(poll.responses), list_forgetful())

    def call_with_timeout(self, name: str, op: PeerRequest[LayoutReply]) -> Deferred[LayoutReply]:
        return self.view.replica(name).call(op).addTimeout(TIMEOUT_S, self.clock)


@attrs.define(eq=False, repr=False)
class BallotRound:
    """Runs the prepare and accept phases of one Paxos ballot."""

    _proposer: Proposer
    _proposal: LayoutProposal
    _base: Layout
    faults: dict[str, str] = attrs.field(factory=dict)
    """For each acceptor that did not agree, the reason."""
    newer: Layout | None = None
    """A later layout that an acceptor already has, or None."""
    highest_ballot: Ballot = NO_BALLOT
    """The highest ballot that an acceptor has promised to another proposer."""

    async def run(self, op: LayoutPrepare | LayoutAccept) -> None:
        """Send a request to all acceptors. Return when enough have agreed, or all have answered."""
        self.faults.clear()
        poll = ScatterGather[str, None](self._proposer.clock)
        proposal = self._proposal
        is_prepare = isinstance(op, LayoutPrepare)

        def is_over() -> bool:
            return (
                proposal.can_use_own_value if is_prepare else proposal.decided
            ) or self.newer is not None

        for name in sorted(proposal.acceptor_names):
            pending_reply = self._proposer.call_with_timeout(name, op)
            poll.track(name, pending_reply.addCallback(self._handle_reply, name, is_prepare))
        await poll.wait(inf, lambda: is_over() or (is_prepare and proposal.has_promise_quorum))
        await poll.wait(EXTRA_PROMISES_S, is_over)
        for name, error in poll.errors.items():
            self.faults[name] = str(error) if isinstance(error, DynamoError) else "no answer"

    def _handle_reply(self, reply: LayoutReply, name: str, is_prepare: bool) -> None:
        if reply.layout.order > (self.newer or self._base).order:
            if not reply.layout.members:
                self.faults[name] = "belongs to another cluster, which was bootstrapped separately"
                return
            self.newer = reply.layout
        if reply.yes:
            if reply.forgot:
                self.faults[name] = "may have lost an earlier vote, so all members must vote"
            if is_prepare:
                self._proposal.add_promise(name, reply.promise, forgot=reply.forgot)
            else:
                self._proposal.add_accept(name, forgot=reply.forgot)
            return
        self.highest_ballot = max(self.highest_ballot, reply.promise.promised)
        # The acceptor has missed a layout, so send it the present one.
        if reply.layout.order < self._base.order:
            self.faults[name] = f"still uses layout {reply.layout.version}"
            delivery = self._proposer.call_with_timeout(name, LayoutLearn(self._base))
            delivery.addErrback(lambda f: None)
        else:
            self.faults[name] = "cannot vote for it now"
