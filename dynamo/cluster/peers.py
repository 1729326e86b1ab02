"""The knowledge of this node about each other member, and the handshake with a member that
appears.

Gossip only tells that a member is up. Before the store relies on the member, both must know the
same bucket states. This node must also know whether the member keeps hints for it. So when a
member appears or comes back, this node asks it once over peer HTTP and exchanges bucket states
with it. Only then is the member healthy.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping

import attrs
from twisted.internet.defer import Deferred, DeferredSemaphore, succeed
from twisted.internet.interfaces import IReactorTime

from dynamo.cluster.protocol_versions import ProtocolVersions
from dynamo.core.layout.layout import Layout
from dynamo.core.ring.ring import RingMember
from dynamo.core.swim.member import Liveness, MemberRecord, Role
from dynamo.core.versions.bucket import first_page
from dynamo.errors import DynamoError, PeerBroke, PeerUnreachable
from dynamo.interfaces import MemberStatus, Peer
from dynamo.log import make_logger
from dynamo.storage.state.node_state import BucketTable
from dynamo.wire import peer_messages
from dynamo.wire.node_info import NodeInfo

RETRY_S = 0.5
"""Seconds until a failed handshake is tried again."""
REASK_S = 0.25
"""Seconds until a member is asked again that keeps hints for this node or has no actor yet."""
DOUBT_S = 1.0
"""Seconds for which a member is not relied on after a request to it failed."""
AT_ONCE = 64
"""Number of handshakes that may run at the same time. Each one takes a connection, and a node that
starts in a large cluster has to ask very many members."""

log = make_logger()


@attrs.define(eq=False)
class PeerState:
    """Everything this node knows about one other member."""

    member: MemberRecord
    """The member's record, as gossip knows it."""
    replica: Peer
    info: NodeInfo | None = None
    """The last answer of the member about itself, or None."""
    settled: bool = False
    """True if bucket states were exchanged since the member appeared."""
    asked: bool = False
    """True if a handshake was tried since the member appeared, and since this node may last have
    missed something. It may have failed."""
    silent: bool = False
    """True if the member got the last question but did not answer."""
    asking: Deferred[None] | None = None
    """Fires when the running handshake ends. None if there is none."""
    appeared: int = 0
    """Number of times that the member has appeared or come back."""
    missed: int = 0
    """Number of times that this node may have missed something, because it stood still or other
    members suspected it."""
    doubted_until: float = 0.0
    """Time until which the member is not relied on, because a request to it failed."""
    speaks: tuple[int, int] | None = None
    """The versions of the protocol that the member speaks, as in `NodeInfo`. None if unknown."""
    problem: str = ""
    """The reason why the member cannot belong to this cluster, or "" if it can."""
    revision: int = 0
    """The value of `PeerTable.revision` at the last news about the member."""
    told_time: tuple[float, float] = (0.0, 0.0)
    """Times of the last question for the member's `NodeInfo` and of its answer, by this node's
    monotonic clock."""

    @property
    def is_running(self) -> bool:
        """True if gossip believes the member to be up."""
        return self.member.is_running

    def is_healthy(self, now: float) -> bool:
        """Return True if the store may rely on the member."""
        alive = self.member.liveness is Liveness.ALIVE
        return self.settled and alive and self.doubted_until <= now

    def clock_ahead(self, wall: float, now: float) -> float:
        """Return the least number of seconds by which the member's clock is ahead, negative if
        behind.

        `wall` and `now` are the times of this node's wall clock and monotonic clock. The member
        read its clock at an unknown moment between the question and the answer.
        """
        if self.info is None or not self.info.time:
            return 0.0
        began, ended = self.told_time
        ahead = self.info.time - wall + now
        return nearest_to_zero(ahead - ended, ahead - began)

    @property
    def lacks_actor(self) -> bool:
        """True if the member has not yet told the actor under which it writes."""
        return self.info is None or not self.info.actor


