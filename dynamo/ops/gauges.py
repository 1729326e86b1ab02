"""The gauges of the kernel, which are read when Prometheus asks for `GET /metrics`."""

from collections import Counter
from collections.abc import Iterable

from dynamo.kernel.assembly.background import BackgroundTasks
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.coordinator.replication import ReplicationContext
from dynamo.kernel.hosts import is_first, members_by_host
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.metrics import Gauge
from dynamo.kernel.storage.records import tombstone_index

LIVENESS_STATES = ("alive", "suspect", "dead", "left")
"""All liveness states. Each is exported even when its count is 0."""


def kernel_gauges(kernel: Kernel) -> Iterable[Gauge]:
    """Yield the gauges of the store, the members, gossip, the background tasks and the ports."""
    records = kernel.storage.records
    engine = kernel.storage.engine
    chunks = kernel.storage.chunks
    view = kernel.cluster.view
    tombstone_responder = kernel.replica.tombstone_responder
    tasks = kernel.background
    runner = tasks.runner
    scrub = tasks.scrub
    repair = tasks.anti_entropy.counters
    objects, size = records.totals()
    gossip = view.gossip
    yield Gauge("objects", {(): objects})
    yield Gauge("bytes_stored", {(): size})
    yield Gauge("store_bytes", {(): engine.bytes_used()})
    yield Gauge("chunk_bytes", {(): chunks.bytes_used()})
    yield Gauge("chunks_kept_for_readers", {(): len(records.pins)})
    yield Gauge("chunks_given_up", {(): records.pins.freed_early}, counter=True)
    yield Gauge("scrub_passes", {(): scrub.passes}, counter=True)
    yield Gauge("scrub_age_seconds", {(): round(scrub.schedule.age())})
    yield Gauge("scrub_late", {(): int(scrub.schedule.is_late())})
    yield Gauge("mended", {(): scrub.corruption_repair.repaired}, counter=True)
    hints = {(target,): count for target, count in records.hints.counts.items()}
    yield Gauge("hints_pending", hints, ("target",))
    yield from _member_gauges(view)
    yield Gauge("gossip_health_score", {(): view.gossip.swim.health_score})
    yield Gauge("gossip_packets", gossip.packets, ("direction", "kind"), counter=True)
    gossip_bytes = {(direction,): count for direction, count in gossip.bytes.items()}
    yield Gauge("gossip_bytes", gossip_bytes, ("direction",), counter=True)
    dropped = {(reason,): count for reason, count in gossip.dropped.items()}
    yield Gauge("gossip_dropped", dropped, ("reason",), counter=True)
    yield Gauge("antientropy_exchanges", {(): repair.compared}, counter=True)
    yield Gauge("antientropy_keys_listed", {(): repair.listed}, counter=True)
    yield Gauge("antientropy_keys_read", {(): repair.read}, counter=True)
    yield Gauge("antientropy_keys_repaired", {(): repair.repaired}, counter=True)
    yield Gauge("tombstones", {(): tombstone_index.count_tombstones(engine.view())})
    yield Gauge("tombstones_reaped", {(): tombstone_responder.purged_count}, counter=True)
    yield Gauge(
        "late_requests_refused", {(): tombstone_responder.fences.refused_count}, counter=True
    )
    events = {(name,): count for name, count in view.gossip.swim.counters.items()}
    yield Gauge("gossip_events", events, ("event",), counter=True)
    yield Gauge("background_share", {(): runner.throttle_status().share})
    steps = {(name,): count for name, count in runner.step_counts().items()}
    yield Gauge("background_steps", steps, ("task",), counter=True)
    yield from _transfer_gauges(tasks)
    yield from _latency_gauges(kernel.coordinator.replicas.replication)
    yield from kernel.limits.readings()


def _member_gauges(view: ClusterView) -> Iterable[Gauge]:
    """Yield the members by liveness, the evicted nodes, and the evicted disks of other nodes."""
    liveness = Counter({(state,): 0 for state in LIVENESS_STATES})
    liveness.update((m.liveness,) for m in view.members())
    yield Gauge("members", liveness, ("liveness",))
    hosts = members_by_host(member.name for member in view.layout.evicted)
    disk_counts = [len(names) for names in hosts.values() if not is_first(names[0])]
    counts = {("node",): len(hosts) - len(disk_counts), ("disk",): sum(disk_counts)}
    yield Gauge("evicted", counts, ("kind",))


def _latency_gauges(replication: ReplicationContext) -> Iterable[Gauge]:
    """Yield the latency of each healthy host's slowest member, and the resulting hedging delays."""
    view = replication.view
    now = replication.clock.seconds()
    names = [member.name for member in view.ring.members if member.name != view.name]
    peers = [*filter(view.is_healthy, names)]
    latencies = {
        (host,): max(view.replica(name).latency.expected_s(now) for name in members)
        for host, members in members_by_host(peers).items()
    }
    yield Gauge("peer_latency_seconds", latencies, ("peer",))
    peers.sort(key=lambda name: view.replica(name).latency.recent_peak_s(now))
    slower_half = peers[(len(peers) - 1) // 2 :]
    delays = {
        ("read",): replication.read_timer.delay_s(slower_half),
        ("write",): replication.write_timer.delay_s(slower_half),
        ("fallback",): replication.fallback_timer.delay_s(slower_half),
    }
    yield Gauge("hedge_delay_seconds", delays, ("kind",))
    yield Gauge("congestion_seconds", {(): view.silence_grace_s()})


def _transfer_gauges(tasks: BackgroundTasks) -> Iterable[Gauge]:
    """Yield the metrics for disk recovery, rebalancing, cleanup and undeliverable hints."""
    disk_recovery = tasks.disk_recovery
    transfer = tasks.transfer
    recovery_state = disk_recovery.puller.state
    transfer_state = transfer.puller.state
    partitions_left = recovery_state.partitions_left if disk_recovery.node_state.is_refilling else 0
    yield Gauge("refill_partitions_left", {(): partitions_left})
    progress = transfer.copy_progress(transfer.puller.clock.seconds())
    partitions_left = transfer.count_partitions_left(transfer.puller.context.view.name, progress)
    yield Gauge("transfer_partitions_left", {(): partitions_left})
    yield Gauge("transfer_bytes", {(): recovery_state.bytes + transfer_state.bytes}, counter=True)
    yield Gauge("transfer_keys", {(): recovery_state.keys + transfer_state.keys}, counter=True)
    yield Gauge("transfer_hints_passed", {(): transfer.hint_transfer.hints_sent}, counter=True)
    undeliverable_hints = {
        (target,): count for target, count in tasks.hinted_handoff.undeliverable_counts().items()
    }
    yield Gauge("hints_undeliverable", undeliverable_hints, ("target",))
    yield Gauge("records_cleared", {(): tasks.cleanup.dropped}, counter=True)
