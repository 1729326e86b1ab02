"""This node's view of the cluster: its members, their health and the ring.

Gossip determines which members receive requests. Ownership depends only on the agreed layout
(`dynamo.kernel.membership.layout.service`), so a node that is down keeps its partitions.
`Membership` wires the modules of this package together.
"""

from collections.abc import Callable, Sequence
from random import Random
from typing import Any, Protocol

from msgspec.structs import replace
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from dynamo.api.model import Liveness as LivenessWord
from dynamo.errors import NotReady
from dynamo.kernel.gossip.congestion import compute_silence_grace_s
from dynamo.kernel.gossip.datagram_codec import BadDatagram, GossipCodec, decode_state, encode_state
from dynamo.kernel.gossip.swim.machine import SwimMachine
from dynamo.kernel.gossip.swim.member import (
    Liveness,
    MemberRecord,
)
from dynamo.kernel.gossip.udp import GossipProtocol
from dynamo.kernel.interfaces import MemberStatus, Peer, Replica
from dynamo.kernel.membership.admission import NO_TESTIMONY, PeerAdmission
from dynamo.kernel.membership.founding import FoundingGuard
from dynamo.kernel.membership.gossip_host import NodeGossipHost
from dynamo.kernel.membership.handshake import MIN_DELAY_S, Handshakes
from dynamo.kernel.membership.identity import NodeIdentity
from dynamo.kernel.membership.layout.host_processes import HostMembers
from dynamo.kernel.membership.layout.progress import DISK_BLOCKER, FOLLOW_S
from dynamo.kernel.membership.layout.service import LayoutService
from dynamo.kernel.membership.layout_host import NodeLayoutHost
from dynamo.kernel.membership.local_health import REFRESH_S, LocalHealth
from dynamo.kernel.membership.merging.cluster_merge import ClusterMerger
from dynamo.kernel.membership.merging.meetings import StoreMeetings
from dynamo.kernel.membership.peer_health import PeerHealth
from dynamo.kernel.membership.peer_table import PeerState, PeerTable, member_status
from dynamo.kernel.membership.readiness import ReadinessTracker
from dynamo.kernel.membership.refusal import handle_refusal
from dynamo.kernel.membership.relocation import RelocationGuard
from dynamo.kernel.membership.tcp_fallback import TcpFallback
from dynamo.kernel.peers.remote import RemoteReplica
from dynamo.kernel.peers.treq_client import PeerClient
from dynamo.kernel.ring.layout.data_requirements import TransferReport
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.kernel.wire.commit_watermarks import MessageOrigin
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.kernel.wire.protocol import decode_version
from dynamo.kernel.wire.speed import OVERLOADS
from dynamo.runtime.memory_budget import MemoryBudget
from dynamo.runtime.outcomes import gather_outcomes
from dynamo.runtime.pause_detector import PauseDetector
from dynamo.runtime.worker_threads import Executor
from dynamo.text.phrases import format_names

CATCH_UP_S = 5.0
"""Seconds after a process pause during which missed writes may still arrive."""
METADATA_S = 5.0
"""Seconds after which a request that waits for newer metadata is refused."""
METADATA_POLL_S = 0.05
NOWHERE = "unknown.invalid:1"
"""An unroutable placeholder address for members not yet known to gossip."""


class DataMover(Protocol):
    """The tasks that copy data for a change of the ring. `BackgroundTasks` implements it."""

    def counts_as_full(self) -> bool:
        """Return True if a ring change should treat this node like one with a full disk."""

    def transfer_report(self) -> TransferReport:
        """Return this node's progress in receiving its partitions during a ring change."""


