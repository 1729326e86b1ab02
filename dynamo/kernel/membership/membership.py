"""The cluster as this node sees it: its members, and the ring that places the data on them.

Gossip tells which members are up, and so which of them are asked. Ownership follows from the
layout alone, on which the members agree (`dynamo.kernel.membership.layout.service`). These rules
hold:

- A node serves requests once it knows the layout and has an actor, the name in the dots of its
  writes. Before that it must have asked every live member. A member that appears later does not
  interrupt it.
- A new data directory gets an actor that no member has seen under the node's name. So the node
  waits for the answers of all live members first.
- Each member has one health, which says whether it may be used
  (`dynamo.kernel.membership.peer_health`).
- A node that knows that it has missed a change of buckets or keys serves no client until it has
  caught up (`dynamo.kernel.membership.own_health`).
- A node that is only stopped announces this by gossip, so that nobody takes it for a failure. Its
  ownership does not change.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from random import Random
from typing import Any

from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.interfaces import IReactorTime

from dynamo.kernel.events import Tell, tell_nobody
from dynamo.kernel.gossip.codec import BadDatagram, GossipCodec, decode_state, encode_state
from dynamo.kernel.gossip.swim.effects import (
    ExchangeState,
    GossipStopped,
    MemberChanged,
    OperatorNotice,
    PersistMembers,
    ProbeByStream,
    Reminded,
)
from dynamo.kernel.gossip.swim.machine import SwimMachine
from dynamo.kernel.gossip.swim.member import Liveness, MemberRecord, with_invited
from dynamo.kernel.gossip.swim.messages import State
from dynamo.kernel.gossip.swim.probing import Outcome
from dynamo.kernel.gossip.udp import GossipProtocol, MemberEvent, log_notice
from dynamo.kernel.hosts import host_of, is_first
from dynamo.kernel.interfaces import Liveness as Word
from dynamo.kernel.interfaces import MemberStatus, Peer, Replica
from dynamo.kernel.membership.actor_allocation import ActorAllocator
from dynamo.kernel.membership.handshake import SOON_S, Handshakes
from dynamo.kernel.membership.layout.host_processes import HostMembers
from dynamo.kernel.membership.layout.progress import FOLLOW_S
from dynamo.kernel.membership.layout.service import LayoutService
from dynamo.kernel.membership.member_notices import MemberNotices
from dynamo.kernel.membership.own_health import REFRESH_S, OwnHealth
from dynamo.kernel.membership.peer_health import PeerHealth
from dynamo.kernel.membership.peer_table import PeerState, PeerTable, member_status
from dynamo.kernel.membership.protocol_versions import ProtocolVersions
from dynamo.kernel.membership.rollback_detection import RollbackDetector
from dynamo.kernel.membership.tcp_fallback import TcpFallback
from dynamo.kernel.quorum.barriers import WorkInFlight
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.kernel.storage.state.layout_store import LayoutStore
from dynamo.kernel.storage.state.node_state import BucketTable, NodeState
from dynamo.kernel.wire.node_info import NodeInfo
from dynamo.kernel.wire.protocol import RESERVED_DOTS
from dynamo.log import make_logger
from dynamo.runtime.pause_detector import PauseDetector
from dynamo.runtime.worker_threads import Run
from dynamo.text.phrases import spoken_names

EVENTS_KEPT = 100
"""Number of latest member events that `Membership.events` holds."""
APPEARED = frozenset(("joined", "returned", "replaced"))
"""Events after which a member has to be asked again before it is relied on."""
CATCH_UP_S = 5.0
"""Seconds after a pause of this process in which the writes that it missed arrive. The others may
send them only after the node has asked what it missed."""
SEEDS_S = 10.0
"""Seconds that the only member of a ring waits for its seeds after a start. Then it goes on alone,
because the seeds may be gone for good."""
NOWHERE = "unknown.invalid:1"
"""An address that never answers, for members whose real address cannot be dialled."""

log = make_logger()


class Membership:
    """The `ClusterView` of a running node, which also hosts its gossip and its layout service.

    `about_me()` returns this node's `NodeInfo`. `remote(name, address)` returns a `Peer` to talk
    to. `pauses` notices that this process stood still. `copies` is the default number of copies N.
    `timeout` is the limit for one question to a peer, in seconds. `in_thread` runs long
    computations, in another thread if the node has one. `on_left()` is called when this node has
    left the ring for good. `on_twin(address)` is called with an address where another process may
    run on a copy of this data directory. `tell(notice)` tells people that a member went away or
    came back. `processes` is the number of members that this node's host is configured for.
    """

    has_handed_over = False
    """True if this node is out of the ring, and the others surely have all its data."""

    is_disk_failing = False
    """True if this node's disk is full or fails. The self-check sets it."""

    _trouble = _contended = _why_fewer = ""
    _began = _stopped = _is_alone = _is_out = False

    _is_reached = False
    """True once a question has arrived at this node's TCP port."""

    _stop_announced: Deferred[None] | None = None
    """Fires when this process has announced its stop. None until it begins to."""

    def __init__(
        self,
        *,
        clock: IReactorTime,
        pauses: PauseDetector,
        wall_clock: Callable[[], float],
        node_state: NodeState,
        buckets: BucketTable,
        layout_store: LayoutStore,
        about_me: Callable[[], NodeInfo],
        protocol: ProtocolVersions,
        remote: Callable[[str, str], Peer],
        swim: SwimMachine,
        codec: GossipCodec,
        copies: int,
        timeout: float,
        in_flight: WorkInFlight,
        rng: Random,
        in_thread: Run,
        on_left: Callable[[], object],
        on_twin: Callable[[str], object],
        tell: Tell = tell_nobody,
        processes: int = 1,
    ) -> None:
        me = about_me()
        self.name, self.protocol = me.name, protocol
        self._clock, self._pauses, self._wall_clock = clock, pauses, wall_clock
        self._node_state, self._buckets, self._layout_store = node_state, buckets, layout_store
        self._about_me, self._remote = about_me, remote
        self._swim, self._cluster = swim, me.cluster_name
        self._local: Replica | None = None
        self._watchers: list[Callable[[str, Word], None]] = []
        self._ring_watchers: list[Callable[[], None]] = []
        self._on_left, self._on_twin = on_left, on_twin
        self.rollback: RollbackDetector | None = None
        placed = RingMember(me.name, me.zone, me.weight)
        none = Ring((), me.partitions, copies)
        self.layouts = LayoutService(
            placed, none, layout_store, in_flight, rng, clock, self, in_thread
        )
        self.ring: Ring = self.layouts.ring
        self.second_ring: Ring | None = self.layouts.second_ring
        self._actors = ActorAllocator(node_state, about_me, clock, self._actor_chosen, rng)
        self.events: deque[MemberEvent] = deque(maxlen=EVENTS_KEPT)
        self.notices = MemberNotices(tell, me.name)
        self.gossip = GossipProtocol(swim, codec, clock, self)
        self.tcp_fallback = TcpFallback(
            remote=remote, timeout=timeout, cluster=me.cluster_name, dropped=self.gossip.dropped
        )
        self.peers = peers = PeerTable(me.name, protocol, clock, self)
        peers.use_layout(self.layout)
        self.handshakes = Handshakes(me, peers, protocol, buckets, clock, timeout, self)
        pauses.watch(self.handshakes.ask_all_again)
        self.own = OwnHealth(me.name, peers, self.handshakes, clock, timeout)
        self.processes = HostMembers(placed, processes, peers, protocol, clock)

    # Start and stop.

    def start(
        self, local: Replica, seeds: Iterable[str], rollback: RollbackDetector | None = None
    ) -> None:
        """Start to gossip. The port must be open already.

        `local` is this node's own replica. `rollback` checks whether the disk was reset to an
        earlier state.
        """
        self._local, self.rollback = local, rollback
        for member in self._node_state.remembered:
            if member.name == self.name or member.has_left:
                continue
            if member.liveness is Liveness.LEFT:
                self.handshakes.meet(member, appeared=False)
            else:
                # Assume that these members are up, so that they are asked at once. Gossip corrects
                # it if not.
                self.handshakes.meet(member.with_liveness(Liveness.ALIVE), appeared=True)
        self.gossip.join(list(seeds))
        self.update_readiness()
        self.layouts.start()
        if self.layout.names() == (self.name,):
            self._clock.callLater(SEEDS_S, self._go_on_alone)

    def announce_stop(self) -> Deferred[None]:
        """Announce by gossip that this process stops. The result fires when that is done."""
        if self._stop_announced is None:
            self._stop_announced = Deferred()
            self.gossip.announce_stop()
            if self._swim.wake_at == float("inf") and not self._stop_announced.called:
                self._stop_announced.callback(None)
        return self._stop_announced

    def stop(self) -> None:
        """Stop the gossip, the layout service and all conversations with peers."""
        self._stopped = True
        self.layouts.stop()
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
    def joined(self) -> bool:
        if self.own.reminded_at is not None and self.own.why_behind(self.layout):
            return False
        is_ready = self._began and not self._trouble and self.layouts.is_current
        return is_ready and self.layout.version > 0

    def why_not_joined(self) -> str:
        if self._trouble:
            return self._trouble
        if self.joined:
            return ""
        if why := self.own.why_behind(self.layout):
            return why
        if self._contended and not self._swim.joined:
            return self._contended
        if not (is_first(self.name) or self._swim.joined or self.layout.version):
            return (
                f"This process waits until {host_of(self.name)} has found its cluster, and all "
                "members run this release."
            )
        if why := self._actors.fault.why:
            return f"{self.name} cannot store its own state, so it cannot join. {why}"
        if self._began and not self.layout.version:
            if self.own.is_shut_out:
                return f"TCP connections to {self._swim.me.address} fail, so {self.name} waits."
            absent = self.peers.absent_cluster()
            if absent:
                verb = "belongs" if len(absent) == 1 else "belong"
                return (
                    f"{spoken_names(absent)} {verb} to this cluster and must answer first. If a "
                    "node is gone for good, start an empty one with its name."
                )
            return "No cluster exists yet. The live node whose name comes first will found it."
        return self.peers.why_waiting(named=bool(self._node_state.actor), joined=self._swim.joined)

    def why_fewer_processes(self) -> str:
        """Return why the ring lacks processes of this host, or "". Only its first member knows."""
        return self.processes.why_fewer(self.layout)

    def is_healthy(self, name: str) -> bool:
        known = self.peers.by_name.get(name)
        return name == self.name if known is None else known.health is PeerHealth.READY

    def is_doubtful(self, name: str) -> bool:
        return self.peers.health(name) in (PeerHealth.GREETING, PeerHealth.DOUBTED)

    def replica(self, name: str) -> Replica:
        if name == self.name:
            assert self._local is not None, "start() comes first"
            return self._local
        known = self.peers.by_name.get(name)
        return known.replica if known is not None else self.dial(name, NOWHERE)

    def hint_holders(self) -> tuple[str, ...]:
        return self.peers.hint_holders()

    def was_away(self) -> bool:
        is_unsure = bool(self.peers.unmet) or self.gossip.is_mute
        return self._pauses.since_pause() < CATCH_UP_S or is_unsure

    def may_be_asked_early(self) -> bool:
        return self.layouts.may_be_asked_early

    async def catch_up(self) -> None:
        began = self._clock.seconds()
        if self.gossip.is_mute and not self.peers.unmet:
            self.handshakes.ask_all_again()  # They may hold this node dead, and tell it nothing.
        while self.peers.unmet and not self._stopped:
            # If the process stands still again, the members get their time anew.
            left = REFRESH_S - min(self._clock.seconds() - began, self._pauses.since_pause())
            if left < SOON_S:
                return
            await self._ask(sorted(self.peers.unmet), left)

    def report_request(self, name: str, ok: bool) -> None:
        known = self.peers.by_name.get(name)
        if known is None:
            return
        if ok:
            known.failing_since = None
            if known.member.liveness is Liveness.SUSPECT:
                self.gossip.report_request(name, True)
            return
        # Only the first failure in a row is news for gossip.
        is_first = known.doubted_until <= self._clock.seconds()
        self.handshakes.note_failure(known)
        if is_first:
            self.gossip.report_request(name, False)

    def remind(self, name: str) -> Deferred[None]:
        # A member that has just appeared most likely gets the change in a moment.
        is_older = self.protocol.version_of(name) <= RESERVED_DOTS
        is_deaf = is_older and self.peers.health(name) is not PeerHealth.GREETING
        return self.gossip.remind(name, is_deaf=is_deaf)

    def watch_members(self, changed: Callable[[str, Word], None]) -> None:
        self._watchers.append(changed)

    def watch_ring(self, changed: Callable[[], None]) -> None:
        """Call `changed()` after each change of the layout, or of what a member says of it."""
        self._ring_watchers.append(changed)

    def _tell_ring_watchers(self) -> None:
        for changed in self._ring_watchers:
            changed()

    def members(self) -> list[MemberStatus]:
        return sorted(self.members_after(-1), key=lambda m: m.name)

    def members_after(self, revision: int) -> list[MemberStatus]:
        """Return the status of this node, and of the members with news after a `peers.revision`."""
        mine = member_status(self._swim.me, self._about_me(), None, self.layout)
        return [mine, *self.peers.statuses(self.layout, self.gossip.heard, revision)]

    async def refresh(self) -> None:
        await self._ask(list(self.peers.by_name), REFRESH_S)

    async def _ask(self, names: Sequence[str], seconds: float) -> None:
        """Ask these members for their state if they are up, and wait so long for the answers."""
        known = [self.peers.by_name[name] for name in names]
        asked = [self.handshakes.begin(peer) for peer in known if peer.health.is_asked]
        both = DeferredList(asked, consumeErrors=True)
        await both.addTimeout(seconds, self._clock, lambda result, seconds: None)

    def note_reached(self) -> None:
        """Note that another node has asked this one over TCP, so its port is open."""
        if not self._is_reached:
            self._is_reached = True
            self.layouts.check_soon()

    def members_without_udp(self) -> frozenset[str]:
        """Return the members that answered last over TCP, but not over UDP."""
        return self._swim.blocked_members()

    def suspected_members(self) -> list[str]:
        """Return the names of the members that are suspect now."""
        return self.peers.suspected()

    # The methods of `GossipHost`, which the gossip protocol calls.

    def save_incarnation(self, incarnation: int) -> Deferred[None]:
        return self._node_state.save_incarnation(self._swim.me.identity, incarnation)

    def save_members(self, effect: PersistMembers) -> None:
        saved = self._node_state.save_remembered(effect.members)
        saved.addErrback(
            lambda f: log.error(
                "The list of members could not be stored for the next start: {f}", f=f.value
            )
        )

    def probe(self, effect: ProbeByStream) -> Deferred[Outcome]:
        return self.tcp_fallback.probe(effect.member)

    def exchange_state(self, effect: ExchangeState, state: State) -> Deferred[State]:
        return self.tcp_fallback.exchange(effect, state).addCallback(self._after_exchange)

    def answer_exchange(self, body: bytes) -> bytes:
        """Take over a peer's full state, and return this node's. Raises `BadDatagram`."""
        try:
            remote = decode_state(body, self._cluster)
        except BadDatagram as bad:
            self.gossip.dropped[bad.reason] += 1
            raise
        self.gossip.receive_state(remote, None)
        return encode_state(self.gossip.state())

    def member_changed(self, effect: MemberChanged) -> None:
        member = effect.member
        happened = MemberEvent(self._wall_clock(), member.name, effect.event, effect.cause)
        self.events.append(happened)
        if not self.notices.tell_change(effect, self._clock.seconds()):
            processes = self.layout.members_of(host_of(member.name))
            happened.write(self.name, is_one_of_several=len(processes) > 1)
        if effect.event == "reaped":
            if member.has_left:
                self.peers.forget(member.name)
            return
        was = self.peers.by_name.get(member.name)
        before = was.member.liveness if was is not None else None
        self.handshakes.meet(member, appeared=effect.event in APPEARED)
        self.layouts.layout_heard(member.name, member.layout)
        self.layouts.check_soon()
        self._tell_ring_watchers()
        if before is not member.liveness:
            self.tell_watchers(member.name)

    def log_notice(self, effect: OperatorNotice) -> None:
        if effect.code == "elsewhere":
            self._on_twin(effect.detail)
            return
        log_notice(effect)
        if effect.code == "refuted":
            # While others suspected this node, they may have stored hints for it.
            self.handshakes.expect_hints_from_all()
        if effect.code == "name_contended":
            self._contended = (
                f"Another live node at {effect.detail} is named {effect.name!r} too. Give each "
                "node its own node.name."
            )

    def reminded(self, effect: Reminded) -> None:
        self.own.reminded(effect)

    def gossip_stopped(self, effect: GossipStopped) -> None:
        if effect.cause == "name_taken":
            where = f" at {effect.winner.address}" if effect.winner is not None else ""
            self._trouble = f"The name {self.name!r} belongs to another node{where}."
            log.critical(
                "{why} This node serves no more requests. Stop it. It can join again under another "
                "node.name, with node.data_dir set to a new folder. Keep the old folder.",
                why=self._trouble,
            )
        elif self._stop_announced is not None and not self._stop_announced.called:
            self._stop_announced.callback(None)

    # The methods of `Dialer` and `HandshakeHost`, and other reactions to news about members.

    def dial(self, name: str, address: str) -> Peer:
        try:
            return self._remote(name, address)
        except ValueError as error:
            log.warn(
                "This node cannot reach {name}, because its address is not valid: {why}",
                name=name,
                why=error,
            )
            return self._remote(name, NOWHERE)

    async def learn_layout(self, replica: Replica, hello: NodeInfo) -> None:
        if (hello.layout, hello.birth) > self.layout.order:
            await self.layouts.fetch(replica)

    def caught_up_with(self, name: str) -> None:
        self.own.learnt(name, self.layout)

    def complain(self, name: str) -> None:
        """Tell a member that its port does not answer, unless the fault is likely to be here."""
        if not self.own.is_shut_in or len(self.peers.by_name) == 1:
            self.gossip.complain(name)

    def _after_exchange(self, remote: State) -> State:
        """Use a full exchange to look for bucket states that this node missed."""
        known = self.peers.by_name.get(remote.origin.name)
        if known is not None and known.health.is_greeted:
            self.handshakes.begin(known)
        return remote

    def tell_watchers(self, name: str) -> None:
        """Tell all watchers the liveness of a member."""
        known = self.peers.by_name.get(name)
        if known is not None:
            is_cut = known.health is PeerHealth.UNREACHABLE
            for watcher in self._watchers:
                watcher(name, "dead" if is_cut else known.member.liveness.word)  # type: ignore[arg-type]

    def update_readiness(self, peer: PeerState | None = None) -> None:
        """Bring this node closer to serving, after news about `peer`, or about any member if None.

        This may choose its actor or start a new actor epoch.
        """
        learnt = [peer] if peer is not None else self.peers.by_name.values()
        for hello in (hellos := [known.info for known in learnt if known.info is not None]):
            self._actors.note(hello.name, hello.actor)
        if self._node_state.actor:
            somewhere = self._swim.joined or self.peers.by_name or self._is_alone
            began = self._began
            ready = began or (
                somewhere
                and self.peers.all_running(lambda known: known.asked)
                and not self.peers.release_problem()
            )
            all_said = not self._is_alone and self.peers.all_running(lambda k: not k.silent)
            silent = ready and not began and not all_said
            if self.rollback and self.rollback.renew_epoch_if_reset(
                hellos, self.update_readiness, silent=bool(silent)
            ):
                return
            if ready:
                self._began = True
                if not began or not self.layout.version:
                    self.layouts.check_soon()
        elif self._swim.joined and not self._trouble and self.peers.have_all_told():
            # If the layout already has a member of this name, its old disk was lost, and the data
            # on it must be copied back. Without buckets there is no data.
            lost = self.layout.knows(self.name) and bool(self.copy_counts())
            self._actors.draw(self.peers.infos(), refill=lost)

    def _go_on_alone(self) -> None:
        self._is_alone = True
        self._actor_chosen()

    def _actor_chosen(self) -> None:
        if not self._stopped:
            self.update_readiness()

    # The methods of `LayoutHost`, which the layout service calls.

    def record(self, name: str) -> MemberRecord | None:
        return self.peers.record(name)

    def blocker(self, name: str) -> str:
        if name != self.name:
            known = self.peers.by_name.get(name)
            return "" if known is None else known.blocker
        if self.own.is_shut_in:
            return "its TCP connections to most other members fail"
        is_stuck = self.is_disk_failing or self.layouts.is_stuck or self.gossip.mute_s > FOLLOW_S
        return "its disk is full or fails" if is_stuck else ""

    def ask_again(self, name: str) -> None:
        if self.peers.health(name) is PeerHealth.READY:
            self.handshakes.begin(self.peers.by_name[name])

    def is_reached(self) -> bool:
        return self._is_reached

    def may_take_part(self) -> bool:
        # A node with a layout belongs to a cluster, even if no other member has answered since its
        # start. An operator may remove those that are gone for good.
        belongs = self._swim.joined or self.layout.version > 0
        # A node that nobody can reach founds and joins no ring, because it could keep no copies.
        is_useless = not self.layout.knows(self.name) and self.own.is_shut_out
        return self._began and not self._trouble and belongs and not is_useless

    def copy_counts(self) -> frozenset[int]:
        return self._buckets.copy_counts(self.ring.copies) if self._buckets.states else frozenset()

    def complete_layout(self, layout: Layout) -> Layout:
        # The first release does not name removed members. It waits for no leaving one that is away.
        if not self.protocol.has_first_release:
            return layout
        records = [self.record(name) for name in layout.names() if layout.leaves_by_itself(name)]
        return layout.with_removed(r.name for r in records if r and r.liveness != Liveness.ALIVE)

    def invite_processes(self) -> None:
        if is_first(self.name) and (self._swim.joined or self.layout.version):
            me, invited = self._swim.me, self.processes.invited(self.layout)
            if invited != me.invited:
                self.update_description(meta=with_invited(me.meta, invited))
            why = self.why_fewer_processes()
            if why and why != self._why_fewer:
                log.warn("{why}", why=why)
            self._why_fewer = why

    def joiners(self, layout: Layout) -> dict[RingMember, bool]:
        return self.peers.joiners(layout)

    def update_description(self, **changes: Any) -> None:
        if not self._stopped and self._stop_announced is None:
            self.gossip.update_description(**changes)

    def layout_changed(self, out: bool, has_handed_over: bool) -> None:
        self.ring, self.second_ring = self.layouts.ring, self.layouts.second_ring
        self.peers.use_layout(self.layout)
        self._tell_ring_watchers()
        if out and not self._is_out:
            self._is_out, self.has_handed_over = True, has_handed_over
            why = (
                "because it has left. The other members have all its data."
                if has_handed_over
                else "because it left or was removed. Others hold its data. But if it was down "
                "when it was removed, they lack the files that had no other copy."
            )
            self._trouble = f"{self.name} is not in the ring any more, {why}"
            if is_first(self.name):
                self._trouble += " To let it join again, set node.data_dir to a new folder."
            log.info("{why}", why=self._trouble)
            self._on_left()
