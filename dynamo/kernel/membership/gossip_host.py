"""Starts and stops gossip, and applies what it reports to this node's view of the cluster."""

from collections import deque
from typing import Protocol

from msgspec.structs import replace
from twisted.internet.defer import Deferred

from dynamo.common.bounds import BoundedMap
from dynamo.kernel.gossip.seeds import SeedResolver
from dynamo.kernel.gossip.swim.effects import (
    ClusterMet,
    GossipStopped,
    MemberChanged,
    OperatorNotice,
    PersistMembers,
    ProbeByStream,
    ReminderReceived,
    StartPushPull,
)
from dynamo.kernel.gossip.swim.machine import SwimMachine
from dynamo.kernel.gossip.swim.member import Liveness
from dynamo.kernel.gossip.swim.messages import State
from dynamo.kernel.gossip.swim.probing import ProbeOutcome
from dynamo.kernel.hosts import host_of
from dynamo.kernel.membership.duplicate_node import check_for_clone
from dynamo.kernel.membership.handshake import Handshakes
from dynamo.kernel.membership.layout.service import LayoutService
from dynamo.kernel.membership.local_health import LocalHealth
from dynamo.kernel.membership.member_notices import HostEventReporter, MemberEvent, log_notice
from dynamo.kernel.membership.merging.meetings import MeetingView, StoreMeetings
from dynamo.kernel.membership.peer_table import Dialer
from dynamo.kernel.membership.relocation import RelocationGuard
from dynamo.kernel.membership.tcp_fallback import TcpFallback
from dynamo.kernel.storage.directory.identity import describe_replacement
from dynamo.log import make_logger

EVENTS_MAX = 100
"""Number of recent membership events retained."""
APPEARED = frozenset(("joined", "returned", "replaced"))
"""Gossip events after which a member needs a new handshake."""
FOREIGN_NODES_MAX = 16

log = make_logger()


class GossipView(MeetingView, Dialer, Protocol):
    """The parts of `Membership` that gossip drives."""

    handshakes: Handshakes
    layouts: LayoutService
    local_health: LocalHealth
    meetings: StoreMeetings
    relocation: RelocationGuard
    tcp_fallback: TcpFallback

    def notify_watchers(self, name: str) -> None: ...

    def notify_ring_watchers(self) -> None: ...


