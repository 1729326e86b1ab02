"""The handshake with a member, from which follows whether this node may use it (`PeerHealth`).

Gossip only tells that a member is up. Before the store relies on the member, both must know the
same bucket states. This node must also know whether the member keeps hints for it. So it asks the
member over peer HTTP and exchanges bucket states with it. It does so when the member appears, after
a request to it has failed, and when this node may have missed something.

A disk that is full or hangs does not stop the exchange. A node keeps in memory what it cannot
store, so it refuses a revoked key all the same.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Protocol

from twisted.internet.defer import Deferred, DeferredSemaphore, TimeoutError, succeed
from twisted.internet.interfaces import IReactorTime

from dynamo.errors import DynamoError, Overloaded, PeerBroke, PeerUnreachable, StorageFault
from dynamo.kernel.gossip.swim.member import Liveness, MemberRecord
from dynamo.kernel.interfaces import Replica
from dynamo.kernel.membership.peer_health import PeerHealth, Sign
from dynamo.kernel.membership.peer_table import PeerState, PeerTable
from dynamo.kernel.membership.protocol_versions import ProtocolVersions
from dynamo.kernel.model.bucket import Bucket, first_page
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.kernel.wire.peer_messages import BucketList, BucketMerge, BucketsReply
from dynamo.log import make_logger

RETRY_S = 0.5
"""Seconds until a failed handshake is tried again."""
REASK_S = 0.25
"""Seconds until a member is asked again that keeps hints for this node or has no actor yet."""
SOON_S = 0.001
"""A shorter wait is no wait. Rounding may leave a little that no clock can measure."""
DOUBT_S = 1.0
"""Least time in seconds for which a member is not relied on after a request to it failed."""
UNREACHABLE_AFTER = 3
"""A member is unreachable when it has been silent over TCP for so many times the limit of one
question."""
TROUBLE_S = 5.0
"""Seconds until a member is asked again that is blocked, or whose bucket states the disk of this
node has refused."""
AT_ONCE = 64
"""Number of handshakes that may run at the same time. Each one takes a connection, and a node that
starts in a large cluster has to ask very many members."""
STORE_S = 0.3
"""Seconds after which bucket states are used although they are not on disk yet."""

log = make_logger()


class HandshakeHost(Protocol):
    """The part of a node that acts on the outcome of handshakes. `Membership` implements it."""

    async def learn_layout(self, replica: Replica, hello: NodeInfo) -> None:
        """Take over a peer's layout if that is later."""

    def caught_up_with(self, name: str) -> None:
        """Note that this node knows all that a member knew at the last `ask_all_again`."""

    def update_readiness(self, peer: PeerState | None) -> None:
        """React to news about a member, or about any of them if `peer` is None."""

    def tell_watchers(self, name: str) -> None:
        """Announce that a member has become ready after a greeting, or unreachable."""

    def complain(self, name: str) -> None:
        """Tell a member that its TCP port does not answer."""


