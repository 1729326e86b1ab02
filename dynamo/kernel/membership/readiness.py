"""The conditions under which a node serves requests.

- It has the layout and an actor id, and has attempted a handshake with every live member.
- With a new data directory, it has heard from all live members, to avoid reusing an actor id.
- With a new data directory, it has met a member of an existing cluster, or may found one
  (`dynamo.kernel.membership.founding`).
- It has caught up with any metadata change that it knows it missed
  (`dynamo.kernel.membership.local_health`).
- Its data directory is not outdated (`dynamo.kernel.membership.admission`).
- It was not started to join a store that collides (`dynamo.kernel.membership.merging.meetings`).
"""

import math
from random import Random
from typing import Protocol

from twisted.internet.defer import Deferred

from dynamo.kernel.events import sole_replicas_lost
from dynamo.kernel.gossip.udp import GossipProtocol
from dynamo.kernel.hosts import host_of, is_first
from dynamo.kernel.membership.actor_allocation import ActorAllocator
from dynamo.kernel.membership.admission import OUTDATED, PeerAdmission
from dynamo.kernel.membership.directory_history import (
    DirectoryHistory,
    read_history,
    update_seed_history,
)
from dynamo.kernel.membership.founding import FoundingGuard
from dynamo.kernel.membership.identity import NodeIdentity
from dynamo.kernel.membership.layout.service import LayoutService
from dynamo.kernel.membership.local_health import LocalHealth
from dynamo.kernel.membership.peer_table import PeerState
from dynamo.kernel.membership.rollback_detection import RollbackDetector
from dynamo.kernel.storage.old_formats.store_age import is_unnumbered_protocol
from dynamo.log import make_logger
from dynamo.text.phrases import format_names

SEED_WAIT_S = 10.0
"""Seconds that a single-member ring waits for its seeds at startup before serving without them."""

UNDATED_MS = 2**63 - 1
"""A time after every purge. A restored machine may start with the clock of its snapshot."""

log = make_logger()


class MeetingStatus(Protocol):
    """The contacts with other stores. `StoreMeetings` implements and documents it."""

    hold_reason: str

    @property
    def is_undecided(self) -> bool: ...


