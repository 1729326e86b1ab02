"""Generates random fault schedules, and injects them.

Each seed uses a random half of the fault types, because some faults mask the bugs that others
expose (swarm testing, Groce et al., ISSTA 2012). Faults overlap in most plans, and are all healed
before the final checks.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import count
from random import Random

import attrs

from dynamo.kernel.hosts import host_of, hosts_of
from sim.faults.disks import DESTRUCTIVE_KINDS, DISK_KINDS, DiskFaultInjector
from sim.faults.host_disks import HOST_DISK_KINDS, DiskChangeInjector
from sim.faults.hosts import SimulatedSupervisor
from sim.faults.network import FIREWALLS, LINK_KINDS, LinkFaultInjector
from sim.faults.observer import FaultOracle
from sim.faults.processes import PROCESS_KINDS, ProcessFaultInjector
from sim.faults.ring_changes import JOIN_KINDS, RING_KINDS, RingChangeInjector
from sim.faults.ssds import SSD_KINDS, SsdFaultInjector
from sim.world.disk import SimulatedDrive
from sim.world.plan import UNTIL_END_S, PlannedFault, PlanParameters, rounded_fault
from sim.world.world import World

FAILURES: dict[str, str] = {**LINK_KINDS, **PROCESS_KINDS, **DISK_KINDS}
KINDS: dict[str, str] = {**FAILURES, **RING_KINDS, **HOST_DISK_KINDS}
"""All fault types, with their descriptions."""

SCRIPTED_KINDS = frozenset(("hold", "disk_filled", *FIREWALLS))
"""Fault types that `sim.faults.pauses` generates, together with matching client requests."""

SECONDS_MIN = 0.05
SECONDS_MAX = 60.0
"""The shortest and the longest duration of a fault."""
INSTANT_KINDS = frozenset(("reset", "half_open", "chunk_flip", "record_flip"))
CRASH_KINDS = frozenset(("kill", "stop", "power_cut", "relapse", "crash_many"))
"""Fault types that only stop and restart nodes."""
PAIR_KINDS = frozenset(("reset", "half_open"))
"""Fault types that target a pair of nodes."""
GROUP_KINDS = frozenset(("partition", "one_way"))
"""Fault types that separate a group of nodes from the rest."""

FINAL_KINDS = ("partition", "partition", "isolate", "kill", "power_cut")
"""Choices for the final fault, which lasts until the end of the run."""
FINAL_LEAD_S = (8.0, 20.0)
"""How long before the end of the run the final fault starts (minimum, maximum)."""
BEFORE_FLIP_S = 8.0
"""Duration of the partition before a bit flip."""
AFTER_FLIP_S = 18.0
"""Duration of the partition after it; long enough for the isolated peers to be declared dead."""
RETURN_POLL_S = 0.01
"""Polling interval for nodes returning from a partition."""

_AMOUNT_RANGES: dict[str, tuple[float, float]] = {
    "loss": (0.05, 0.95),
    "doubling": (0.05, 0.9),
    "latency": (0.002, 2.0),
    "bandwidth": (20e3, 1e6),
    "slow": (0.0005, 0.01),
    "relapse": (0.001, 3.0),
    "clock_jump": (0.05, 1e5),
    "clock_drift": (0.0005, 0.5),
    "disk_slow": (3.0, 300.0),
    "rejoin": (0.3, 10.0),
    "reweigh": (0.4, 4.0),
}
"""The range of `PlannedFault.amount` by fault type, sampled log-uniformly."""


def draw_faults(
    rng: Random, *, names: Sequence[str], seconds: float, kinds: Iterable[str] = FAILURES
) -> tuple[PlannedFault, ...]:
    """Generate a run's faults, sorted by start time. Destructive ones all target the same node."""
    kinds = [kind for kind in kinds if kind not in SCRIPTED_KINDS and rng.random() < 0.5]
    if not kinds:
        return ()
    rng.shuffle(kinds)
    victim = rng.choice(names)
    is_sequential = rng.random() < 0.3
    fault_count = rng.randint(1, 14)
    faults = []
    start_s = rng.uniform(0.0, 5.0)
    for index in range(fault_count):
        # First one fault of each kind that this seed uses, then random ones.
        kind = kinds[index % len(kinds)] if index < len(kinds) else rng.choice(kinds)
        if not is_sequential:
            start_s = rng.uniform(0.0, seconds * 0.95)
        fault = draw_fault(rng, kind, start_s, names, victim)
        if is_sequential and fault.at >= seconds:
            break
        faults.append(fault)
        start_s += fault.seconds + rng.uniform(0.0, 10.0)
    return tuple(sorted(faults, key=lambda fault: fault.at))


