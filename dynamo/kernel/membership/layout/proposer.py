"""The proposer's side of the vote on the next layout, which follows Paxos
(`dynamo.kernel.ring.layout.paxos`)."""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from dynamo.errors import DynamoError
from dynamo.kernel.interfaces import Replica
from dynamo.kernel.quorum.poll import Poll
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.layout.paxos import (
    NO_BALLOT,
    Ballot,
    LayoutProposal,
    acceptors,
    given_up,
    next_ballot,
)
from dynamo.kernel.wire import control_messages
from dynamo.kernel.wire.message import PeerReply, PeerRequest

ANSWER_S = 1.5
"""Seconds that an acceptor may take to answer."""
LISTEN_S = 0.5
"""Seconds for which a proposer waits for further promises, if they may show that an earlier change
was never decided."""
BACKOFF_S = 0.2
"""Longest wait in seconds after the first failed ballot. It grows with each further one."""


class Proposer:
    """The ballots that this node starts."""

    def __init__(
        self,
        name: str,
        replica: Callable[[str], Replica],
        clock: IReactorTime,
        is_there: Callable[[str], bool],
    ) -> None:
        self._name = name
        self._replica = replica
        self.clock = clock
        self._is_there = is_there
        """Returns True if the member with this name is believed to be up."""
        self._seen: Ballot = NO_BALLOT
        """The highest ballot that this node has heard of."""
        self.why = ""
        """The reason why the last ballot decided nothing."""

    async def decide(
        self, base: Layout, value: Layout, make: Callable[[Layout], Layout | None]
    ) -> Layout | None:
        """Try to get `value` decided as the layout after `base`. Return the layout that was
        decided.

        That may be another value, from an earlier ballot. The result is None if nothing was
        decided, or if this node cannot tell. `make(base)` has returned `value`. The first phase may
        take long, so `make` is called again after it. If it returns None, `value` is given up.
        """
        names, needed = acceptors(base, value, self._name)
        ballot = next_ballot(self._name, [self._seen])
        gone = given_up(value, names, self._is_there)
        mine = LayoutProposal(base.version + 1, ballot, value, names, needed, gone)
        asked = BallotRound(self, mine, base)
        await asked.run(
            control_messages.LayoutPrepare(mine.version, ballot),
            lambda name, reply: mine.add_promise(name, reply.promise, forgot=reply.forgot),
            lambda: mine.is_free,
            lambda: mine.heard,
        )
        # Second phase of Paxos: a majority has promised, so ask it to accept.
        chosen = mine.choose() if asked.newer is None and mine.heard else None
        if chosen is not None and (chosen != value or make(base)):
            await asked.run(
                control_messages.LayoutAccept(ballot, chosen),
                lambda name, reply: mine.add_accept(name, forgot=reply.forgot),
                lambda: mine.decided,
            )
        self._seen = max(asked.seen, ballot)
        self.why = asked.refusals()
        if asked.newer is not None:
            return asked.newer
        return chosen if mine.decided else None

    def ask_within_limit(self, name: str, op: PeerRequest) -> Deferred[PeerReply]:
        """Send one request to a member. It fails if there is no answer within `ANSWER_S`
        seconds."""
        return self._replica(name).call(op).addTimeout(ANSWER_S, self.clock)


class BallotRound:
    """The requests of one ballot, and the answers to them."""

    def __init__(self, proposer: Proposer, proposal: LayoutProposal, base: Layout) -> None:
        self._proposer = proposer
        self._proposal = proposal
        self._base = base
        self._faults: dict[str, str] = {}
        """For each acceptor that did not agree, the reason."""
        self.newer: Layout | None = None
        """A later layout that an acceptor already has, or None."""
        self.seen: Ballot = NO_BALLOT
        """The highest ballot that an acceptor has promised to another proposer."""

    async def run(
        self,
        op: PeerRequest,
        said_yes: Callable[[str, control_messages.LayoutReply], None],
        enough: Callable[[], bool],
        usable: Callable[[], bool] = lambda: False,
    ) -> None:
        """Send a request to all acceptors. Return when `enough()` is true or all have answered.

        Once `usable()` is true, wait at most `LISTEN_S` seconds longer.
        """
        self._faults.clear()
        poll = Poll[str, None](self._proposer.clock)

        def take(reply: PeerReply, name: str) -> None:
            if isinstance(reply, control_messages.LayoutReply):
                self._take(name, reply, said_yes)

        def is_over() -> bool:
            return enough() or self.newer is not None

        for name in sorted(self._proposal.acceptor_names):
            poll.ask(name, self._proposer.ask_within_limit(name, op).addCallback(take, name))
        await poll.wait(inf, lambda: is_over() or usable())
        await poll.wait(LISTEN_S, is_over)
        for name, error in poll.errors.items():
            self._faults[name] = str(error) if isinstance(error, DynamoError) else "no answer"

    def refusals(self) -> str:
        """Return what each acceptor said that did not agree."""
        return "; ".join(f"{name}: {why}" for name, why in sorted(self._faults.items()))

    def _take(
        self,
        name: str,
        reply: control_messages.LayoutReply,
        said_yes: Callable[[str, control_messages.LayoutReply], None],
    ) -> None:
        if reply.layout.order > (self.newer or self._base).order:
            if not reply.layout.members:
                self._faults[name] = "belongs to another cluster, which was founded separately"
                return
            self.newer = reply.layout
        if reply.yes:
            if reply.forgot:
                self._faults[name] = "may have forgotten a vote; its own counts if all members vote"
            said_yes(name, reply)
            return
        self.seen = max(self.seen, reply.promise.promised)
        # The acceptor has missed a layout, so send it the present one.
        if reply.layout.order < self._base.order:
            self._faults[name] = f"still uses layout {reply.layout.version}"
            told = self._proposer.ask_within_limit(name, control_messages.LayoutLearn(self._base))
            told.addErrback(lambda f: None)
        else:
            self._faults[name] = "cannot vote for it now"