class NodeGossipHost:
    """The `GossipHost`, `SeedListener` and `RelocationHost` of a running node."""

    _stopped = False

    _stop_announced: Deferred[None] | None = None
    """Fires when this process has announced its stop. None until it begins to."""

    def __init__(self, view: GossipView, swim: SwimMachine) -> None:
        self._view = view
        self._swim = swim
        self._identity = identity = view.identity
        self._clock = identity.clock
        config = identity.config
        other_seeds = [seed for seed in config.cluster.seeds if str(seed) != swim.me.address]
        self.seeds = SeedResolver(other_seeds, identity.clock, self, config.listen.cluster)
        self.events: deque[MemberEvent] = deque(maxlen=EVENTS_MAX)
        self.notices = HostEventReporter(identity.journal.publish, view.name)
        self.foreign_nodes: BoundedMap[str, tuple[str, float]] = BoundedMap(FOREIGN_NODES_MAX)
        """The name and last contact of nodes of other clusters with this name, by address."""

    def begin_gossip(self) -> None:
        view = self._view
        for member in self._swim.remembered.possibly_restarted:
            view.handshakes.update_member(member, appeared=False)
            view.peers.assume_up_temporarily(member.name)
        for member in self._swim.remembered.presumed_up:
            view.handshakes.update_member(member.with_liveness(Liveness.ALIVE), appeared=True)
        view.gossip.join(self.seeds.addresses, is_complete=not self.seeds.unresolved)
        view.meetings.start()
        view.readiness.start()

    @property
    def is_stopping(self) -> bool:
        return self._stopped or self._stop_announced is not None

    def announce_stop(self) -> Deferred[None]:
        """Announce by gossip that this process stops. The result fires when that is done."""
        if self._stop_announced is None:
            self._stop_announced = Deferred()
            self._view.relocation.stop()
            self._view.gossip.announce_stop()
            if self._swim.wake_at == float("inf") and not self._stop_announced.called:
                self._stop_announced.callback(None)
        return self._stop_announced

    def stop(self) -> None:
        self._stopped = True
        self.seeds.stop()

    # The methods of `SeedListener`.

    @property
    def needs_seeds(self) -> bool:
        return not (self._swim.joined and self._view.layout.version)

    def seeds_resolved(self) -> None:
        self._view.gossip.update_seeds(self.seeds.addresses, is_complete=not self.seeds.unresolved)
        self._resume_startup()

    def _resume_startup(self) -> None:
        """Continue the startup, which may have waited for a seed that is a known node."""
        view = self._view
        if self._swim.joined and not (
            self._stopped or (view.peers.by_name and view.layout.version)
        ):
            view.readiness.update()

    # The methods of `GossipHost`, which the gossip protocol calls.

    def save_incarnation(self, incarnation: int) -> Deferred[None]:
        return self._identity.node_state.save_incarnation(self._swim.me.identity, incarnation)

    def save_members(self, effect: PersistMembers) -> None:
        saving = self._identity.node_state.save_members(effect.members, effect.addresses)
        log_format = "The list of members could not be stored for the next start: {f}"
        saving.addErrback(lambda f: log.error(log_format, f=f.value))

    def silence_grace_s(self) -> float:
        return self._view.silence_grace_s()

    def probe(self, effect: ProbeByStream) -> Deferred[ProbeOutcome]:
        return Deferred.fromCoroutine(self._view.tcp_fallback.probe(effect.member))

    def exchange_state(self, effect: StartPushPull, state: State) -> Deferred[State]:
        exchange = Deferred.fromCoroutine(self._view.tcp_fallback.exchange(effect, state))
        return exchange.addCallback(self._after_exchange)

    def _after_exchange(self, remote: State) -> State:
        """Follow a gossip push-pull with a handshake, as anti-entropy for bucket metadata."""
        view = self._view
        peer = view.peers.by_name.get(remote.origin.name)
        if peer is not None and peer.health.has_handshake:
            view.handshakes.ensure_handshake(peer)
        elif remote.origin.name == view.name:
            self._clock.callLater(0, self._resume_startup)  # Gossip handles the state first.
        return remote

    def member_changed(self, effect: MemberChanged) -> None:
        view = self._view
        member = effect.member
        event = MemberEvent(self._identity.wall_clock(), member.name, effect.event, effect.cause)
        self.events.append(event)
        if not self.notices.report_change(effect, self._clock.seconds()):
            processes = view.layout.members_of(host_of(member.name))
            event.write_to_log(view.name, is_one_of_several=len(processes) > 1)
        if effect.event == "reaped":
            if member.has_left:
                view.peers.forget(member.name)
            return
        if member.is_running:
            self.foreign_nodes.pop(member.address, None)
        peer = view.peers.by_name.get(member.name)
        old_liveness = peer.member.liveness if peer is not None else None
        has_gone_down = peer is not None and peer.is_running and not member.is_running
        view.handshakes.update_member(member, appeared=effect.event in APPEARED)
        if has_gone_down and not self._identity.node_state.actor and view.peers.hello_responses():
            view.readiness.update()  # An empty node may have waited only for this member.
        if member.name == host_of(view.name):
            view.meetings.follow_primary(member)
        view.layouts.fetch_if_newer(member.name, member.layout)
        view.layouts.check_soon()
        view.notify_ring_watchers()
        if old_liveness is not member.liveness:
            view.notify_watchers(member.name)

    def cluster_met(self, effect: ClusterMet) -> None:
        self.foreign_nodes.pop(effect.node.address, None)
        self._view.meetings.handle_contact(effect)

    def log_notice(self, effect: OperatorNotice) -> None:
        if effect.code == "elsewhere":
            clone_check = Deferred.fromCoroutine(self._yield_if_duplicate(effect.detail))
            log_format = "The search for another process under this node's name failed"
            clone_check.addErrback(lambda f: log.failure(log_format, failure=f))
            return
        if effect.code == "other_lineage":
            if effect.detail in self._view.meetings.by_address:
                return
            is_known = effect.detail in self.foreign_nodes
            self.foreign_nodes[effect.detail] = (effect.name, self._clock.seconds())
            if is_known:
                return
        log_notice(effect)
        if effect.code == "refuted":
            # While others suspected this node, they may have stored hints for it.
            self._view.handshakes.expect_hints_from_all()
        if effect.code == "name_contended":
            self._view.readiness.name_conflict = (
                f"Another live node at {effect.detail} is named {effect.name!r} too. Give each "
                "node its own node.name."
            )

    async def _yield_if_duplicate(self, address: str) -> None:
        """Stop serving if an older clone of this node is running at `address`."""
        if await check_for_clone(self._identity, self._view.dial("", address), address):
            winner = replace(self._identity.member(), address=address)
            self.gossip_stopped(GossipStopped("name_taken", winner))
            self._view.gossip.stop()

    def handle_reminder(self, effect: ReminderReceived) -> None:
        self._view.local_health.handle_reminder(effect)

    def gossip_stopped(self, effect: GossipStopped) -> None:
        view = self._view
        view.admission.is_displaced = effect.cause != "left"
        if effect.cause == "replaced":
            assert effect.winner is not None, "a directory is replaced by another"
            self._fence_directory(effect.winner.address)
        elif effect.cause == "name_taken":
            location = f" at {effect.winner.address}" if effect.winner is not None else ""
            view.readiness.stop_reason = (
                f"The name {view.name!r} belongs to another node{location}. This node serves no "
                "more requests. Stop it. It can join again under another node.name, with "
                "node.data_dir set to a new directory. Keep the old directory."
            )
            log.critical("{why}", why=view.readiness.stop_reason)
        elif self._stop_announced is not None and not self._stop_announced.called:
            self._stop_announced.callback(None)

    def _fence_directory(self, successor: str) -> None:
        """Stop serving for good, because the node at the address `successor` has the name."""
        readiness = self._view.readiness
        readiness.stop_reason = describe_replacement(self._identity.config, successor)
        log.critical("{why} This node serves no more requests.", why=readiness.stop_reason)
        self._view.handshakes.stop()
        saving = self._identity.standing.save_successor(successor)
        log_format = "This node could not store that it was replaced: {f}"
        saving.addErrback(lambda f: log.error(log_format, f=f.value))