def draw_ring_changes(rng: Random, params: PlanParameters) -> tuple[PlannedFault, ...]:
    """Generate sequential or overlapping ring changes.

    If `links_only` is set, generate only joins and graceful decommissions.
    """
    names = params.names
    kinds = ("join", "join", "rejoin", "leave", "leave", "remove", "remove", "replace", "reweigh")
    victim = rng.choice(names[: params.founders])
    spare_nodes = list(names[params.founders :])
    rng.shuffle(spare_nodes)
    is_sequential = rng.random() < 0.5
    start_s = rng.uniform(1.0, 15.0)
    faults = []
    for index in range(rng.randint(2, 6)):
        kind = rng.choice(("join", "leave") if params.links_only else kinds)
        if not index and rng.random() < 0.5:
            kind = "join"
        if kind in JOIN_KINDS:
            # All nodes are possible, because a node that has left may join again.
            targets = rng.sample(list(names), 2) if rng.random() < 0.5 else spare_nodes[:2]
            targets = targets[: rng.choice((1, 1, 2))]
        else:
            targets = [victim if kind == "replace" else rng.choice(names)]
        if not is_sequential:
            start_s = rng.uniform(1.0, params.seconds * 0.9)
        duration_s = rng.uniform(12.0, 40.0) if kind not in JOIN_KINDS else rng.uniform(10.0, 12.0)
        fault = draw_fault(rng, kind, start_s, targets, victim)
        faults.append(attrs.evolve(fault, targets=tuple(targets), seconds=round(duration_s, 3)))
        if rng.random() < 0.6:
            faults.append(_draw_slowdown(rng, start_s, names, params.links_only))
        start_s += rng.uniform(4.0, 25.0)
    return tuple(sorted((f for f in faults if f.at < params.seconds), key=lambda fault: fault.at))


def _draw_slowdown(
    rng: Random, start_s: float, names: Sequence[str], links_only: bool
) -> PlannedFault:
    """Generate a fault that slows one node, to prolong a ring change."""
    kind = "latency" if links_only else rng.choice(("latency", "disk_slow", "slow", "stream_stall"))
    duration_s = rng.uniform(2.0, 10.0)
    start_s = max(start_s + rng.uniform(-1.0, 1.0), 0.0)
    fault = draw_fault(rng, kind, start_s, names, rng.choice(names))
    targets = (rng.choice(names),)
    amount = {"latency": 0.3, "disk_slow": 100.0}.get(kind)
    amount = fault.amount if amount is None else round(amount * rng.uniform(0.3, 2.0), 3)
    return attrs.evolve(fault, targets=targets, seconds=round(duration_s, 3), amount=amount)


