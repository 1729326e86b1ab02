"""Generates a plan of client operations and faults from a seed, and executes it.

Afterwards, all faults are healed and `sim.oracle` runs its final checks.
"""

import gc
import time
from collections.abc import Callable, Sequence
from random import Random
from typing import Any

import attrs

from dynamo.ops.problems.examiner import not_ready_reason
from sim.clients import erasure_coding, feed_readers, retries, workload
from sim.clients.clients import WorkloadRunner
from sim.clients.observations import TracingObserver
from sim.clients.races import RacePlanBuilder
from sim.combined.run import CombinedRun, make_settings
from sim.combined.sizes import using_sizes
from sim.faults import faults, host_disks, hosts, pauses, scenarios
from sim.faults.faults import FAILURES, FaultInjector
from sim.faults.network import LINK_KINDS
from sim.faults.ssds import add_ssds
from sim.node_logs import watching_logs
from sim.oracle.oracle import Oracle
from sim.outcome import Outcome
from sim.world.history import History
from sim.world.plan import (
    Operation,
    Plan,
    PlanBuilder,
    PlannedFault,
    PlanParameters,
    sort_operations,
)
from sim.world.tally import InvariantTally
from sim.world.world import S3_PORT, World

READY_TIMEOUT_S = 60.0
"""Timeout for a new cluster to become ready."""

SETTLE_TIMEOUT_S = 120.0
"""Timeout after the last fault for all nodes to restart and all requests to complete."""

COLLECTIONS_MAX = 5
POLL_S = 0.5
SIZES = (5, 5, 5, 5, 5, 5, 3, 4, 7)
OPERATIONS = 300
OPERATIONS_BESIDE_RACES = 60
RACES_SHARE = 0.3
READERS_SHARE = 0.6
HINTS_ONLY_SHARE = 0.2
CHANGES_SHARE = 0.5
READ_REPAIR_SHARE = 0.5
RECREATED_BUCKETS_SHARE = 0.15
PROCESSES_SHARE = 0.25
DISKS_SHARES = {False: 0.3, True: 0.7}
"""Fraction of multi-process runs with one process per disk. The key is True for ring changes."""
SIZES_WITH_PROCESSES = (3, 3, 4)
SECONDS_WITH_PROCESSES = (55.0, 75.0)
"""Choices for the host count and duration of multi-process runs, reduced to limit CPU time."""
CODES_SHARE = 0.12
SIZES_WITH_CODES = (4, 4, 5, 5, 6)
SECONDS_WITH_CODES = (45.0, 65.0)
"""Cluster sizes (with one disk per host) and durations for erasure coding runs."""
MEMBERS_MAX = 5
HOSTS_MAX = 7
"""Limits on initial and total hosts in runs with ring changes."""


def plan(seed: int, *, size: int = 0, seconds: float = 0.0) -> Plan:
    """Generate the default plan for a seed. A `size` or `seconds` of 0 is chosen randomly."""
    if has_multiprocess_hosts(seed):
        run_plan = _plan_for_processes(seed, size, seconds, with_disks=has_disks(seed))
    else:
        run_plan = _plan_for_hosts(seed, size, seconds, HOSTS_MAX)
    run_plan = _with_readers(run_plan)
    if has_erasure_coding(seed):
        return erasure_coding.add_erasure_coding(Random(f"{seed}:codes"), run_plan)
    return run_plan


def plan_with_erasure_coding(seed: int) -> Plan:
    """Generate a plan with erasure coding. Half of these plans have multi-disk hosts."""
    rng = Random(f"{seed}:codes")
    seconds = round(rng.uniform(*SECONDS_WITH_CODES), 3)
    if rng.random() < 0.5:
        run_plan = _plan_for_processes(seed, 0, seconds, with_disks=True)
    else:
        run_plan = _plan_for_hosts(seed, rng.choice(SIZES_WITH_CODES), seconds, HOSTS_MAX)
    return erasure_coding.add_erasure_coding(rng, _with_readers(run_plan))


def plan_with_ssds(seed: int) -> Plan:
    """Generate a plan whose hosts have their databases on SSDs. Half of them use erasure coding."""
    rng = Random(f"{seed}:ssds")
    run_plan = plan_with_erasure_coding(seed) if rng.random() < 0.5 else plan(seed)
    return attrs.evolve(run_plan, has_ssds=True) if is_hints_only(seed) else add_ssds(rng, run_plan)


