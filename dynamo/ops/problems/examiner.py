"""Collects the state of a node's disk, peers and tasks as input for the problem rules."""

from collections import Counter
from collections.abc import Container, Iterable
from typing import Protocol

import attrs

from dynamo import __version__
from dynamo.api.redundancy import Partitions
from dynamo.config import Config
from dynamo.http.certificates import ReloadingCertificate, SelfIssuedCertificate
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.kernel.coordinator.quorum_options import Defaults
from dynamo.kernel.gossip.swim.member import Liveness
from dynamo.kernel.hosts import host_of, hosts_of, member_name, members_by_host, process_index_of
from dynamo.kernel.membership.local_health import REACHABLE_S
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.membership.peer_table import PeerState
from dynamo.kernel.redundancy.reachability import assess_reachability
from dynamo.kernel.redundancy.rules.availability import ClusterAvailability
from dynamo.kernel.ring.layout.host_disks import HostDisk
from dynamo.kernel.storage.disk.disk import RESERVE_BYTES
from dynamo.log import last_write_error
from dynamo.ops.capacity.fit import describe_shortage
from dynamo.ops.capacity.plans import preview_removal
from dynamo.ops.capacity.rules import DAY_S, seconds_until_full
from dynamo.ops.capacity.store import UsageHistoryStore, usable_bytes, usable_metadata_bytes
from dynamo.ops.change_progress import change_progress
from dynamo.ops.cluster.roster import (
    list_expired_hosts,
    list_locking_hosts,
    list_rejecting_hosts,
    list_rejecting_seeds,
    list_unproven_hosts,
)
from dynamo.ops.problems.collision_problems import list_collision_problems
from dynamo.ops.problems.rules.cluster_rules import serving_problems
from dynamo.ops.problems.rules.disk_rules import is_low_on_space
from dynamo.ops.problems.rules.snapshot import (
    CertificateUse,
    DiskState,
    HealthSnapshot,
    MetadataDiskState,
    PeerSnapshot,
    SpaceUsage,
)
from dynamo.ops.speed.watch import SlownessMonitor

CHECK_INTERVAL_S = 5.0
"""The self-check interval."""

BLOCKED_S = 60.0
"""How long a ring change or tombstone collection must be blocked before it is reported."""

UNREACHED_S = 2.5
"""How long a member must report this node's port as unreachable before that is a problem."""

UDP_BLOCKED_S = 10.0
"""How long a member must be reachable over TCP only before that is a problem."""

NEVER_REACHED_S = 10.0
"""How long an address that may be forwarded must go unused before that is a problem."""


class SpaceMeter(Protocol):
    """Finds what takes up a disk. `dynamo.features.space_usage` implements it."""

    def measure(self) -> SpaceUsage:
        """Return the usage without reading any record. Later calls may be more detailed."""

    def stop(self) -> None: ...