class PeerTable:
    """The other members by name, with the handshakes between them and this node.

    `about_me()` returns this node's `NodeInfo`. `timeout` is the limit for one question, in
    seconds.
    """

    def __init__(
        self,
        *,
        about_me: Callable[[], NodeInfo],
        protocol: ProtocolVersions,
        clock: IReactorTime,
        buckets: BucketTable,
        remote: Callable[[str, str], Peer],
        timeout: float,
        changed: Callable[[PeerState | None], None],
        settled: Callable[[str], None],
        learn: Callable[[Peer, NodeInfo], Awaitable[None]],
    ) -> None:
        self._learn = learn
        """Called with a peer and its `NodeInfo`. Takes over the peer's layout if that is later."""
        self._mine, self._protocol = about_me(), protocol
        self._me = self._mine.name
        self._clock = clock
        self._buckets = buckets
        self._remote = remote
        self._timeout = timeout
        self._changed = changed
        """Called when a member has changed, or with None when any of them may have."""
        self._settled = settled
        """Called with the name of a member that appeared and may now be relied on."""
        self._stopped = False
        self._turns = DeferredSemaphore(AT_ONCE)
        self.by_name: dict[str, PeerState] = {}
        self.revision = 0
        """Number of times that there was news about any member."""
        self.unmet: set[str] = set()
        """Names of the members that are up, and that this node has not tried to ask since they
        appeared or it was away. They may know newer states of buckets and keys."""

    def stop(self) -> None:
        """Start no more handshakes."""
        self._stopped = True

    def update_member(self, member: MemberRecord, *, appeared: bool) -> PeerState:
        """Store what gossip says about a member. If the member has `appeared`, a handshake must
        follow before it is relied on."""
        known = self.by_name.get(member.name)
        # At a new address there may be another process, so nothing known about the old one
        # applies.
        if known is None or known.member.address != member.address:
            known = PeerState(member, self._remote(member.name, member.address))
            self.by_name[member.name] = known
        known.member = member
        self._protocol.note_record(member)
        self._revise(known)
        if appeared:
            known.appeared += 1
            known.settled = False
            known.doubted_until = 0.0
            self.unmet.add(member.name)
        if not member.is_running:
            self.unmet.discard(member.name)
        if member.is_running and (not known.settled or known.lacks_actor):
            self.handshake(known)
        return known

    def expect_hints_from_all(self) -> None:
        """Ask every member again whether it keeps hints for this node.

        Others suspected this node or held it dead, so any member may have stored hints for it.
        This includes members that were always healthy in the eyes of this node.
        """
        for known in self.by_name.values():
            known.asked = False
        self.ask_all_again()
        self._changed(None)

    def ask_all_again(self) -> None:
        """Ask every member that is up what this node has missed.

        An answer to an earlier question does not count. It may have waited in a socket.
        """
        for known in self.by_name.values():
            known.missed += 1
            if known.is_running:
                self.unmet.add(known.member.name)
                self.handshake(known)

    def forget(self, name: str) -> None:
        """Forget a member that is gone for good."""
        self.by_name.pop(name, None)
        self._protocol.forget(name)
        self.unmet.discard(name)
        self.revision += 1

    def record(self, name: str) -> MemberRecord | None:
        """Return the member's record, as gossip knows it, or None."""
        known = self.by_name.get(name)
        return known.member if known is not None else None

    def all_running(self, holds: Callable[[PeerState], bool]) -> bool:
        """Return True if `holds` is true for every member that is up."""
        return all(holds(known) for known in self.by_name.values() if known.is_running)

    def suspected(self) -> list[str]:
        """Return the names of the members that are suspect now."""
        return [n for n, k in self.by_name.items() if k.member.liveness is Liveness.SUSPECT]

    def why_waiting(self, *, named: bool, joined: bool) -> str:
        """Return a sentence that says why this node does not serve yet.

        `named` is True if this node has an actor, and `joined` if gossip has found a cluster.
        """
        problem = self.release_problem()
        if not named:
            problems = (known.problem for known in self.by_name.values() if known.problem)
            problem = next(problems, "")
        if problem:
            return f"A member {problem}."
        if not joined and not self.by_name:
            return "No seed has answered yet, and this node knows no other members."
        return "Asking the other members for the layout, the buckets and the access keys."

    def release_problem(self) -> str:
        """Return the reason why the release of this node keeps it from joining, or "".

        It is too new for a member, or too old for all. If only some members are newer, they have to
        wait, so the nodes that fit to each other can go on.
        """
        oldest, newest = self._protocol.release
        members = [
            (known.speaks, known.problem)
            for known in self.by_name.values()
            if known.is_running and known.speaks is not None
        ]
        older = [problem for speaks, problem in members if speaks[1] < oldest]
        newer = [problem for speaks, problem in members if newest < speaks[0]]
        if older or (newer and len(newer) == len(members)):
            return (older or newer)[0]
        return ""

    def founders(self, me: RingMember) -> list[RingMember]:
        """Return the nodes that found a cluster together, if it is this node that has to start it.

        That is the live node whose name comes first. The others must have an actor and no layout.
        If any of this is not so, the result is empty. It is also empty if this node has heard of a
        cluster whose members are away.
        """
        if self.absent_cluster():
            return []
        found = [me]
        for known in self.by_name.values():
            member, said = known.member, known.info
            if not known.is_running:
                continue
            if said is None or not said.actor or known.problem or said.layout:
                return []
            if member.name < me.name:
                return []
            found.append(RingMember(member.name, member.zone, member.weight))
        return found

    def absent_cluster(self) -> list[str]:
        """Return the names of the members that have a layout and are down."""
        return [
            name
            for name, known in self.by_name.items()
            if known.member.layout and not known.is_running
        ]

    def joiners(self, layout: Layout) -> dict[RingMember, bool]:
        """Return the live members that want to join the ring, and for each whether it can be added
        now.

        A member can be added if it has an actor and uses exactly this layout. A member that was
        removed is not returned, because it publishes its new role together with the layout that
        removed it.
        """
        return {
            RingMember(member.name, member.zone, member.weight): (
                not known.lacks_actor and member.layout == layout.version
            )
            for known in self.by_name.values()
            if (member := known.member).is_running
            and member.role is Role.JOINING
            and not known.problem
            and not layout.knows(member.name)
        }

    def _revise(self, known: PeerState) -> None:
        self.revision += 1
        known.revision = self.revision

    def listed(self, layout: Layout) -> list[PeerState]:
        """Return the members that operators see: those that are up or have a part in the layout."""
        return [
            known
            for name, known in self.by_name.items()
            if known.is_running or layout.knows(name) or not layout.version
        ]

    def statuses(
        self, layout: Layout, heard: Mapping[str, float], after: int = -1
    ) -> list[MemberStatus]:
        """Return the status of each listed member with news after revision `after`.

        `heard` is the time at which each member last sent a message.
        """
        now, found = self._clock.seconds(), []
        for known in self.listed(layout):
            if known.revision > after:
                name = known.member.name
                since = round(now - heard[name], 3) if name in heard else None
                found.append(member_status(known.member, known.info, since, layout))
        return found

    def infos(self) -> list[NodeInfo]:
        """Return the last answers of the other members about themselves."""
        return [known.info for known in self.by_name.values() if known.info is not None]

    def holds_hints(self, known: PeerState, layout: Layout) -> bool:
        """Return True if a member holds hints for this node, or may hold some because it was not
        asked yet.

        A member that is down is left out, because nobody can wait for it. A member without a part
        in the ring holds no hints.
        """
        return (
            known.is_running
            and layout.knows(known.member.name)
            and (
                (not known.settled and known.member.role is not Role.JOINING)
                or not known.asked
                or bool(known.info is not None and known.info.hints.get(self._me, 0))
            )
        )

    def handshake(self, known: PeerState) -> Deferred[None]:
        """Ask a member for its `NodeInfo`, and exchange bucket states if they differ.

        The result fires when the handshake has ended, even if it failed.
        """
        if known.asking is None and not self._stopped:
            asking: Deferred[None] = Deferred()
            talked = self._turns.run(self._start_handshake, known)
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
        again, news, appeared, missed = None, False, known.appeared, known.missed
        began = self._clock.seconds()
        try:
            hello = await known.replica.hello(self._timeout, asker=self._me)
            known.told_time = (began, self._clock.seconds())
            known.speaks, known.problem = hello.versions, self._problem(known, hello)
            if known.problem:
                raise PeerBroke(known.member.name, known.problem)
            await self._learn(known.replica, hello)
            await self._protocol.note_hello(known.member, hello)
            if hello.buckets != self._buckets.digest():
                await self._exchange_buckets(known.replica)
            known.info, known.silent = hello, False
            self._revise(known)
            if known.appeared == appeared:
                news, known.settled = not known.settled, True
                again = REASK_S if hello.hints.get(self._me, 0) or known.lacks_actor else None
            else:
                again = 0.0  # The member came back during the handshake: repeat it.
        except DynamoError as error:
            log.debug("The handshake with {name} failed: {why}", name=known.member.name, why=error)
            known.silent = isinstance(error, PeerUnreachable) and error.sent
            again = RETRY_S if known.is_running else None
        finally:
            known.asking = None
            # If this node was away meanwhile, the member may have stored hints after its answer.
            known.asked = known.missed == missed
            # At a new address the member has to be asked anew, by another conversation.
            is_same = self.by_name.get(known.member.name) is known
            if is_same and known.asked and known.appeared == appeared:
                self.unmet.discard(known.member.name)
            again = again if known.asked or not known.is_running else 0.0
        self._changed(known)
        if news:
            self._settled(known.member.name)
        if again is not None and not self._stopped:
            self._clock.callLater(again, self._again, known)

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

    def _again(self, known: PeerState) -> None:
        here = self.by_name.get(known.member.name) is known
        if here and known.member.liveness <= Liveness.SUSPECT:
            self.handshake(known)

    async def _exchange_buckets(self, replica: Peer) -> None:
        """Make both nodes know every bucket state that either of them knows."""
        after, done = "", False
        while not done:
            reply = await replica.call(peer_messages.BucketList(after))
            if not isinstance(reply, peer_messages.BucketsReply):
                raise PeerBroke(
                    replica.name, "gave an unexpected answer when asked for its buckets and keys"
                )
            if reply.buckets:
                if reply.buckets[-1].name <= after:
                    raise PeerBroke(replica.name, "lists the same buckets and keys again and again")
                await self._buckets.merge(reply.buckets)
                after = reply.buckets[-1].name
            done = reply.done or not reply.buckets
        ours = [self._buckets.states[name] for name in sorted(self._buckets.states)]
        while ours:
            page = first_page(ours)
            await replica.call(peer_messages.BucketMerge(page))
            del ours[: len(page)]


def nearest_to_zero(least: float, most: float) -> float:
    """Return the number from `least` to `most` that is nearest to 0."""
    return least if least > 0 else min(most, 0.0)


def member_status(
    member: MemberRecord, said: NodeInfo | None, seconds_since: float | None, layout: Layout
) -> MemberStatus:
    """Return a member's entry in `/v1/cluster`. `said` is the member's last answer about itself."""
    running = said if member.is_running else None
    return MemberStatus(
        name=member.name,
        api=member.api,
        cluster=member.address,
        zone=member.zone,
        weight=member.weight,
        liveness=member.liveness.word,  # type: ignore[arg-type]
        role=layout.role(member.name),
        incarnation=member.incarnation,
        objects=said.objects if said else 0,
        bytes=said.bytes if said else 0,
        hints=sum(said.hints.values()) if said else 0,
        last_heard=seconds_since,
        refill=said.refill if said else None,
        version=(running.version or None) if running else None,
        started=(running.started or None) if running else None,
        disk=running.disk if running else None,
        traffic=running.traffic if running else None,
        s3=(said.s3 or None) if said else None,
    )