def plan_with_retries(seed: int) -> Plan:
    """Generate a retry-heavy plan (`sim.clients.retries`)."""
    return _with_readers(retries.draw_retry_plan(seed, links_only=is_hints_only(seed)))


def _with_readers(run_plan: Plan) -> Plan:
    rng = Random(f"{run_plan.seed}:readers")
    if rng.random() >= READERS_SHARE:
        return run_plan
    return attrs.evolve(
        run_plan, readers=feed_readers.draw_readers(rng, run_plan.operations, run_plan.seconds)
    )


def _plan_for_processes(seed: int, size: int, seconds: float, *, with_disks: bool) -> Plan:
    rng = Random(f"{seed}:processes")
    size = size or rng.choice(SIZES_WITH_PROCESSES)
    seconds = seconds or round(rng.uniform(*SECONDS_WITH_PROCESSES), 3)
    run_plan = _plan_for_hosts(seed, size, seconds, min(size + 1, HOSTS_MAX))
    names = [f"n{number}" for number in range(1, run_plan.size + 1)]
    run_plan = hosts.to_multiprocess_plan(rng, run_plan, names, links_only=is_hints_only(seed))
    if not with_disks:
        return run_plan
    return host_disks.add_disk_changes(
        Random(f"{seed}:disks"), run_plan, names, links_only=is_hints_only(seed)
    )


def _plan_for_hosts(seed: int, size: int, seconds: float, hosts_max: int) -> Plan:
    rng = Random(f"{seed}:plan")
    size = size or rng.choice(SIZES)
    seconds = seconds or round(rng.uniform(80.0, 110.0), 3)
    founders = 0
    if has_ring_changes(seed):
        founders = min(size, MEMBERS_MAX)
        size = min(founders + rng.choice((1, 2, 2)), hosts_max)
    names = tuple([f"n{number}" for number in range(1, size + 1)])
    params = PlanParameters(seed, names, rng.randint(2, 4), seconds, founders, is_hints_only(seed))
    scenario = scenarios.choose_scenario(seed, bool(founders))
    script = (
        scenarios.draw_scenario(params.make_rng("scenes"), scenario, params) if scenario else None
    )
    planned_faults = _draw_faults(params, script)
    operations = _draw_operations(params, script, planned_faults)
    if kinds := pauses.choose_pause_kinds(
        params.make_rng("sleepers"), links_only=params.links_only
    ):
        partitions = draw_settings(seed)["cluster"]["partitions"]
        pause_script = pauses.draw_pauses(
            params.make_rng("sleeps"), params, partitions, kinds, _next_number(operations)
        )
        planned_faults += tuple(pause_script.faults)
        operations += tuple(pause_script.operations)
    if has_conditional_races(seed):
        # Favor the initial members, since the other machines are off for most of the run.
        coordinators = names + 3 * names[:founders]
        races = RacePlanBuilder(
            params.make_rng("races"), coordinators, params.clients, _next_number(operations)
        )
        races.add_races(planned_faults, seconds, links_only=params.links_only)
        planned_faults += tuple(races.faults)
        operations += tuple(races.operations)
    return Plan(
        seed=seed,
        size=size,
        clients=params.clients,
        seconds=seconds,
        operations=sort_operations(operations, seconds),
        faults=planned_faults,
        founders=founders,
    )


def _next_number(operations: Sequence[Operation]) -> int:
    return max(operation.number for operation in operations) + 1


def _draw_faults(params: PlanParameters, script: PlanBuilder | None) -> tuple[PlannedFault, ...]:
    if script is not None:
        planned_faults = tuple(script.faults)
    else:
        kinds = LINK_KINDS if params.links_only else FAILURES
        planned_faults = faults.draw_faults(
            params.make_rng("faults"), names=params.names, seconds=params.seconds, kinds=kinds
        )
        if params.founders:
            planned_faults = _add_ring_changes(params, planned_faults)
    planned_faults += faults.draw_bit_flip_partitions(
        params.make_rng("apart"), planned_faults, names=params.names
    )
    return planned_faults + faults.draw_final_fault(params.make_rng("last"), params)