class HealthSnapshotter:
    """Takes snapshots of a node's state, and tracks how long each condition has lasted.

    `certificate` is the client-facing TLS certificate. `requires_keys` is True if clients need an
    access key.
    """

    def __init__(
        self,
        kernel: Kernel,
        config: Config,
        usage_store: UsageHistoryStore,
        space_meter: SpaceMeter,
        certificate: ReloadingCertificate | SelfIssuedCertificate | None,
        *,
        requires_keys: bool,
    ) -> None:
        self._kernel = kernel
        self._config = config
        self._usage_store = usage_store
        self.space_meter = space_meter
        self._requires_keys = requires_keys
        self.speed = SlownessMonitor(kernel)
        self.certificates: dict[CertificateUse, ReloadingCertificate | SelfIssuedCertificate] = {}
        """The certificates that can expire. Derived member certificates never do."""
        if certificate is not None:
            self.certificates["clients"] = certificate
        if isinstance(kernel.cluster.tls, ReloadingCertificate):
            self.certificates["other nodes"] = kernel.cluster.tls
        self._clock = kernel.env.reactor
        self._wall_clock = kernel.env.wall_clock
        self._disk = kernel.storage.disk
        self._records = kernel.storage.records
        self._view = kernel.cluster.view
        self._background = kernel.background
        self._defaults = kernel.coordinator.buckets.defaults
        self._down_since: dict[str, float] = {}
        """The time at which each down member went down."""
        self._condition_since: dict[str, float] = {}
        """The start time of each ongoing condition, such as a blocked ring change."""
        self._change_work_done = 0
        self._had_address = False
        """True once this process has found its advertised address on this machine."""

    def snapshot(self, availability: ClusterAvailability) -> HealthSnapshot:
        """Return the present state of this node and its peers, from which problems are derived."""
        config = self._config
        tombstone_collector = self._background.tombstone_collector
        exposed_address = "" if config.listen.cluster.is_loopback else str(config.listen.cluster)
        scrub = self._background.scrub.schedule
        tombstones_wait = self._debounce("tombstones", tombstone_collector.wait_reason)
        copy_counts = self._view.copy_counts()
        next_members = () if self._view.layout.stage == "steady" else self._view.layout.next_members
        membership = membership_snapshot(self._view, self._defaults)
        return attrs.evolve(
            self._add_disk_state(self._add_credentials(membership)),
            availability=availability,
            partitions=self._count_partitions(availability),
            process=config.node.process + 1 if config.node.processes > 1 else 0,
            unused_processes=self._view.layout_host.process_shortfall_reason(),
            disks=self._listed_disks(),
            process_capacities=self._process_capacities(),
            api=str(self._config.advertise.api),
            peers=tuple(self._snapshot_peers()),
            speed=self.speed.report,
            paused=self._background.runner.paused,
            change_waits=self._check_ring_change(),
            change_needs=tuple(self._view.layouts.missing_members()),
            next_hosts=tuple(members_by_host(member.name for member in next_members)),
            is_recovering=not self._view.identity.node_state.has_all_data,
            address=str(config.advertise.cluster),
            has_lost_address=self._check_address_lost(),
            unreached_by=tuple(self._view.local_health.members_unable_to_reach_us(UNREACHED_S)),
            copies_least=min(copy_counts, default=0),
            copies_most=max(copy_counts, default=0),
            tombstones=tombstone_collector.pending() if tombstones_wait else 0,
            tombstones_wait=tombstones_wait,
            late_scrub_age_s=scrub.age() if scrub.is_late() else 0.0,
            log_fault=last_write_error(),
            flooded_at=str(config.listen.cluster) if self._view.gossip.is_flooded else "",
            releases=self._detect_mixed_releases(),
            crowded=self._high_sibling_counts(),
            open_at="" if config.cluster.secrets else exposed_address,
        )

    def _add_disk_state(self, snapshot: HealthSnapshot) -> HealthSnapshot:
        """Add the disk's state, and what the advice on a lack of space depends on."""
        disk = self.disk_state()
        layout = self._view.layout
        return attrs.evolve(
            snapshot,
            disk=disk,
            space_usage=self.space_meter.measure() if is_low_on_space(disk) else SpaceUsage(),
            hint_targets=tuple(hosts_of(self._records.hints.counts)),
            zone=self._config.node.zone,
            zone_count=len({member.zone for member in self._view.ring.members}),
            requires_keys=self._requires_keys,
            is_transfer_paused=self._background.headroom.is_paused,
            leaving=tuple(filter(layout.is_decommissioning, layout.hosts)),
            removal_shortage=self._check_removal(),
        )

    def _check_removal(self) -> str:
        view = self._view
        peers = filter(None, map(view.peers.by_name.get, view.ring.hosts))
        if down_hosts := [peer.member.name for peer in peers if not peer.is_running]:
            return describe_shortage(preview_removal(view.ring, view.members(), down_hosts))
        return ""

    def _add_credentials(self, snapshot: HealthSnapshot) -> HealthSnapshot:
        """Add the state of the certificates, and the nodes whose credentials do not match."""
        now = self._wall_clock()
        return attrs.evolve(
            snapshot,
            has_tls="clients" in self.certificates,
            has_own_ca=self._config.cluster.tls.cert is not None,
            certificates_end_s={use: cert.expires - now for use, cert in self.certificates.items()},
            reload_errors={use: cert.reload_error for use, cert in self.certificates.items()},
            rejecting=tuple(list_rejecting_hosts(self._view)),
            locked_out_by=tuple(list_locking_hosts(self._view)),
            rejecting_seeds=tuple(list_rejecting_seeds(self._view)),
            unproven=tuple(list_unproven_hosts(self._view)),
            expired=tuple(list_expired_hosts(self._view)),
        )

    def _check_address_lost(self) -> bool:
        """Return True if the advertised address is not this machine's, and is not forwarded."""
        view = self._view
        is_missing = self._kernel.env.is_foreign_address(self._config.advertise.cluster.host)
        self._had_address |= not is_missing
        has_peers = any(host_of(name) != host_of(view.name) for name in view.peers.by_name)
        is_unused = is_missing and has_peers and not view.layout_host.was_reached_over_tcp()
        is_never_reached = self._debounce("address", "unused" if is_unused else "", NEVER_REACHED_S)
        return bool(is_never_reached) or (is_missing and has_peers and self._had_address)

    def _count_partitions(self, availability: ClusterAvailability) -> Partitions:
        ring = self._view.ring
        down = assess_reachability(self._view, self._defaults).down if ring.members else ()
        degraded = len(ring.partitions_of(frozenset(down)) - availability.unreadable)
        unreadable = len(availability.unreadable)
        return Partitions(ring.partitions - degraded - unreadable, degraded, unreadable)

    def disk_state(self) -> DiskState:
        health = self._disk.health
        corruption_repair = self._background.corruption_repair
        space = health.space
        growth = self._usage_store.growth_rate
        node = self._config.node
        free_bytes = usable_bytes(space) if space else 0
        listed_indexes = {disk.index for disk in self._kernel.env.disks.entries}
        is_listed = bool(listed_indexes)
        metadata = self._metadata_state()
        is_full = health.is_full and not (
            metadata and metadata.is_full and free_bytes >= CHUNK_BYTES
        )
        return DiskState(
            path=str(node.data_dir),
            is_listed=is_listed,
            stores_files=not is_listed or process_index_of(self._view.name) in listed_indexes,
            faults=health.recent_errors,
            is_read_only=health.is_read_only,
            error_numbers=health.error_numbers,
            silent_s=self.speed.disk_check.silence_s(),
            full=is_full,
            metadata=metadata,
            reserve=RESERVE_BYTES,
            full_in_s=seconds_until_full(free_bytes, growth.bytes_per_day) if growth else None,
            growth_history_s=growth.period_s if growth else 0.0,
            size=max(space.size - RESERVE_BYTES, 0) if space else 0,
            free=free_bytes,
            inodes=space.inodes if space else 0,
            inodes_free=space.inodes_free if space else 0,
            lacks_inodes=space is not None and free_bytes < space.free - RESERVE_BYTES,
            is_over_quota=is_full and health.was_full and free_bytes > RESERVE_BYTES,
            is_reserve_low=space is not None and space.free < RESERVE_BYTES // 2,
            stored=self._records.totals()[1] * (1 if is_listed else node.processes) if space else 0,
            restored=health.recent_restores,
            damaged=corruption_repair.progress()[1],
            set_aside=health.quarantined,
            limit=health.limit_reason,
        )

    def _metadata_state(self) -> MetadataDiskState | None:
        health = self._disk.health
        if health.space is None or not health.space.metadata_size:
            return None
        free_bytes = usable_metadata_bytes(health.space)
        return MetadataDiskState(
            path=health.metadata_dir,
            size=max(health.space.metadata_size - RESERVE_BYTES, 0),
            free=free_bytes,
            stored=self._disk.engine.bytes_used() * self._config.node.processes,
            is_full=health.is_metadata_full,
        )

    def has_full_peer(self) -> bool:
        """Return True if another member's disk had no room for a chunk at its last handshake."""
        spaces = filter(None, (info.disk for info in self._view.peers.hello_responses()))
        return any(
            min(usable_bytes(space), usable_metadata_bytes(space)) < CHUNK_BYTES for space in spaces
        )

    def _listed_disks(self) -> dict[str, HostDisk]:
        peers = self._view.peers.by_name.items()
        hosts = {name: peer.info.disks for name, peer in peers if peer.is_running and peer.info}
        hosts[host_of(self._view.name)] = self._kernel.env.disks.entries
        return {member_name(host, d.index): d for host, disks in hosts.items() for d in disks}

    def _process_capacities(self) -> tuple[int, ...]:
        view = self._view
        spaces = [self._disk.health.space]
        names = () if self._kernel.env.disks.entries else view.layout.members_of(view.name)
        peers = filter(None, map(view.peers.by_name.get, names))
        spaces += [peer.info.disk for peer in peers if peer.info is not None]
        sharers = Counter(space.id for space in spaces if space is not None)
        return tuple(space.size // sharers[space.id] for space in spaces if space is not None)

    def _snapshot_peers(self) -> Iterable[PeerSnapshot]:
        now = self._clock.seconds()
        wall_time = self._wall_clock()
        layout = self._view.layout
        hints_by_holder = {hello.name: hello.hints for hello in self._view.peers.hello_responses()}
        hints_by_holder[self._view.name] = self._records.hints.counts
        udp_blocked = self._view.members_without_udp()
        resolver = self._view.gossip.resolver
        deaths = self._view.gossip_host.notices.died_at
        rejecting_hosts = list_rejecting_hosts(self._view)
        for name, peer in sorted(self._view.peers.by_name.items()):
            may_be_down = layout.has_member(name) and host_of(name) not in rejecting_hosts
            if peer.is_running or not may_be_down:
                self._down_since.pop(name, None)
                downtime_s = 0.0
            else:
                # It must be above 0 from the start, because 0 means that the member is up.
                downtime_s = max(now - self._down_since.setdefault(name, now), 0.001)
            hint_holders = (
                [holder for holder, hints in hints_by_holder.items() if hints.get(name)]
                if downtime_s
                else []
            )
            refill = peer.info.refill if peer.info is not None and peer.is_running else None
            is_missing = (peer.is_running or may_be_down) and not self._view.is_healthy(name)
            yield PeerSnapshot(
                name=name,
                liveness=str(peer.member.liveness.label),
                downtime_s=downtime_s,
                hint_count=sum(hints_by_holder[holder][name] for holder in hint_holders),
                hint_holders=tuple(sorted(hint_holders)),
                mismatch=self._describe_mismatch(peer) if peer.is_running else "",
                clock_ahead_s=peer.clock_offset(wall_time, now) if peer.is_running else 0.0,
                refilling=refill.partitions_left if refill is not None else 0,
                zone=peer.member.zone,
                died_s=now - deaths[name] if name in deaths and may_be_down else None,
                undelivered=self._count_overdue_hints(name, peer, now),
                udp_blocked=self._check_udp_blocked(peer, udp_blocked),
                address=peer.member.address,
                tcp_blocked=self._is_tcp_blocked(peer),
                is_unresolved=is_missing and resolver.check_unresolved(peer.member.address),
                has_answered=peer.info is not None,
                is_of_other_family=resolver.is_of_other_family(peer.member.address),
                is_removed=name in layout.removed,
                speed=self.speed.peer_speed_report(peer),
                round_trip_s=self.speed.round_trip_s(peer),
                accepts_connections=self.speed.accepts_connections(peer),
            )

    def _is_tcp_blocked(self, peer: PeerState) -> bool:
        """Return True if a member's TCP port is unresponsive although its gossip arrives."""
        if not peer.is_running or peer.failing_since is None:
            return False
        last_contact = self._view.gossip.last_contact.get(peer.member.name, 0.0)
        if peer.member.liveness is Liveness.ALIVE:
            return last_contact > peer.failing_since
        # A member with a wrong address stays suspected, but keeps sending.
        is_sending = self._clock.seconds() - last_contact < REACHABLE_S
        return is_sending and last_contact > peer.failing_since + UNREACHED_S

    def _check_udp_blocked(self, peer: PeerState, udp_blocked: Container[str]) -> bool:
        """Return True if a member stays reachable over TCP only, without a UDP flood."""
        name = peer.member.name
        is_flooded = self._view.gossip.is_flooded or (peer.info is not None and peer.info.flooded)
        reason = name if name in udp_blocked and not is_flooded else ""
        return self._debounce(f"UDP to {name}", reason, UDP_BLOCKED_S) != ""

    def _count_overdue_hints(self, name: str, peer: PeerState, now: float) -> int:
        """Return the number of overdue hints for a member that is up."""
        handoff = self._background.hinted_handoff
        condition = f"hints for {name}"
        count = self._records.hints.counts.get(name, 0)
        if not count or not peer.is_running or handoff.gate.wait_reason():
            self._condition_since.pop(condition, None)
            return 0
        since = max(
            self._condition_since.setdefault(condition, now), handoff.delivered_at.get(name, 0.0)
        )
        return count if now - since >= BLOCKED_S else handoff.undeliverable_counts().get(name, 0)

    def _detect_mixed_releases(self) -> dict[str, tuple[str, ...]]:
        """Return the nodes by release, if the cluster has run mixed releases for over a day."""
        names_by_release: dict[str, list[str]] = {__version__: [self._view.name]}
        for peer in self._view.peers.by_name.values():
            if peer.is_running and peer.info is not None:
                names_by_release.setdefault(peer.info.version, []).append(peer.member.name)
        mixed = self._debounce("releases", "mixed" if len(names_by_release) > 1 else "", DAY_S)
        return (
            {release: tuple(names) for release, names in names_by_release.items()} if mixed else {}
        )

    def _high_sibling_counts(self) -> dict[str, int]:
        """Return the sibling count of each file that has many siblings."""
        buckets = self._kernel.storage.buckets.live
        return {
            f"{buckets[bucket_id].name}/{key.decode()}": count
            for (bucket_id, key), count in self._records.sibling_counts.items()
            if bucket_id in buckets
        }

    def _describe_mismatch(self, peer: PeerState) -> str:
        copies = peer.info.copies if peer.info else 0
        local_copies = self._config.replication.n
        if peer.problem or copies in (0, local_copies):
            return peer.problem
        return (
            f"has replication.n {copies} and this node has {local_copies}, so they disagree on "
            "where replicas are stored"
        )

    def _check_ring_change(self) -> tuple[str, ...]:
        if self._view.layout.stage == "steady":
            self._condition_since.pop("change", None)
            return ()
        layouts = self._view.layouts
        is_blocked = bool(layouts.missing_members())
        wait_reasons = layouts.waits_for()
        is_down = not all(map(self._view.is_healthy, layouts.missing_members()))
        progress = change_progress(self._kernel)
        if progress.work_done != self._change_work_done and not is_blocked:
            self._condition_since.pop("change", None)
        self._change_work_done = progress.work_done
        reason = " ".join(
            dict.fromkeys(wait_reasons if is_down else (*wait_reasons, *progress.waits_for))
        )
        threshold_s = CHECK_INTERVAL_S if is_blocked else BLOCKED_S
        return (reason,) if self._debounce("change", reason, threshold_s) else ()

    def _debounce(self, condition: str, reason: str, threshold_s: float = BLOCKED_S) -> str:
        """Return `reason` once its condition has persisted for `threshold_s`, otherwise ""."""
        if not reason:
            self._condition_since.pop(condition, None)
            return ""
        now = self._clock.seconds()
        return (
            reason if now - self._condition_since.setdefault(condition, now) >= threshold_s else ""
        )


def membership_snapshot(view: Membership, defaults: Defaults) -> HealthSnapshot:
    """Return a membership-only snapshot for the readiness check, using the default quorum."""
    host_name = host_of(view.name)
    incompatible = tuple(hosts_of(peer.member.name for peer in view.peers.refused()))
    if not view.joined:
        reason = view.not_joined_reason()
        snapshot = HealthSnapshot(
            name=host_name, joined=False, not_joined_reason=reason, incompatible=incompatible
        )
        if view.admission.is_displaced:
            return attrs.evolve(snapshot, directory_fault="replaced")
        if view.admission.is_outdated:
            return attrs.evolve(snapshot, directory_fault="outdated")
        if collisions := tuple(p for p in list_collision_problems(view) if p.stops):
            return attrs.evolve(snapshot, collisions=collisions)
        if refusal := view.tcp_fallback.refusal:
            return attrs.evolve(snapshot, not_joined_reason=f"{reason} {refusal}", mismatch=True)
        return attrs.evolve(snapshot, mismatch=any(p.problem for p in view.peers.by_name.values()))
    hosts = members_by_host(member.name for member in view.ring.members)
    reach = assess_reachability(view, defaults)
    down_hosts = tuple(host for host, names in hosts.items() if reach.down.issuperset(names))
    peers = view.peers.by_name
    outdated_members = (name for name in reach.down if name in peers and peers[name].is_outdated)
    return HealthSnapshot(
        name=host_name,
        role=view.layout.role(host_name),
        rebuilt=frozenset(view.layout.list_fully_evicted()),
        copies=reach.replicas,
        needed=reach.hosts_needed,
        members=len(hosts),
        alive=reach.hosts_up,
        silent=down_hosts,
        outdated=tuple(members_by_host(sorted(outdated_members))),
        incompatible=incompatible,
        silent_processes=tuple(
            sorted(name for name in reach.down if host_of(name) not in down_hosts)
        ),
    )


def not_ready_reason(view: Membership, defaults: Defaults) -> str:
    """Return a sentence that says why this node cannot reach its default quorum, or ""."""
    problems = serving_problems(membership_snapshot(view, defaults))
    return next((problem.says for problem in problems if problem.stops), "")