class Handshakes:
    """The handshakes of the node that describes itself as `mine`.

    `timeout` is the limit for one question, in seconds.
    """

    def __init__(
        self,
        mine: NodeInfo,
        peers: PeerTable,
        protocol: ProtocolVersions,
        buckets: BucketTable,
        clock: IReactorTime,
        timeout: float,
        host: HandshakeHost,
    ) -> None:
        self._mine, self._peers, self._protocol, self._buckets = mine, peers, protocol, buckets
        self._clock, self._timeout, self._host = clock, timeout, host
        self._stopped = False
        self._slots = DeferredSemaphore(AT_ONCE)

    def stop(self) -> None:
        """Start no more handshakes."""
        self._stopped = True

    def meet(self, member: MemberRecord, *, appeared: bool) -> PeerState:
        """Put what gossip says about a member into the table, and ask the member if needed."""
        known = self._peers.update_member(member, appeared=appeared)
        # A suspect that was greeted is asked again when it has refuted.
        is_cleared = known.health is PeerHealth.DOUBTED and member.liveness is Liveness.ALIVE
        if member.is_running and (is_cleared or not known.health.is_greeted or known.lacks_actor):
            self.begin(known)
        return known

    def note_failure(self, known: PeerState) -> None:
        """Rely on a member no longer, because a request to it has failed."""
        known.doubted_until = self._clock.seconds() + DOUBT_S
        if known.health is PeerHealth.READY:
            self._peers.apply(known, Sign.FAILED)
            self._ask_later(known, DOUBT_S)

    def expect_hints_from_all(self) -> None:
        """Ask every member again whether it keeps hints for this node.

        Others suspected this node or held it dead, so any member may have stored hints for it.
        This includes members that were always healthy in the eyes of this node.
        """
        for known in self._peers.by_name.values():
            known.asked = known.stopped_without_hints = False
            self._peers.note_hints(known)
        self.ask_all_again()
        self._host.update_readiness(None)

    def ask_all_again(self) -> None:
        """Ask every member that is up what this node has missed.

        An answer to an earlier question does not count. It may have waited in a socket.
        """
        for known in self._peers.by_name.values():
            known.missed += 1
            if known.health.is_asked:
                self._peers.unmet.add(known.member.name)
                self.begin(known)

    def begin(self, known: PeerState) -> Deferred[None]:
        """Ask a member for its `NodeInfo`, and exchange bucket states if they differ.

        The result fires when the handshake has ended, even if it failed.
        """
        if known.asking is None and not self._stopped:
            asking: Deferred[None] = Deferred()
            talked = self._slots.run(self._start_handshake, known)
            talked.addErrback(
                lambda f: log.failure("A handshake with a member failed unexpectedly", failure=f)
            )
            talked.addCallback(asking.callback)
            known.asking = None if asking.called else asking
        done: Deferred[None] = Deferred()
        if known.asking is None:
            done.callback(None)
        else:
            known.asking.addCallback(lambda _: done.callback(None))
        return done

    def _start_handshake(self, known: PeerState) -> Deferred[None]:
        if self._stopped:  # The node may have stopped while the handshake waited.
            return succeed(None)
        return Deferred.fromCoroutine(self._shake_hands(known))

    async def _shake_hands(self, known: PeerState) -> None:
        name, appeared, missed = known.member.name, known.appeared, known.missed
        again, before = None, known.health
        try:
            hello = await self._hello(known)
            await self._host.learn_layout(known.replica, hello)
            await self._protocol.note_hello(known.member, hello)
            differs = hello.buckets != self._buckets.digest()
            lacked = (
                await _fetch_buckets(known.replica, self._buckets, self._clock) if differs else []
            )
            if known.missed == missed:
                self._host.caught_up_with(name)
            await _send_buckets(known.replica, lacked)
            known.info, known.silent, known.failure = hello, False, ""
            self._peers.revise(known)
            if known.appeared == appeared:
                before = known.health
                again = self._greeted(known, hello)
        except DynamoError as error:
            log.debug("The handshake with {name} failed: {why}", name=name, why=error)
            known.silent, known.failure = (
                isinstance(error, PeerUnreachable) and error.sent,
                str(error),
            )
            again = RETRY_S if known.is_running else None
        finally:
            known.asking = None
            # If this node was away meanwhile, the member may have stored hints after its answer.
            known.asked = known.missed == missed
            # If the member came back during the handshake, that is repeated too.
            is_current = known.asked and known.appeared == appeared
            # At a new address the member has to be asked anew, by another conversation.
            if self._peers.by_name.get(name) is known and (is_current or not known.health.is_asked):
                self._peers.unmet.discard(name)
            again = again if is_current or not known.is_running else 0.0
            self._peers.note_hints(known)
        self._host.update_readiness(known)
        if known.health is not before and (
            known.health is PeerHealth.UNREACHABLE
            or (known.health.is_greeted and not before.is_greeted)
        ):
            self._host.tell_watchers(name)
        if again is not None:
            self._ask_later(known, again)

    async def _hello(self, known: PeerState) -> NodeInfo:
        """Return what a member says about itself. Raise `PeerBroke` if it does not belong here."""
        began, appeared = self._clock.seconds(), known.appeared
        try:
            hello = await known.replica.hello(self._timeout, asker=self._peers.name)
        except PeerUnreachable:
            if known.appeared != appeared:
                known.doubted_until = 0.0  # The question is from before its return.
            elif known.is_running:
                self._note_silence(known, began)
            raise
        known.told_time, known.failing_since = (began, self._clock.seconds()), None
        if known.is_running:
            known.stopped_without_hints = False
        self._peers.apply(known, Sign.ANSWERED)
        known.speaks, known.problem = hello.versions, self._problem(known, hello)
        if known.problem:
            raise PeerBroke(known.member.name, known.problem)
        return hello

    def _note_silence(self, known: PeerState, asked_at: float) -> None:
        """Note that a member did not answer the question of a handshake."""
        now = self._clock.seconds()
        if known.failing_since is None:
            known.failing_since = asked_at
        self._peers.apply(known, Sign.FAILED)
        if known.member.liveness is not Liveness.ALIVE:
            return  # The process may be gone, which is for gossip to decide.
        if now - known.failing_since >= UNREACHABLE_AFTER * self._timeout:
            self._peers.apply(known, Sign.STAYED_SILENT)
        if not known.health.is_greeted:
            self._host.complain(known.member.name)

    def _greeted(self, known: PeerState, hello: NodeInfo) -> float | None:
        """Note that a handshake has succeeded. Return the seconds until the next one, or None."""
        doubt_s = known.doubted_until - self._clock.seconds()
        is_clear = doubt_s <= 0 and known.member.liveness is Liveness.ALIVE
        self._peers.apply(known, *((Sign.GREETED, Sign.CLEARED) if is_clear else (Sign.GREETED,)))
        if hello.hints.get(self._peers.name, 0) or known.lacks_actor:
            return REASK_S
        if doubt_s > 0:
            return max(doubt_s, SOON_S)
        return TROUBLE_S if self._buckets.unstored or hello.moved.blocker else None

    def _problem(self, known: PeerState, hello: NodeInfo) -> str:
        mine = self._mine
        if hello.name != known.member.name:
            return f"answers as {hello.name!r}"
        if hello.cluster_name != mine.cluster_name:
            return f"belongs to cluster {hello.cluster_name!r}, not to {mine.cluster_name!r}"
        if hello.partitions != mine.partitions:
            return (
                f"has cluster.partitions {hello.partitions} and this node {mine.partitions}; "
                "they must be equal on all nodes"
            )
        return self._protocol.why_unlike(hello, mine.version)

    def _ask_later(self, known: PeerState, seconds: float) -> None:
        """Have a handshake begin within so many seconds. A member has one such timer at most."""
        timer = known.timer
        if timer is not None and timer.active():
            if timer.getTime() > self._clock.seconds() + seconds:
                timer.reset(seconds)
        elif not self._stopped:
            known.timer = self._clock.callLater(seconds, self._again, known)

    def _again(self, known: PeerState) -> None:
        if self._peers.by_name.get(known.member.name) is known and known.is_running:
            self.begin(known)