def _draw_operations(
    params: PlanParameters, script: PlanBuilder | None, planned_faults: tuple[PlannedFault, ...]
) -> tuple[Operation, ...]:
    """Generate the random workload and the operations that target faults, sorted by time."""
    count = OPERATIONS_BESIDE_RACES if has_conditional_races(params.seed) else OPERATIONS
    operations = workload.draw_workload(
        params.make_rng("operations"), params, count / params.seconds
    )
    operations += workload.draw_fault_timed_operations(
        params.make_rng("around"), planned_faults, params, _next_number(operations)
    )
    if script is not None:
        first_number = _next_number(operations)
        operations += tuple(
            attrs.evolve(operation, number=operation.number + first_number)
            for operation in script.operations
        )
    if params.make_rng("reborn").random() < RECREATED_BUCKETS_SHARE:
        rng = params.make_rng("lives")
        operations += workload.draw_bucket_cycles(rng, params, _next_number(operations))
    # Drop operations that would overlap the final checks.
    return sort_operations(operations, params.seconds)


def _add_ring_changes(
    params: PlanParameters, planned_faults: tuple[PlannedFault, ...]
) -> tuple[PlannedFault, ...]:
    """Generate ring changes, and combine them with all, half or none of the given faults."""
    rng = params.make_rng("changes")
    sampled_faults = tuple([fault for fault in planned_faults if rng.random() < 0.5])
    planned_faults = rng.choice((planned_faults, sampled_faults, sampled_faults, ()))
    ring_changes = faults.draw_ring_changes(rng, params)
    return tuple(sorted((*planned_faults, *ring_changes), key=lambda fault: fault.at))


def has_ring_changes(seed: int) -> bool:
    """Return whether the ring changes in this run."""
    return Random(f"{seed}:ring").random() < CHANGES_SHARE


def has_multiprocess_hosts(seed: int) -> bool:
    # The salt is chosen so that the seeds that mutation tests rely on stay single-process.
    return Random(f"{seed}:hosts:356").random() < PROCESSES_SHARE


def has_disks(seed: int) -> bool:
    """Return whether hosts have disks of different sizes in this run."""
    return (
        has_multiprocess_hosts(seed)
        and Random(f"{seed}:sizes").random() < DISKS_SHARES[has_ring_changes(seed)]
    )


def has_erasure_coding(seed: int) -> bool:
    """Return whether this seed's default plan uses erasure coding."""
    # The salt is chosen so that the seeds that tests rely on do not use erasure coding.
    return Random(f"{seed}:codes:585").random() < CODES_SHARE


def has_conditional_races(seed: int) -> bool:
    """Return whether clients race for files with conditional writes in this run."""
    return Random(f"{seed}:conditions").random() < RACES_SHARE


def is_hints_only(seed: int) -> bool:
    """Return whether this run disables anti-entropy, which would mask lost hints.

    Such runs have only network faults, since recovery from a crash may require anti-entropy.
    """
    return Random(f"{seed}:repair").random() < HINTS_ONLY_SHARE


def checks_read_repair(seed: int) -> bool:
    """Return whether the final checks test read repair rather than anti-entropy.

    A run tests only one of the two, because each would mask a failure of the other.
    """
    share = Random(f"{seed}:reads mend").random()
    return share < READ_REPAIR_SHARE and not is_hints_only(seed)


def draw_settings(seed: int) -> dict[str, dict[str, Any]]:
    """Return the nodes' configuration, which varies a little from seed to seed."""
    rng = Random(f"{seed}:settings")
    partitions = rng.choice((64, 64, 64, 16))
    partitions = scenarios.PARTITIONS.get(
        scenarios.choose_scenario(seed, has_ring_changes(seed)), partitions
    )
    return {
        "cluster": {"partitions": partitions},
        # The "wan" profile detects a healed partition later than the oracle expects.
        "gossip": {"profile": rng.choice(("lan", "lan", "lan", "local"))},
        "limits": {
            "request_timeout": 5.0,
            "shutdown_grace": 5.0,
            # The final checks expect deleted buckets to be freed.
            "deleted_bucket_grace": Random(f"{seed}:grace").choice((0.0, 1.0, 4.0)),
        },
        "repair": {
            "interval": 3600.0 if is_hints_only(seed) else 10.0,
            "scrub_interval": rng.choice((10.0, 30.0)),
        },
    }