class Membership:
    """The `ClusterView` of a running node.

    `timeout` applies to each handshake request. `in_thread` runs long computations off the reactor.
    """

    is_disk_failing = False
    """True if this node's disk is full or fails. The self-check sets it."""

    _stopped = False
    _stale_at = float("-inf")
    _local: Replica | None = None
    _mover: DataMover | None = None

    def __init__(
        self,
        *,
        identity: NodeIdentity,
        client: PeerClient,
        swim: SwimMachine,
        codec: GossipCodec,
        pauses: PauseDetector,
        timeout: float,
        rng: Random,
        in_thread: Executor,
        transfers: MemoryBudget,
    ) -> None:
        local_info = identity.info()
        self._clock = clock = identity.clock
        self.name = local_info.name
        self.identity = identity
        self.protocol = identity.protocol
        self._pauses = pauses
        self._client = client
        self._swim = swim
        self._buckets = identity.buckets
        self.transfers = transfers
        self._watchers: list[Callable[[str, LivenessWord], None]] = []
        self._ring_watchers: list[Callable[[], None]] = []
        self.gossip_host = NodeGossipHost(self, swim)
        self.gossip = GossipProtocol(swim, codec, clock, self.gossip_host)
        self.admission = PeerAdmission(identity, swim.lineages)
        self.tcp_fallback = TcpFallback(
            self, timeout, local_info.cluster_name, self.admission, self.gossip.dropped
        )
        self._build_peer_tracking(local_info, timeout, rng, in_thread)
        self.use_layout()
        pauses.watch(self._after_pause)
        self._buckets.damage_watchers.append(self.handshakes.repeat_all)

    def _build_peer_tracking(
        self, local_info: NodeInfo, timeout: float, rng: Random, in_thread: Executor
    ) -> None:
        """Build the parts that track the members, the layout and this node's readiness."""
        identity = self.identity
        protocol = self.protocol
        clock = self._clock
        self.peers = peers = PeerTable(local_info.name, protocol, clock, self)
        self.handshakes = Handshakes(
            local_info, peers, protocol, self._buckets, clock, timeout, self
        )
        self.merger = ClusterMerger(identity, peers, rng)
        self.meetings = StoreMeetings(self)
        self.relocation = RelocationGuard(identity, self.gossip_host.seeds, self, self.gossip_host)
        self.founding = FoundingGuard(identity, self._swim, self.gossip_host.seeds, peers)
        self.local_health = LocalHealth(local_info.name, peers, self.handshakes, clock, timeout)
        ring_member = RingMember(local_info.name, local_info.zone, local_info.weight)
        self.processes = HostMembers(
            ring_member, identity.config.node.processes, identity.disks, peers, clock
        )
        self.layout_host = NodeLayoutHost(self)
        empty_ring = Ring((), local_info.partitions, local_info.copies)
        self.layouts: LayoutService = LayoutService(
            ring_member, empty_ring, identity, rng, self, self.layout_host, in_thread
        )
        self.readiness: ReadinessTracker = ReadinessTracker(
            identity,
            self.gossip,
            self.layouts,
            self.local_health,
            self.admission,
            self.meetings,
            self.founding,
            rng,
        )

    def _after_pause(self, is_long: bool) -> None:
        """Catch up with all members, unless the pause was too short to miss a reminder."""
        if is_long:
            self._stale_at = self._clock.seconds()
            self.handshakes.repeat_all()

    def _check_time_since_stale(self) -> float:
        """Check for a pause, and return the time since the last one that made this node stale."""
        self._pauses.check_time_since_pause()
        return self._clock.seconds() - self._stale_at

    def use_layout(self) -> None:
        """Route requests by the layout that the layout service has adopted."""
        self.ring: Ring = self.layouts.ring
        self.second_ring: Ring | None = self.layouts.second_ring
        self.peers.use_layout(self.layout)
        self.identity.journal.has_processes = self.layout.has_secondary_members

    def start(self, local: Replica, mover: DataMover) -> None:
        """Start to gossip. The port must be open already. `local` is this node's own replica."""
        self._local = local
        self._mover = mover
        self.relocation.start()
        self.gossip_host.seeds.start()

    @property
    def is_stopping(self) -> bool:
        return self.gossip_host.is_stopping

    def update_description(self, **changes: Any) -> None:
        """Update fields of this node's member record, unless the process is stopping."""
        if not self.is_stopping:
            self.gossip.update_description(**changes)

    def stop(self) -> None:
        self._stopped = True
        self.gossip_host.stop()
        self.relocation.stop()
        self.meetings.stop()
        self.readiness.stop()
        self.handshakes.stop()
        self.gossip.stop()

    # The methods of `ClusterView`, which are documented there.

    @property
    def layout(self) -> Layout:
        return self.layouts.layout

    @property
    def revision(self) -> int:
        return self.peers.health_revision

    @property
    def min_layout(self) -> int:
        return self.layouts.min_layout

    @property
    def joined(self) -> bool:
        return self.readiness.joined

    def not_joined_reason(self) -> str:
        reason = self.relocation.hold_reason or self.readiness.not_joined_reason()
        if reason and self.gossip_host.needs_seeds and (names := self.gossip_host.seeds.unresolved):
            reason += f" DNS has returned no address for {', '.join(names)}."
        return reason

    def fence(self) -> MessageOrigin | None:
        return self.origin() if self.identity.has_own_incarnation else None

    def is_healthy(self, name: str) -> bool:
        peer = self.peers.by_name.get(name)
        return name == self.name if peer is None else peer.health is PeerHealth.READY

    def is_suspected(self, name: str) -> bool:
        return self.peers.health(name) in (PeerHealth.HANDSHAKING, PeerHealth.SUSPECTED)

    def may_respond(self, name: str) -> bool:
        return self.is_suspected(name) or name in self.peers.returning

    def downtime_s(self, name: str) -> float:
        peer = self.peers.by_name.get(name)
        if peer is None or peer.down_since is None:
            return 0.0
        return self._clock.seconds() - peer.down_since

    def replica(self, name: str) -> Replica:
        if name == self.name:
            assert self._local is not None, "start() comes first"
            return self._local
        peer = self.peers.by_name.get(name)
        return peer.replica if peer is not None else self.dial(name, NOWHERE)

    def hint_holders(self) -> tuple[str, ...]:
        return self.peers.hint_holders()

    def check_stale(self) -> bool:
        return (
            self._check_time_since_stale() < CATCH_UP_S
            or bool(self.peers.awaiting_handshake)
            or self.gossip.is_mute
        )

    def check_missed_writes(self) -> bool:
        return self._pauses.check_time_since_pause() < CATCH_UP_S or self.check_stale()

    def silence_grace_s(self) -> float:
        latencies = [peer.replica.latency for peer in self.peers.by_name.values()]
        return compute_silence_grace_s(latencies, self._clock.seconds())

    def may_be_read_early(self) -> bool:
        return self.layouts.may_be_read_early

    async def catch_up(self) -> None:
        started_at = self._clock.seconds()
        if self.gossip.is_mute and not self.peers.awaiting_handshake:
            self.handshakes.repeat_all()  # Peers may consider it dead and send it nothing.
        # A node that has lost its name begins no more handshakes.
        while self.peers.awaiting_handshake and not (self._stopped or self.admission.is_displaced):
            # Another process pause restarts the timeout.
            remaining_s = REFRESH_S - min(
                self._clock.seconds() - started_at, self._check_time_since_stale()
            )
            if remaining_s < MIN_DELAY_S:
                return
            await self._handshake_with(sorted(self.peers.awaiting_handshake), remaining_s)

    def check_missed_metadata(self) -> bool:
        return self.check_stale() or bool(
            self.local_health.list_unsynced_members(self.layout, self.gossip.last_contact)
        )

    async def require_metadata(self, *, needs_tcp: bool = False) -> None:
        deadline = self._clock.seconds() + METADATA_S
        await self.catch_up()
        while names := self.local_health.list_unsynced_members(
            self.layout, self.gossip.last_contact, needs_tcp=needs_tcp
        ):
            if self._clock.seconds() >= deadline:
                raise NotReady(
                    f"{self.name} has not received the latest buckets and access keys from "
                    f"{format_names(names)}. Try again, or use another node."
                )
            await deferLater(self._clock, METADATA_POLL_S)  # type: ignore[arg-type]
            if (
                self._check_time_since_stale() < METADATA_POLL_S
            ):  # The process was paused meanwhile.
                await self.catch_up()

    def report_request(self, name: str, ok: bool, address: str = "") -> None:
        peer = self.peers.by_name.get(name)
        if peer is None or address not in ("", peer.member.address):
            return
        if ok:
            peer.failing_since = None
            if peer.member.liveness is Liveness.SUSPECT:
                self.gossip.report_request(name, True)
            return
        # Report only the first of consecutive failures to gossip.
        is_first_failure = peer.suspected_until <= self._clock.seconds()
        self.handshakes.record_failure(peer)
        if is_first_failure:
            self.gossip.report_request(name, False)

    def send_reminder(self, name: str) -> Deferred[None]:
        return self.gossip.remind(name)

    def watch_members(self, watcher: Callable[[str, LivenessWord], None]) -> None:
        self._watchers.append(watcher)

    def watch_ring(self, watcher: Callable[[], None]) -> None:
        """Call `watcher()` whenever the layout, or a member's acknowledged layout version,
        changes."""
        self._ring_watchers.append(watcher)

    def notify_ring_watchers(self) -> None:
        for watcher in self._ring_watchers:
            watcher()

    def members(self) -> list[MemberStatus]:
        return sorted(self.members_updated_since(-1), key=lambda m: m.name)

    def members_updated_since(self, revision: int) -> list[MemberStatus]:
        """Return the status of this node, and of members updated since this `peers.revision`."""
        local_status = member_status(self._swim.me, self.identity.info(), None, self.layout)
        return [local_status, *self.peers.statuses(self.layout, self.gossip.last_contact, revision)]

    async def refresh(self) -> None:
        await self._handshake_with(list(self.peers.by_name), REFRESH_S)

    async def _handshake_with(self, names: Sequence[str], timeout_s: float) -> None:
        """Handshake with those of these members that are up, waiting at most `timeout_s`."""
        states = [self.peers.by_name[name] for name in names]
        handshakes = [
            self.handshakes.ensure_handshake(peer)
            for peer in states
            if peer.health.receives_requests
        ]
        all_handshakes = Deferred.fromCoroutine(gather_outcomes(handshakes))
        await all_handshakes.addTimeout(timeout_s, self._clock, lambda result, seconds: None)

    def members_without_udp(self) -> frozenset[str]:
        """Return the members that answered last over TCP, but not over UDP."""
        return self._swim.udp_blocked_members()

    def suspected_members(self) -> list[str]:
        states = self.peers.by_name.items()
        return [name for name, peer in states if peer.member.liveness is Liveness.SUSPECT]

    # The methods of `LocalMember`, which the requests from and to peers call.

    def origin(self) -> MessageOrigin:
        return self.identity.origin(self.layouts.acked_version)

    def record_origin(self, origin: MessageOrigin) -> None:
        standing = origin.standing
        if not self.admission.admit(origin.name, origin.boot, origin.layout, standing):
            return
        if peer := self.peers.by_name.get(origin.name):
            self.identity.sightings.record_message(origin)
            if self.merger.check_pending(origin):
                self.handshakes.ensure_handshake(peer)
            self.layouts.fetch_if_newer(origin.name, origin.layout)
            if standing is not None and standing.is_outdated and peer.health.receives_requests:
                self.handshakes.ensure_handshake(peer)

    def refusal_reason(
        self, origin: MessageOrigin | None, *, has_records: bool, reaches_outdated: bool
    ) -> str:
        standing = None if origin is None else origin.standing
        return self.admission.refusal_reason(
            standing, has_records=has_records, reaches_outdated=reaches_outdated
        )

    def merge_blocker(self, origin: MessageOrigin | None) -> str:
        return self.relocation.hold_reason or self.merger.refusal_reason(origin)

    def speaks_tls(self, name: str) -> bool:
        peer = self.peers.by_name.get(name)
        requires_tls = self.identity.config.cluster.tls.cert is not None
        return requires_tls or peer is None or peer.member.speaks_tls

    def handle_hello(self, requester: str) -> NodeInfo:
        self.peers.assume_up_temporarily(requester)
        self.layout_host.record_tcp_contact()
        transfer_report = TransferReport() if self._mover is None else self._mover.transfer_report()
        transfer_report = replace(transfer_report, blocker=self.blocker(self.name))
        return replace(
            self.identity.info(requester),
            moved=transfer_report,
            is_held=bool(self.relocation.hold_reason),
            flooded=self.gossip.is_flooded,
            testimony=self.admission.testimonies.get(requester, NO_TESTIMONY),
            outdated=self.readiness.outdated_reason(),
            is_merge_unverified=self.readiness.history.is_merge_unverified,
            refused=self.meetings.list_refused(),
            silent_seeds=self.founding.list_silent_seeds(),
            requester_seeds=self.founding.list_seeds_of(requester),
        )

    def handle_exchange(self, body: bytes) -> bytes:
        if self.relocation.hold_reason:
            raise BadDatagram("held")
        try:
            remote = decode_state(body, self.identity.config.cluster.name)
        except BadDatagram as error:
            self.gossip.dropped[error.reason] += 1
            raise
        self.gossip.receive_state(remote, None)
        sender = remote.sender
        if (
            sender is not None
            and decode_version(sender.meta) < self.protocol.release[0]
            and not self._swim.lineages.is_admitted(sender.lineage)
        ):
            raise BadDatagram("held")  # With a response, that store could merge on its own.
        return encode_state(self.gossip.state(None if sender is None else sender.address))

    # The methods of `Dialer` and `HandshakeListener`.

    def dial(self, name: str, address: str) -> Peer:
        return RemoteReplica(self._client, self, name, address)

    def dial_anonymously(self, address: str) -> Peer:
        """Return a client for a node of a cluster that this one has not admitted."""
        return RemoteReplica(self._client, self, "", address, is_anonymous=True)

    @property
    def awaits_cluster(self) -> bool:
        return not (self.identity.node_state.actor and self.layout.version)

    def admit(self, hello: NodeInfo) -> bool:
        has_seen_later_state = self.readiness.rollback.has_seen_later_state(hello)
        self.admission.record_handshake(hello, has_seen_later_state=has_seen_later_state)
        return self.admission.admit(hello.name, hello.boot, hello.layout, hello.standing)

    async def learn_layout(self, replica: Peer, hello: NodeInfo) -> None:
        if await self.merger.reconcile_with(replica, hello, self.readiness.history):
            self.handshakes.repeat_all()
        if (hello.layout, hello.birth) > self.layout.order:
            await self.layouts.fetch(replica)

    def record_sync(self, name: str) -> None:
        self.local_health.record_sync(name, self.layout)

    def report_unreachable(self, name: str) -> None:
        """Notify a member that its TCP port is unreachable, unless the fault is probably local."""
        if not self.local_health.is_outbound_blocked or len(self.peers.by_name) == 1:
            self.gossip.report_unreachable(name)

    def report_refused(self, peer: PeerState) -> None:
        handle_refusal(peer, self)

    def notify_watchers(self, name: str) -> None:
        """Notify all watchers of a member's current liveness."""
        peer = self.peers.by_name.get(name)
        if peer is not None:
            for watcher in self._watchers:
                watcher(name, "dead" if peer.is_unusable else peer.member.liveness.label)  # type: ignore[arg-type]

    def update_readiness(self, peer: PeerState | None) -> None:
        self.readiness.update(peer)

    # The methods of `ProgressSource`.

    def record(self, name: str) -> MemberRecord | None:
        return self.peers.record(name)

    def blocker(self, name: str) -> str:
        if name != self.name:
            peer = self.peers.by_name.get(name)
            return "" if peer is None else peer.blocker
        if self.local_health.is_outbound_blocked:
            return "its TCP connections to most other members fail"
        if self.is_disk_failing or (self._mover is not None and self._mover.counts_as_full()):
            return DISK_BLOCKER
        if self.layouts.is_persist_stuck or self.gossip.mute_s > FOLLOW_S:
            return "it is overloaded" if self.identity.speed.stalls in OVERLOADS else DISK_BLOCKER
        return ""

    def poll_member(self, name: str) -> None:
        if self.peers.health(name) is PeerHealth.READY:
            self.handshakes.ensure_handshake(self.peers.by_name[name])

    def copy_counts(self) -> frozenset[int]:
        has_states = not self._buckets.is_empty
        return self._buckets.copy_counts(self.ring.copies) if has_states else frozenset()