async def _fetch_buckets(
    replica: Replica, buckets: BucketTable, clock: IReactorTime
) -> list[Bucket]:
    """Take over the states that a member knows. Return those of this node that the member lacks."""
    after, done, theirs = "", False, dict[str, Bucket]()
    while not done:
        reply = await replica.call(BucketList(after))
        if not isinstance(reply, BucketsReply):
            raise PeerBroke(
                replica.name, "gave an unexpected answer when asked for its buckets and keys"
            )
        if reply.buckets:
            if reply.buckets[-1].name <= after:
                raise PeerBroke(replica.name, "lists the same buckets and keys again and again")
            await _take(reply.buckets, buckets, clock)
            theirs.update((state.name, state) for state in reply.buckets)
            after = reply.buckets[-1].name
        done = reply.done or not reply.buckets
    return [ours for name, ours in sorted(buckets.states.items()) if theirs.get(name) != ours]


async def _send_buckets(replica: Replica, states: list[Bucket]) -> None:
    """Give a member these states, as far as its disk takes them."""
    with suppress(StorageFault):
        while states:
            page = first_page(states)
            await replica.call(BucketMerge(page))
            states = states[len(page) :]


async def _take(states: Sequence[Bucket], buckets: BucketTable, clock: IReactorTime) -> None:
    pairs = ((state, buckets.stored(state.name)) for state in states)
    news = [state for state, held in pairs if state != held and held.merge(state) != held]
    try:
        if news:
            await buckets.merge(news).addTimeout(STORE_S, clock)
    except (StorageFault, Overloaded, TimeoutError):
        buckets.hold(news)