def run(
    plan: Plan, *, traced: bool = False, write: Callable[[str], object] | None = None
) -> Outcome:
    """Execute a plan. If `traced`, pass each trace line to `write`."""
    start_cpu_s = time.process_time()
    # Twisted reports an unhandled error when its Deferred is collected. That must not depend on
    # earlier runs in this process, so garbage is only collected before and after a run.
    for _ in range(COLLECTIONS_MAX):  # Closing an earlier run's coroutines can fail Deferreds.
        if not gc.collect():
            break
    gc.disable()
    uses_s3 = any(operation.kind == "delete_version" for operation in plan.operations)
    sections = make_settings(plan) if plan.operator_buckets else draw_settings(plan.seed)
    runner_class = CombinedRun if plan.operator_buckets else _Run
    try:
        world = World(
            plan.seed,
            plan.size,
            founders=plan.founders,
            settings=sections | ({"listen": {"s3": S3_PORT}} if uses_s3 else {}),
            traced=traced,
            write=write,
            processes=plan.processes,
            processes_max=plan.room,
            disks=plan.disks,
            has_ssds=plan.has_ssds,
            chunk_bytes=plan.chunk_bytes,
        )
        world.has_random_preference = "random_preference" in plan.features
        world.mixes_chunk_sizes = "chunk_sizes" in plan.features
        tally = InvariantTally()
        has_duplicates = "identities" in plan.features
        with watching_logs(world, tally, has_duplicates=has_duplicates), using_sizes(plan.sizes):
            outcome = runner_class(plan, world, tally).outcome()
            gc.collect()  # Unhandled errors are logged now.
        digest = world.trace.digest() if traced else ""
    finally:
        gc.enable()
    return attrs.evolve(outcome, digest=digest, cpu_s=time.process_time() - start_cpu_s)


def run_drawn_plan(draw_plan: Callable[[int], Plan], seed: int) -> Outcome:
    return run(draw_plan(seed))


class _Run:
    def __init__(self, plan: Plan, world: World, tally: InvariantTally) -> None:
        self._plan = plan
        self._world = world
        self._tally = tally
        history = History()
        self._clients = WorkloadRunner(world, plan, history)
        self._oracle = Oracle(
            world, history, tally, self._clients, hints_only=is_hints_only(plan.seed)
        )
        self._oracle.checks_read_repair = checks_read_repair(plan.seed)
        self._observations = history.observer = TracingObserver(world, tally, history.observer)
        self._faults = FaultInjector(world, self._oracle)
        self._settle_time_s = 0.0

    def outcome(self) -> Outcome:
        world = self._world
        for name in world.present_nodes():
            world.start(name)
        if self._await_ready():
            self._clients.create_buckets()
            self._clients.schedule_operations()
            self._faults.schedule_faults(self._plan.faults)
            world.run_for(self._plan.seconds)
            isolated_nodes = self._faults.isolated_minority()
            if isolated_nodes:
                self._oracle.check_during_partition(isolated_nodes)
            world.trace.add("sim", "all faults are over")
            self._faults.heal()
            self._settle()
        return Outcome(
            seed=self._plan.seed,
            size=max(self._plan.size, sum(self._plan.processes.values())),
            seconds=world.elapsed(),
            operations=self._observations.counts,
            faults=self._faults.injected_counts,
            tally=self._tally,
            excused=self._oracle.live_checks.exemptions,
            settle_time_s=self._settle_time_s,
        )

    def _not_ready_reason(self) -> str:
        members = self._world.present_nodes()
        for name in members:
            node = self._world.node(name)
            reason = not_ready_reason(node.view, node.defaults)
            alive_count = sum(m.liveness == "alive" for m in node.view.members())
            if reason or alive_count < len(members):
                return f"{name}: {reason or f'sees {alive_count} members'}"
        return ""

    def _await_ready(self) -> bool:
        if self._world.run_until(lambda: not self._not_ready_reason(), POLL_S, READY_TIMEOUT_S):
            self._world.trace.add("sim", "the cluster is ready")
            return True
        message = (
            f"The new cluster was not ready after {READY_TIMEOUT_S:g} s. {self._not_ready_reason()}"
        )
        self._tally.record_violation("I15", self._world.elapsed(), message)
        return False

    def _settle(self) -> None:
        world = self._world
        started_at = self._world.schedule.now
        if world.run_until(
            lambda: self._clients.is_idle() and self._faults.is_fault_free, POLL_S, SETTLE_TIMEOUT_S
        ):
            self._oracle.settle(self._faults.release_disks, self._faults.inject_bit_rot)
        else:
            reason = "A client is still waiting for an answer."
            if self._clients.is_idle():
                reason = f"Only these nodes run: {', '.join(world.running())}."
            message = f"Not settled {SETTLE_TIMEOUT_S:g} s after the last fault. {reason}"
            self._tally.record_violation("I6", world.elapsed(), message)
        self._settle_time_s = world.schedule.now - started_at
        self._observations.trace_violations()
