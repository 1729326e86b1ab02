"""The health of a node: if it can serve clients, and the gauges for `GET /metrics`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from dynamo.kernel.background.runner import Runner
from dynamo.kernel.coordinator.quorum_options import Defaults
from dynamo.kernel.hosts import by_host, host_of
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.metrics import Gauge
from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.rebalance.cleanup import Cleanup
from dynamo.kernel.rebalance.disk_recovery import DiskRecovery
from dynamo.kernel.rebalance.ownership_transfer import OwnershipTransfer
from dynamo.kernel.repair.hinted_handoff import HintedHandoff
from dynamo.kernel.repair.partition_sync import RepairCounters
from dynamo.kernel.repair.scrub import Scrubber
from dynamo.kernel.replica.tombstone_responder import TombstoneResponder
from dynamo.kernel.ring.ring import Ring
from dynamo.kernel.storage.disk.chunks import Chunks
from dynamo.kernel.storage.disk.engine import Engine
from dynamo.kernel.storage.records import tombstone_index
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.ops.problems.rules.cluster_rules import serving_problems
from dynamo.ops.problems.rules.snapshot import Partitions, Snapshot

WORDS = ("alive", "suspect", "dead", "left")
"""Every state that a member can be in. Each gets a metric, also if no member is in it."""


def look_at_members(view: Membership, defaults: Defaults) -> Snapshot:
    """Return a snapshot of the members, from which the rules decide if this node can serve.

    `defaults` has the quorum that the node must be able to reach.
    """
    me = host_of(view.name)
    if not view.joined:
        why = view.why_not_joined()
        differs = any(known.problem for known in view.peers.by_name.values())
        if view.tcp_fallback.refusal:
            why, differs = f"{why} {view.tcp_fallback.refusal}", True
        return Snapshot(name=me, joined=False, why_not_joined=why, mismatch=differs)
    hosts = by_host(member.name for member in view.ring.members)
    n = min(defaults.n, len(hosts))
    reads, writes = (majority(n) if c == "quorum" else min(c, n) for c in (defaults.r, defaults.w))
    silent = frozenset(m.name for m in view.ring.members if not view.is_healthy(m.name))
    gone = tuple(host for host, names in hosts.items() if silent.issuperset(names))
    alive = len(hosts) - len(gone)
    # A sloppy quorum takes the answers of fallbacks, so one owner is enough if enough nodes are up.
    owners_needed = reads if defaults.quorum == "strict" or alive < reads else 1
    return Snapshot(
        name=me,
        role=view.layout.role(me),
        copies=n,
        needed=max(reads, writes),
        members=len(hosts),
        alive=alive,
        silent=gone,
        silent_processes=tuple(sorted(name for name in silent if host_of(name) not in gone)),
        partitions=_reachable(view.ring, silent, owners_needed),
    )


def _reachable(ring: Ring, silent: frozenset[str], needed: int) -> Partitions:
    """Count the partitions with all owners up, with some down, and with too few up for a read.

    `silent` has the members that are down, `needed` the owners that a read needs.
    """
    if not silent:
        return Partitions(ring.partitions)
    hit = ring.owned_by_any(silent)
    unreadable = sum(len(owners) - len(silent.intersection(owners)) < needed for owners in hit)
    return Partitions(ring.partitions - len(hit), len(hit) - unreadable, unreadable)


def why_not_ready(view: Membership, defaults: Defaults) -> str:
    """Return a sentence that says why this node cannot reach its default quorum, or ""."""
    found = serving_problems(look_at_members(view, defaults))
    return next((problem.says for problem in found if problem.stops), "")


def readings(
    records: RecordStore,
    engine: Engine,
    chunks: Chunks,
    view: Membership,
    runner: Runner,
    scrub: Scrubber,
    repair: RepairCounters,
    keeper: TombstoneResponder,
) -> Iterable[Gauge]:
    """Yield the gauges of the store, the members, gossip and the background tasks."""
    objects, size = records.totals()
    liveness = Counter({(word,): 0 for word in WORDS})
    liveness.update((m.liveness,) for m in view.members())
    gossip = view.gossip
    yield Gauge("objects", {(): objects})
    yield Gauge("bytes_stored", {(): size})
    yield Gauge("store_bytes", {(): engine.bytes_used()})
    yield Gauge("chunk_bytes", {(): chunks.bytes_used()})
    yield Gauge("chunks_kept_for_readers", {(): len(records.uses)})
    yield Gauge("chunks_given_up", {(): records.uses.given_up}, counter=True)
    yield Gauge("scrub_passes", {(): scrub.passes}, counter=True)
    yield Gauge("mended", {(): scrub.corruption_repair.repaired}, counter=True)
    hints = {(target,): count for target, count in records.hints.counts.items()}
    yield Gauge("hints_pending", hints, ("target",))
    yield Gauge("members", liveness, ("liveness",))
    yield Gauge("gossip_health_score", {(): view.gossip.health_score})
    yield Gauge("gossip_packets", gossip.packets, ("direction", "kind"), counter=True)
    moved = {(direction,): n for direction, n in gossip.bytes.items()}
    yield Gauge("gossip_bytes", moved, ("direction",), counter=True)
    dropped = {(reason,): n for reason, n in gossip.dropped.items()}
    yield Gauge("gossip_dropped", dropped, ("reason",), counter=True)
    yield Gauge("antientropy_exchanges", {(): repair.compared}, counter=True)
    yield Gauge("antientropy_keys_listed", {(): repair.listed}, counter=True)
    yield Gauge("antientropy_keys_read", {(): repair.read}, counter=True)
    yield Gauge("antientropy_keys_repaired", {(): repair.repaired}, counter=True)
    yield Gauge("tombstones", {(): tombstone_index.count(engine.view())})
    yield Gauge("tombstones_reaped", {(): keeper.reaped}, counter=True)
    yield Gauge("late_requests_refused", {(): keeper.fences.refused}, counter=True)
    events = {(name,): n for name, n in view.gossip.counters.items()}
    yield Gauge("gossip_events", events, ("event",), counter=True)
    yield Gauge("background_share", {(): runner.throttle_status().share})
    steps = {(name,): n for name, n in runner.step_counts().items()}
    yield Gauge("background_steps", steps, ("task",), counter=True)


def transfer_gauges(
    disk_recovery: DiskRecovery,
    transfer: OwnershipTransfer,
    cleanup: Cleanup,
    hinted_handoff: HintedHandoff,
) -> Iterable[Gauge]:
    """Yield the gauges that show how data moves between nodes.

    They cover disk recovery, the transfer for a change of the ring, the cleanup after it, and hints
    that cannot be delivered.
    """
    state, coming = disk_recovery.puller.state, transfer.puller.state
    left = state.partitions_left if disk_recovery.node_state.refilling else 0
    yield Gauge("refill_partitions_left", {(): left})
    yield Gauge("transfer_partitions_left", {(): coming.partitions_left})
    yield Gauge("transfer_bytes", {(): state.bytes + coming.bytes}, counter=True)
    yield Gauge("transfer_keys", {(): state.keys + coming.keys}, counter=True)
    yield Gauge("transfer_hints_passed", {(): transfer.hint_transfer.passed}, counter=True)
    stuck = {(target,): count for target, count in hinted_handoff.undeliverable().items()}
    yield Gauge("hints_undeliverable", stuck, ("target",))
    yield Gauge("records_cleared", {(): cleanup.dropped}, counter=True)
