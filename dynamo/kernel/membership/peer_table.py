"""This node's state for each other member, from gossip and handshakes.

Updates are incremental per member, because in a large cluster all members may change at once.
"""

from collections.abc import Callable, Mapping
from typing import Protocol

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from dynamo.kernel.gossip.swim.member import Liveness, MemberRecord, Role
from dynamo.kernel.hosts import host_of, is_first
from dynamo.kernel.interfaces import MemberStatus, Peer
from dynamo.kernel.membership.peer_health import UNUSABLE, HealthObservation, PeerHealth
from dynamo.kernel.membership.protocol_versions import ProtocolVersionTracker
from dynamo.kernel.ring.layout.host_disks import digest_disks
from dynamo.kernel.ring.layout.layout import NONE, Layout
from dynamo.kernel.ring.ring import RingMember
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.kernel.wire.standing import Testimony
from dynamo.text.phrases import format_names

RETURN_S = 3.0
"""How long a possibly restarted member receives requests before gossip must confirm it is up."""


@attrs.define(eq=False, repr=False)
class PeerState:
    """Everything this node knows about one other member."""

    member: MemberRecord
    replica: Peer
    info: NodeInfo | None = None
    """The member's last `hello` response, or None."""
    health: PeerHealth = PeerHealth.DOWN
    """Whether the member is usable. Only `PeerTable.apply` changes it."""
    failing_since: float | None = None
    """When the member stopped responding over TCP, or None."""
    down_since: float | None = None
    """When gossip reported the member as dead or stopped, or None while it is up."""
    failure: str = ""
    """The reason why the last handshake failed, or "" if it did not."""
    handshake_attempted: bool = False
    """True if a handshake was attempted since the member appeared or this node last became
    stale."""
    stopped_without_hints: bool = False
    """True if the member stopped with no hints for this node, and has not responded since."""
    is_silent: bool = False
    """True if the last `hello` was sent but got no response."""
    handshake: Deferred[None] | None = None
    """Fires when the running handshake ends. None if there is none."""
    timer: IDelayedCall | None = None
    """The timer for the next handshake."""
    appearances: int = 0
    """Number of times that the member has appeared or come back."""
    invalidations: int = 0
    """Counts this node's pauses and suspicions, each of which invalidates handshakes in flight."""
    suspected_until: float = 0.0
    """Time until which the member is not relied on, because a request to it failed."""
    problem: str = ""
    """The reason why the member cannot belong to this cluster, or "" if it can."""
    revision: int = 0
    """`PeerTable.revision` at this member's last update."""
    hello_times: tuple[float, float] = (0.0, 0.0)
    """Monotonic send and receive times of the last `hello`."""
    reported_blocker: str = ""
    """The blocker in the last `hello` response, even if the handshake then failed."""
    outdated_reason: str = ""
    """The last `NodeInfo.outdated`."""
    testimony: Testimony = attrs.field(factory=Testimony)
    """The last `NodeInfo.testimony`."""

    @property
    def is_outdated(self) -> bool:
        return self.health is PeerHealth.OUTDATED

    @property
    def is_refused(self) -> bool:
        return self.health is PeerHealth.REFUSED

    @property
    def is_unusable(self) -> bool:
        """True if the member gossips, but gets no requests."""
        return self.health in UNUSABLE

    @property
    def is_running(self) -> bool:
        """True if gossip believes the member to be up."""
        return self.member.is_running

    @property
    def blocker(self) -> str:
        """Why this live member cannot take part in a ring change, or ""."""
        if self.health is PeerHealth.UNREACHABLE:
            return f"TCP connections to its port {self.member.address} fail"
        if self.is_outdated:
            return "its data directory is outdated"
        if self.is_refused:
            return f"it {self.problem}"
        return self.info.moved.blocker if self.info is not None and self.is_running else ""

    def clock_offset(self, wall_time: float, now: float) -> float:
        """Return the member's clock offset (positive if ahead), net of round-trip uncertainty.

        `wall_time` and `now` are this node's wall clock and monotonic time.
        """
        if self.info is None or not self.info.time:
            return 0.0
        sent_at, received_at = self.hello_times
        raw_offset = self.info.time - wall_time + now
        return nearest_to_zero(raw_offset - received_at, raw_offset - sent_at)

    @property
    def is_missing_actor(self) -> bool:
        """True if the member has not reported an actor id yet."""
        return self.info is None or not self.info.actor

    @property
    def has_other_disks(self) -> bool:
        """True if the member's gossiped disk digest differs from that of its last handshake."""
        return self.info is not None and digest_disks(self.info.disks) != self.member.disks_digest

    def can_join(self, layout: Layout) -> bool:
        """Return True if the member has a handshake, an actor id and exactly this layout
        version."""
        has_actor = self.health.has_handshake and not self.is_missing_actor
        return has_actor and self.member.layout == layout.version