def draw_final_fault(rng: Random, params: PlanParameters) -> tuple[PlannedFault, ...]:
    """In half of the runs, generate a fault that lasts to the end, leaving hints pending."""
    if rng.random() < 0.5:
        return ()
    kind = rng.choice(("partition", "isolate") if params.links_only else FINAL_KINDS)
    start_s = params.seconds - rng.uniform(*FINAL_LEAD_S)
    # Isolate the largest possible minority, so that some keys have only one reachable owner.
    count = max(1, (len(params.names) - 1) // 2) if kind == "partition" else 1
    kind = "partition" if kind == "isolate" else kind
    targets = rng.sample(params.names, count)
    return (rounded_fault(start_s, kind, targets, UNTIL_END_S),)


def draw_bit_flip_partitions(
    rng: Random, planned_faults: Sequence[PlannedFault], *, names: Sequence[str]
) -> tuple[PlannedFault, ...]:
    """Generate partitions around bit flips, to catch repairs that consult too few replicas.

    Before the flip, two of the node's four peers are isolated and miss writes. After it, the other
    two are isolated, so repairing from only the reachable peers would lose those writes.
    """
    faults: list[PlannedFault] = []
    for fault in planned_faults:
        if fault.kind != "record_flip" or fault.at < BEFORE_FLIP_S or len(names) != 5:
            continue
        if rng.random() < 0.2:
            continue
        peers = [name for name in names if name != fault.targets[0]]
        rng.shuffle(peers)
        faults.append(
            rounded_fault(fault.at - BEFORE_FLIP_S, "partition", peers[:2], BEFORE_FLIP_S - 0.3)
        )
        faults.append(rounded_fault(fault.at - 0.35, "partition", peers[2:], AFTER_FLIP_S))
        faults += [attrs.evolve(fault, at=round(fault.at + 0.01 * n, 3)) for n in (1, 2)]
    return tuple(faults)


def draw_fault(
    rng: Random, kind: str, start_s: float, names: Sequence[str], victim: str
) -> PlannedFault:
    seconds = 0.0 if kind in INSTANT_KINDS else log_uniform(rng, SECONDS_MIN, SECONDS_MAX)
    amount = log_uniform(rng, *_AMOUNT_RANGES[kind]) if kind in _AMOUNT_RANGES else rng.random()
    if kind in ("clock_jump", "clock_drift") and rng.random() < 0.5:
        amount = -amount
    return rounded_fault(start_s, kind, _draw_targets(rng, kind, names, victim), seconds, amount)


def _draw_targets(rng: Random, kind: str, names: Sequence[str], victim: str) -> tuple[str, ...]:
    """Choose a fault's target nodes. Destructive disk faults always target `victim`."""
    if kind in DESTRUCTIVE_KINDS:
        return (victim,)
    if kind in PAIR_KINDS:
        count = 2
    elif kind in GROUP_KINDS:
        count = rng.randint(1, len(names) - 1)
    elif kind == "bridge":
        count = rng.randint(2, len(names) - 1)
    elif kind == "crash_many":
        count = rng.randint(2, len(names))
    elif kind in LINK_KINDS and kind != "client_cut":
        count = rng.choice((1, 2, len(names)))
    else:
        count = 1
    return tuple(rng.sample(list(names), count))


def log_uniform(rng: Random, low: float, high: float) -> float:
    """Sample a log-uniform distribution."""
    return float(low * (high / low) ** rng.random())


def _is_minority(group: Iterable[str], all_nodes: Iterable[str]) -> bool:
    return 2 * len(hosts_of(group)) < len(hosts_of(all_nodes))


class FaultInjector:
    """Starts and ends the planned faults of a run."""

    def __init__(self, world: World, oracle: FaultOracle) -> None:
        self._world = world
        self._links = LinkFaultInjector(world)
        self._processes = ProcessFaultInjector(world, self._update_fault_free_times)
        self._disks = DiskFaultInjector(world, self._processes, oracle)
        self._rings = RingChangeInjector(
            world, self._processes, self._disks, oracle, self._are_links_healthy
        )
        self._ssds = SsdFaultInjector(world, self._processes, self._disks, oracle)
        self._host_disks = DiskChangeInjector(world, self._processes, self._disks, oracle)
        if len(world.names) > len(world.process_counts):
            world.schedule.callLater(
                0.0, SimulatedSupervisor(world, self._processes, oracle).reconcile
            )
        self._active_faults: dict[int, PlannedFault] = {}
        """The faults in progress, by number."""
        self._fault_ids = count()
        self._is_healed = False
        self._returning_nodes: list[str] = []
        """Nodes whose network partition has healed, but which no peer has marked as up yet."""
        self._stalled_drives: list[SimulatedDrive] = []
        """Disks that `heal()` stalled to delay hinted handoff. `release_disks()` resumes them."""
        self.injected_counts: Counter[str] = Counter()
        """The number of faults that had an effect, by kind."""

    def schedule_faults(self, faults: Iterable[PlannedFault]) -> None:
        """Schedule faults relative to the current time."""
        for fault in faults:
            self._world.schedule.callLater(
                fault.at, self._begin_fault, next(self._fault_ids), fault
            )

    def isolated_minority(self) -> tuple[str, ...]:
        """Return the isolated minority if a partition is the only active fault, otherwise ()."""
        active_faults = list(self._active_faults.values())
        kinds = [fault.kind for fault in active_faults]
        if kinds != ["partition"] or self._processes.pending_starts:
            return ()
        members = self._world.present_nodes()
        isolated_nodes = tuple([name for name in active_faults[0].targets if name in members])
        return isolated_nodes if _is_minority(isolated_nodes, members) else ()

    def heal(self) -> None:
        """End all faults, cancel future ones, and restart all nodes.

        The disks of returning minority nodes are stalled until `release_disks`. This delays hinted
        handoff, so that the oracle can check reads while hints are pending.
        """
        self._is_healed = True
        names = self._world.present_nodes()
        returning_nodes: list[str] = []
        for fault in self._active_faults.values():
            if fault.kind == "partition":
                group = [name for name in fault.targets if name in names]
                is_minority = _is_minority(group, names)
                returning_nodes += group if is_minority else sorted(set(names) - set(group))
        for fault_id in list(self._active_faults):
            self._end_fault(fault_id)
        for name in names:
            self._processes.start_node(name)
        self._returning_nodes = list(dict.fromkeys(returning_nodes))
        self._stall_returning_disks()
        self._update_fault_free_times()

    def _stall_returning_disks(self) -> None:
        """Stall the disk of each returning node as soon as a peer sees it as up."""
        world = self._world
        self._returning_nodes = [name for name in self._returning_nodes if name not in world.absent]
        for name in list(self._returning_nodes):
            other_hosts = [h for h in world.hosts.values() if host_of(h.name) != host_of(name)]
            peers = [h.node for h in other_hosts if h.node is not None]
            drive = world.hosts[name].drive
            if drive.is_open and any(node.view.is_healthy(name) for node in peers):
                self._returning_nodes.remove(name)
                self._stalled_drives.append(drive)
                drive.stalled = True
        if self._returning_nodes:
            world.schedule.callLater(RETURN_POLL_S, self._stall_returning_disks)

    def release_disks(self) -> None:
        """Resume the disks that `heal` stalled."""
        self._returning_nodes.clear()
        for drive in self._stalled_drives:
            drive.stalled = False
        self._stalled_drives.clear()
        self._update_fault_free_times()

    def inject_bit_rot(self) -> None:
        """Flip bits in data that no client reads any more, so that only a scrub can find them."""
        self._disks.inject_bit_rot()

    @property
    def is_fault_free(self) -> bool:
        """Return True if all faults are over and all nodes are started. Disks may still stall."""
        return not self._active_faults and not self._processes.pending_starts

    def _are_links_healthy(self) -> bool:
        return not any(fault.kind in LINK_KINDS for fault in self._active_faults.values())

    def _injector_for(
        self, kind: str
    ) -> (
        LinkFaultInjector
        | ProcessFaultInjector
        | DiskFaultInjector
        | RingChangeInjector
        | DiskChangeInjector
        | SsdFaultInjector
    ):
        if kind in LINK_KINDS:
            return self._links
        if kind in SSD_KINDS:
            return self._ssds
        if kind in RING_KINDS:
            return self._rings
        if kind in HOST_DISK_KINDS:
            return self._host_disks
        return self._processes if kind in PROCESS_KINDS else self._disks

    def _begin_fault(self, fault_id: int, fault: PlannedFault) -> None:
        if self._is_healed:
            return
        trace = self._world.trace
        target_list = ", ".join(fault.targets)
        trace.add("fault", f"{fault.kind} {target_list} {fault.amount:g} for {fault.seconds:g} s")
        self._active_faults[fault_id] = fault
        self._update_fault_free_times()
        skip_reason = self._injector_for(fault.kind).begin(fault_id, fault)
        if skip_reason:
            trace.add("fault", f"{fault.kind} {target_list} skipped: {skip_reason}")
            del self._active_faults[fault_id]
        else:
            self.injected_counts[fault.kind] += 1
            self._world.schedule.callLater(fault.seconds, self._end_fault, fault_id)
        self._update_fault_free_times()

    def _end_fault(self, fault_id: int) -> None:
        fault = self._active_faults.get(fault_id)
        if fault is None:
            return
        self._world.trace.add("fault", f"{fault.kind} {', '.join(fault.targets)} is over")
        self._injector_for(fault.kind).end(fault_id)
        del self._active_faults[fault_id]
        self._update_fault_free_times()

    def _update_fault_free_times(self) -> None:
        """Update the start times of the fault-free and crash-only periods. Disk stalls are
        faults."""
        has_stalls = self._returning_nodes or self._stalled_drives
        if has_stalls or not self.is_fault_free:
            self._world.calm_since = None
        elif self._world.calm_since is None:
            self._world.calm_since = self._world.schedule.now
        if has_stalls or any(f.kind not in CRASH_KINDS for f in self._active_faults.values()):
            self._world.only_crashes_since = None
        elif self._world.only_crashes_since is None:
            self._world.only_crashes_since = self._world.schedule.now