class ReadinessTracker:
    """Drives a process through startup and decides whether it may serve requests."""

    stop_reason = ""
    """Why this node has permanently stopped serving, or ""."""

    name_conflict = ""
    """The error message if another live node uses this node's name, or ""."""

    outdated_detail = ""
    """Why the recovery of an outdated data directory waits, or ""."""

    _has_started = _stopped = _is_alone = _has_checked_deletes = False
    _is_service_dated = False
    _has_recorded_seeds = False

    def __init__(
        self,
        identity: NodeIdentity,
        gossip: GossipProtocol,
        layouts: LayoutService,
        local_health: LocalHealth,
        admission: PeerAdmission,
        meetings: MeetingStatus,
        founding: FoundingGuard,
        rng: Random,
    ) -> None:
        self._identity = identity
        self._swim = gossip.swim
        self._node_state = identity.node_state
        self._layouts = layouts
        self._local_health = local_health
        self._peers = local_health.peers
        self._name = local_health.name
        self._admission = admission
        self._meetings = meetings
        self._founding = founding
        self._initial_history = read_history(identity, is_reset=False, was_evicted=False)
        self._was_unnumbered = (
            identity.node_state.has_unnumbered_purges
            and not self._initial_history.standing.prepared
        ) or any(
            is_unnumbered_protocol(identity.protocol.version_of(name))
            for name in layouts.layout.names()
        )
        self._actors = ActorAllocator(self._node_state, identity.config, identity.clock, rng)
        initial_origin = identity.origin(layouts.acked_version)
        self.rollback = RollbackDetector(initial_origin, identity, gossip, rng)

    def start(self) -> None:
        """Begin evaluating readiness. Gossip must have started."""
        self.update()
        self._layouts.start()
        if self._layouts.layout.names() == (self._name,):
            self._identity.clock.callLater(SEED_WAIT_S, self._start_without_seeds)

    def stop(self) -> None:
        self._stopped = True
        self._layouts.stop()

    @property
    def joined(self) -> bool:
        """True if this node may serve requests."""
        if self._local_health.reminded_at is not None and self._local_health.stale_reason(
            self._layouts.layout
        ):
            return False
        is_held = self.stop_reason or self._meetings.hold_reason
        is_ready = self._has_started and not is_held and self._layouts.is_current
        return is_ready and self._layouts.layout.version > 0 and not self._admission.is_outdated

    @property
    def has_started(self) -> bool:
        """True once the first handshakes and the check for a rollback have ended."""
        return self._has_started and not self.rollback.is_renewing

    @property
    def history(self) -> DirectoryHistory:
        return read_history(
            self._identity, is_reset=self.rollback.is_reset, was_evicted=self._layouts.was_evicted
        )

    @property
    def predates_numbered_purges(self) -> bool:
        """True if the directory was last current when purges may have had no generation."""
        generation = self._identity.standing.current.prepared
        return self._was_unnumbered and generation == self._initial_history.standing.prepared

    def outdated_reason(self) -> str:
        """Return what an outdated data directory means for this node, or ""."""
        if not self._admission.is_outdated:
            return ""
        detail = self.outdated_detail or "It applies the deletes that it has missed."
        return f"{OUTDATED.format(name=self._name)} {detail}"

    def not_joined_reason(self) -> str:
        """Return a human-readable reason why this node is not ready, or ""."""
        if reason := self.stop_reason or self._meetings.hold_reason:
            return reason
        if self.joined:
            return ""
        if reason := self.outdated_reason() or self._local_health.stale_reason(
            self._layouts.layout
        ):
            return reason
        if self._meetings.is_undecided:
            return "A seed belongs to another store. This node checks whether the two may merge."
        if self.name_conflict and not self._swim.joined:
            return self.name_conflict
        if not (is_first(self._name) or self._swim.joined or self._layouts.layout.version):
            return f"This process waits until {host_of(self._name)} has found its cluster."
        if reason := self._actors.fault.last_error:
            return f"{self._name} cannot store its own state, so it cannot join. {reason}"
        founding_wait = self._founding.describe_wait()
        if founding_wait or (self._has_started and not self._layouts.layout.version):
            if self._local_health.is_inbound_blocked:
                return f"TCP connections to {self._swim.me.address} fail, so {self._name} waits."
            absent_members = self._peers.absent_cluster()
            if absent_members:
                verb = "belongs" if len(absent_members) == 1 else "belong"
                return (
                    f"{format_names(absent_members)} {verb} to this cluster and must answer first. "
                    "Start each node that is down. Only if its disk is permanently lost, start an "
                    "empty one with its name."
                )
            return founding_wait or (
                "No cluster exists yet. The live node whose name comes first will bootstrap it."
            )
        return self._peers.wait_reason(
            has_actor=bool(self._node_state.actor), joined=self._swim.joined
        )

    def may_propose(self) -> bool:
        """Return True if this node may propose layouts."""
        # A node with a layout belongs to a cluster, even if no other member has answered since its
        # start. An operator may remove those that are gone for good.
        may_found = self._swim.joined and not self._founding.must_wait
        has_cluster = may_found or self._layouts.layout.version > 0
        # An unreachable node could store no replicas, so it must not bootstrap or join a ring.
        is_useless = (
            not self._layouts.layout.has_member(self._name)
            and self._local_health.is_inbound_blocked
        )
        is_useless = is_useless or self._admission.is_outdated
        return self._has_started and not self.stop_reason and has_cluster and not is_useless

    def update(self, peer: PeerState | None = None) -> None:
        """Advance startup after an update of `peer` (None: any member).

        This may allocate an actor id or start a new actor epoch.
        """
        updated_peers = [peer] if peer is not None else self._peers.by_name.values()
        for hello in (hellos := [peer.info for peer in updated_peers if peer.info is not None]):
            self._actors.record_actor(hello.name, hello.actor)
        if self._node_state.actor:
            has_cluster = self._swim.joined or self._peers.by_name or self._is_alone
            had_started = self._has_started
            is_ready = had_started or (
                has_cluster
                and self._peers.all_running(lambda peer: peer.handshake_attempted)
                and not self._meetings.is_undecided
            )
            all_responded = not self._is_alone and self._peers.all_running(
                lambda peer: not peer.is_silent
            )
            has_silent_peer = is_ready and not had_started and not all_responded
            if renewal := self.rollback.renew_epoch_if_reset(
                hellos, has_silent_peer=bool(has_silent_peer)
            ):
                renewal.addCallback(lambda _: self.update())
            if self.rollback.is_renewing:
                return
            if is_ready and self.rollback.is_reset:
                self._check_lost_deletes()
            if is_ready and not had_started and self._lacks_rollback_witness():
                self.rollback.renew_epoch_as_precaution()
            if is_ready:
                self._has_started = True
                self._record_service()
                self._record_seeds()
                self._record_protocol()
                if not had_started or not self._layouts.layout.version:
                    self._layouts.check_soon()
        elif self._swim.joined and not self.stop_reason and self._can_allocate_actor():
            # If the layout already has a member of this name, its old disk was lost, and the data
            # on it must be copied back. Without buckets there is no data.
            has_lost_disk = (
                self._layouts.layout.has_member(self._name) and not self._identity.buckets.is_empty
            )
            if not self._actors.is_allocating:
                # Only a primary process votes, and so can tell a new cluster from its old one.
                self._layouts.started_without_ring = not self._layouts.layout.version and (
                    is_first(self._name) or not self._peers.hello_responses()
                )
                allocation = Deferred.fromCoroutine(
                    self._actors.allocate(self._peers.hello_responses(), refill=has_lost_disk)
                )
                if has_lost_disk and self._layouts.layout.in_ring(self._name):
                    allocation.addCallback(lambda _: self._report_lost_files())
                allocation.addCallback(lambda _: self._update_unless_stopped())

    def _report_lost_files(self) -> None:
        """Warn of the files that only this member's previous disk had. No check can find them."""
        names = self._identity.buckets.list_unreplicated(len(self._layouts.layout.hosts))
        if names and self._node_state.actor:
            self._identity.journal.publish(sole_replicas_lost(self._name, names, is_removed=False))

    def _can_allocate_actor(self) -> bool:
        if not self._peers.can_allocate_actor():
            return False
        # Only a member's handshake brings both the layout and the buckets, which tell a lost disk.
        return not self._founding.must_wait or any(
            hello.layout and hello.actor for hello in self._peers.hello_responses()
        )

    def _record_service(self) -> None:
        """Record that this process serves. It gets a date once no member can reveal a restore."""
        if self._admission.is_outdated or self._is_service_dated:
            return
        store = self._identity.standing
        self._is_service_dated = self._has_met_all_members()
        if self._is_service_dated or store.served_at_ms < math.inf:
            now_ms = round(self._identity.wall_clock() * 1000)
            saving = store.record_service(now_ms if self._is_service_dated else UNDATED_MS)
            saving.addErrback(lambda f: log.debug("The start was not stored: {f}", f=f.value))

    def _record_seeds(self) -> None:
        """Record that the seeds are those of this cluster, if it has other hosts."""
        if not (self._has_recorded_seeds or self._meetings.hold_reason):
            self._has_recorded_seeds = True
            other_hosts = set(self._layouts.layout.hosts) - {host_of(self._name)}
            is_proven = self.history.seeds.is_proven or bool(other_hosts)
            update_seed_history(self._identity, is_proven=is_proven)

    def _record_protocol(self) -> None:
        """Raise the cluster's minimum to that of this release, once no member needs a lower one."""
        protocol = self._identity.protocol
        oldest = protocol.release[0]
        is_due = protocol.cluster_minimum < oldest and protocol.all_support(oldest)
        if is_due and self._has_met_all_members():
            Deferred.fromCoroutine(protocol.try_raise_min_version(oldest))

    def _has_met_all_members(self) -> bool:
        """Return False while a member, an evicted one or the volume of an empty one may turn up."""
        layout = self._layouts.layout
        hellos = self._peers.hello_responses()
        intact_names = {self._name, *(h.name for h in hellos if h.actor and h.refill is None)}
        return intact_names >= {*layout.names(), *layout.list_fully_evicted()}

    def _lacks_rollback_witness(self) -> bool:
        """Return True if a member is missing, and no other saw this node's previous process."""
        peers = [peer for peer in self._peers.by_name.values() if peer.info is not None]
        if any(set(peer.testimony.boots) - {self._identity.boot} for peer in peers):
            return False
        is_restart = bool(self._node_state.previous_boot)
        return is_restart and not self._has_met_all_members()

    def _check_lost_deletes(self) -> None:
        """Mark a rolled-back directory as outdated if it lacks deletes that no generation reveals.

        A rebuilt store has lost commits too, but has no older records.
        """
        identity = self._identity
        if self._has_checked_deletes or self._initial_history.is_recovering:
            return
        # Until gossip has joined, the only member that knows of those deletes may be unknown.
        self._has_checked_deletes = self._swim.joined and self._peers.all_running(
            lambda peer: peer.handshake_attempted
        )
        if not self._layouts.layout.version:
            return
        has_lost_tombstones = 1 in identity.buckets.copy_counts(
            identity.config.replication.n
        ) and self.rollback.has_lost_sole_tombstones(self._peers.hello_responses())
        if has_lost_tombstones or self.predates_numbered_purges:
            self._has_checked_deletes |= has_lost_tombstones
            self._admission.mark_outdated(has_lost_tombstones=has_lost_tombstones)

    def _start_without_seeds(self) -> None:
        self._is_alone = True
        self._update_unless_stopped()

    def _update_unless_stopped(self) -> None:
        if not self._stopped:
            self.update()