class Dialer(Protocol):
    """A factory of peer clients. `Membership` implements it."""

    def dial(self, name: str, address: str) -> Peer:
        """Return the peer at an address. `name` is "" if it is not known."""


class PeerTable:
    """The health and handshake state of all other members. `name` is this node's name."""

    def __init__(
        self, name: str, protocol: ProtocolVersionTracker, clock: IReactorTime, dialer: Dialer
    ) -> None:
        self.name = name
        self._protocol = protocol
        self._clock = clock
        self._dialer = dialer
        self.by_name: dict[str, PeerState] = {}
        self.revision = 0
        """Incremented on every update of any member."""
        self.health_revision = 0
        """Incremented when any member's health or the layout changes."""
        self._layout = NONE
        self._holders: set[str] = set()
        """Names of the members that hold hints for this node, or may hold some."""
        self._sorted_holders: tuple[str, ...] | None = ()
        """Sorted cache of `_holders`, or None if invalidated."""
        self._merging: set[str] = set()
        """Members from another cluster that are not yet in the ring that reads use."""
        self.awaiting_handshake: set[str] = set()
        """Live members with a handshake outstanding, which may have newer bucket metadata."""
        self.unmerged: set[str] = set()
        """Members whose bucket table this node has not merged since they appeared, or since it
        last became stale. Unlike in `awaiting_handshake`, a failed handshake does not count."""
        self.ahead: set[str] = set()
        """Members from which this node is receiving newer bucket states."""
        self.returning: set[str] = set()
        """Names of the members that are down according to gossip, but may just have come back."""

    def assume_up_temporarily(self, name: str) -> None:
        """Include a member in reads and writes for a while, although gossip says that it is down.

        A restarted node is ready after its handshakes, which can outrun its gossip. If another node
        fails at that moment, writes need the restarted one.
        """
        peer = self.by_name.get(name)
        if peer is not None and not peer.is_running and name not in self.returning:
            self.returning.add(name)
            self.health_revision += 1
            self._clock.callLater(RETURN_S, self._stop_assuming_up, name)

    def _stop_assuming_up(self, name: str) -> None:
        if name in self.returning:
            self.returning.remove(name)
            self.health_revision += 1

    def update_member(self, member: MemberRecord, *, appeared: bool) -> PeerState:
        """Store a member's gossip record. A member that joined or returned needs a new
        handshake."""
        peer = self.by_name.get(member.name)
        # At a new address there may be another process, so nothing known about the old one
        # applies.
        if peer is None or peer.member.address != member.address:
            peer = PeerState(member, self._dialer.dial(member.name, member.address))
            self.by_name[member.name] = peer
        peer.member = member
        self._protocol.update_from_gossip(member)
        self.bump_revision(peer)
        if member.is_running:
            peer.down_since = None
        else:
            if peer.down_since is None:
                peer.down_since = self._clock.seconds()
            self.awaiting_handshake.discard(member.name)
            self.unmerged.add(member.name)
            if peer.health.has_handshake:
                peer.stopped_without_hints = _has_stopped(peer) and member.name not in self._holders
            self.apply(peer, HealthObservation.WENT_DOWN)
            return peer
        if appeared or peer.health is PeerHealth.DOWN:
            self._stop_assuming_up(member.name)
            peer.appearances += 1
            self.unmerged.add(member.name)
            peer.suspected_until = 0.0
            peer.failing_since = None
            self.awaiting_handshake.add(member.name)
            self.apply(peer, HealthObservation.APPEARED)
        if member.liveness is Liveness.SUSPECT:
            self.apply(peer, HealthObservation.FAILED)
        self.update_hint_holder(peer)
        return peer

    def health(self, name: str) -> PeerHealth:
        peer = self.by_name.get(name)
        return PeerHealth.DOWN if peer is None else peer.health

    def use_layout(self, layout: Layout) -> None:
        """Adopt a new layout and recompute which members may hold hints for this node."""
        self._layout = layout
        self._merging = {name for name in self._merging if not layout.in_ring(name)}
        self.health_revision += 1
        for peer in self.by_name.values():
            self.update_hint_holder(peer)

    def record_merge(self, name: str) -> None:
        """Count a member from another cluster as a hint holder, so that reads find its files."""
        if name in self.by_name and not self._layout.in_ring(name):
            self._merging.add(name)
            self.update_hint_holder(self.by_name[name])

    def has_foreign_files(self, name: str) -> bool:
        """Return True if a member has last reported files from another cluster."""
        peer = self.by_name.get(name)
        return bool(peer and peer.info and peer.info.has_foreign_files(self._layout.lineage))

    def hint_holders(self) -> tuple[str, ...]:
        """Return the members that hold hints for this node, or may hold some, sorted."""
        if self._sorted_holders is None:
            self._sorted_holders = tuple(sorted(self._holders))
        return self._sorted_holders

    def count_incoming_hints(self) -> dict[str, int]:
        """Return how many hints each of the `hint_holders` has last reported for this node."""
        hellos = {name: self.by_name[name].info for name in self.hint_holders()}
        return {name: info.hints.get(self.name, 0) if info else 0 for name, info in hellos.items()}

    def apply(self, peer: PeerState, *observations: HealthObservation) -> None:
        """Apply observations to a member's health state machine."""
        old_health = peer.health
        was_unusable = peer.is_unusable
        for observation in observations:
            peer.health = peer.health.next_state(observation)
        self.update_hint_holder(peer)
        if peer.health is old_health:
            return
        self.health_revision += 1
        if was_unusable or peer.is_unusable:
            self.bump_revision(peer)
        # A member that stops still answers what it has received.
        if (
            old_health.receives_requests
            and not peer.health.receives_requests
            and not _has_stopped(peer)
        ):
            self._clock.callLater(0, peer.replica.fail_pending)

    def update_hint_holder(self, peer: PeerState) -> None:
        """Recompute whether a member may hold hints for this node."""
        name = peer.member.name
        # At a new address the member has another `PeerState`.
        if self.by_name.get(name) is peer and self.holds_hints(peer) != (name in self._holders):
            self._holders ^= {name}
            self._sorted_holders = None

    def forget(self, name: str) -> None:
        """Remove a member that has permanently left."""
        self.by_name.pop(name, None)
        self._protocol.forget(name)
        self.awaiting_handshake.discard(name)
        self.unmerged.discard(name)
        self._merging.discard(name)
        self._holders.discard(name)
        self._sorted_holders = None
        self.revision += 1
        self.health_revision += 1

    def record(self, name: str) -> MemberRecord | None:
        """Return a member's gossip record, or None."""
        peer = self.by_name.get(name)
        return peer.member if peer is not None else None

    def all_running(self, predicate: Callable[[PeerState], bool]) -> bool:
        """Return True if every live member satisfies the predicate."""
        return all(predicate(peer) for peer in self.by_name.values() if peer.is_running)

    def can_allocate_actor(self) -> bool:
        """Return True if enough members have responded for this new node to choose an actor id.

        Any member may know an earlier id of this node. Unreachable ones are skipped only if at
        least half of the live hosts have responded.
        """
        live_peers = [peer for peer in self.by_name.values() if peer.is_running]
        usable_peers = [peer for peer in live_peers if peer.health.receives_requests]
        if any(peer.info is None or peer.problem for peer in usable_peers):
            return False
        usable_hosts = {host_of(peer.member.name) for peer in usable_peers}
        if 2 * len(usable_hosts) < len({host_of(peer.member.name) for peer in live_peers}):
            return False
        newest_layout = max((peer.info.layout for peer in usable_peers if peer.info), default=-1)
        return all(
            newest_layout >= min(peer.member.layout, 1)
            for peer in live_peers
            if not peer.health.receives_requests
        )

    def unreachable(self) -> list[PeerState]:
        """Return the members that are up, and whose TCP port does not answer."""
        return [peer for peer in self.by_name.values() if peer.health is PeerHealth.UNREACHABLE]

    def refused(self) -> list[PeerState]:
        """Return the members that are up, and share no protocol version with this node."""
        return [peer for peer in self.by_name.values() if peer.is_refused]

    def wait_reason(self, *, has_actor: bool, joined: bool) -> str:
        """Return a sentence that says why this node does not serve yet.

        `has_actor` is True if this node has an actor, and `joined` if gossip has found a cluster.
        """
        problems = (peer.problem for peer in self.by_name.values() if peer.problem)
        if not has_actor and (problem := next(problems, "")):
            return f"A member {problem}."
        if closed_addresses := [peer.member.address for peer in self.unreachable()]:
            # After a restart, members are assumed to be up, so gossip may not have heard them.
            return (
                "This node is starting, and has no answer over TCP from "
                f"{format_names(closed_addresses)} yet. If this persists, check that the members "
                "are running and not overloaded, and that no firewall blocks their cluster ports."
            )
        if not joined and not self.by_name:
            return "No seed has answered yet, and this node knows no other members."
        return "Asking the other members for the layout, the buckets and the access keys."

    def founders(self, me: RingMember, *, is_alone: bool = False) -> list[RingMember]:
        """Return the initial members of a new cluster if this node must bootstrap it, otherwise [].

        The live host with the lowest name bootstraps, once all others have an actor id and no known
        member, even one that is down, has a layout. Hosts with `cluster.join_only` take no part,
        and with `is_alone` no other host does.
        """
        if self.absent_cluster():
            return []
        founders = [me]
        for peer in self.by_name.values():
            member = peer.member
            hello = peer.info
            if not peer.health.receives_requests or not (is_first(member.name) or member.layout):
                continue
            is_empty = hello is not None and not (hello.layout or member.layout)
            if is_empty and (is_alone or (hello is not None and hello.is_join_only)):
                continue
            if hello is None or not hello.actor or peer.problem or hello.layout:
                return []
            if member.name < me.name or not is_first(member.name):
                return []
            founders.append(RingMember(member.name, member.zone, member.weight))
        return founders

    def absent_cluster(self) -> list[str]:
        """Return the names of the members that have a layout and are down or unreachable."""
        return [
            name
            for name, peer in self.by_name.items()
            if peer.member.layout and not peer.health.receives_requests
        ]

    def joiners(self, layout: Layout) -> dict[RingMember, bool]:
        """Return the first member of each live host that wants to join, and whether it can now.

        A member that was removed is not returned, because it publishes its new role together with
        the layout that removed it. An evicted one proposes its own return.
        """
        return {
            RingMember(member.name, member.zone, member.weight): peer.can_join(layout)
            for peer in self.by_name.values()
            if peer.health.receives_requests
            and (member := peer.member).role is Role.JOINING
            and is_first(member.name)
            and not peer.problem
            and not layout.may_hold_data(member.name)
        }

    def bump_revision(self, peer: PeerState) -> None:
        """Mark a member's state as updated."""
        self.revision += 1
        peer.revision = self.revision

    def visible_peers(self, layout: Layout) -> list[PeerState]:
        """Return the members shown to operators: those that are up or in the layout."""
        return [
            peer
            for name, peer in self.by_name.items()
            if peer.is_running or layout.has_member(name) or not layout.version
        ]

    def statuses(
        self, layout: Layout, last_contact: Mapping[str, float], after_revision: int = -1
    ) -> list[MemberStatus]:
        """Return the status of members updated since revision `after_revision`.

        `last_contact` has the time of each member's last message.
        """
        now = self._clock.seconds()
        statuses = []
        for peer in self.visible_peers(layout):
            if peer.revision > after_revision:
                name = peer.member.name
                silence_s = round(now - last_contact[name], 3) if name in last_contact else None
                member = peer.member
                if peer.is_unusable:  # Shown as unresponsive.
                    member = member.with_liveness(Liveness.SUSPECT)
                statuses.append(
                    member_status(member, peer.info, silence_s, layout, peer.hello_times)
                )
        return statuses

    def hello_responses(self) -> list[NodeInfo]:
        """Return each member's last `hello` response."""
        return [peer.info for peer in self.by_name.values() if peer.info is not None]

    def holds_hints(self, peer: PeerState) -> bool:
        """Return True if a member holds hints for this node, or has not yet confirmed that it has
        none.

        Members that are down, unreachable or outside the ring are excluded. So is one that stopped
        without hints: after a restart its DNS name may lag, and reads that waited for it would
        fail. A member from another cluster counts while it is outside the ring (`record_merge`).
        """
        if peer.member.name in self._merging:
            return peer.health.receives_requests
        is_unknown = not (peer.health.has_handshake or peer.stopped_without_hints)
        return (
            peer.health.receives_requests
            and self._layout.has_member(peer.member.name)
            and (
                (is_unknown and peer.member.role is not Role.JOINING)
                or not peer.handshake_attempted
                or bool(peer.info is not None and peer.info.hints.get(self.name, 0))
            )
        )


def _has_stopped(peer: PeerState) -> bool:
    return peer.member.liveness is Liveness.LEFT


def nearest_to_zero(low: float, high: float) -> float:
    """Return the value closest to 0 in a closed interval."""
    return low if low > 0 else min(high, 0.0)


def member_status(
    member: MemberRecord,
    hello: NodeInfo | None,
    silence_s: float | None,
    layout: Layout,
    hello_times: tuple[float, float] | None = None,
) -> MemberStatus:
    """Build a member's entry in `/v1/cluster` from gossip and its last `hello` response."""
    live_info = hello if member.is_running else None
    return MemberStatus(
        name=member.name,
        api=member.api,
        cluster=member.address,
        zone=member.zone,
        weight=member.weight,
        liveness=member.liveness.label,  # type: ignore[arg-type]
        role=layout.role(member.name),
        incarnation=member.incarnation,
        objects=hello.objects if hello else 0,
        bytes=hello.bytes if hello else 0,
        hints=sum(hello.hints.values()) if hello else 0,
        last_heard=silence_s,
        refill=hello.refill if hello else None,
        version=(live_info.version or None) if live_info else None,
        started=(live_info.started or None) if live_info else None,
        disk=live_info.disk if live_info else None,
        traffic=live_info.traffic if live_info else None,
        sync=live_info.speed.sync if live_info else None,
        round_trip=round(hello_times[1] - hello_times[0], 5) if live_info and hello_times else None,
        s3=(hello.s3 or None) if hello else None,
        disks=hello.disks if hello else (),
    )
