"""Executes an `--operator` run: store files, apply the steps, finish changes, verify recovery."""

from __future__ import annotations

from random import Random
from typing import Any

from dynamo.sim.operator.checks import DurabilityChecker
from dynamo.sim.operator.cluster import OperatedCluster
from dynamo.sim.operator.files import ClientFileTracker
from dynamo.sim.operator.remedies import SimulatedOperator
from dynamo.sim.operator.steps import StepRunner
from dynamo.sim.outcome import Outcome
from dynamo.sim.world.plan import Plan, PlannedBucket
from dynamo.sim.world.tally import InvariantTally
from dynamo.sim.world.world import World

INVARIANTS = ("I1", "I3", "I12", "I15", "I26", "I27", "I28")
"""The invariants that these runs test."""

SETTINGS: dict[str, dict[str, Any]] = {
    "cluster": {"partitions": 16},
    "limits": {"request_timeout": 5.0, "shutdown_grace": 5.0},
    "repair": {"interval": 60.0},
}

FILES_PER_BUCKET = 8
READY_TIMEOUT_S = 60.0
RECOVERY_TIMEOUT_S = 300.0
REPORT_INTERVAL_S = 4.0
"""Longest time between two checks of the reported redundancy."""


class OperatorRun:
    def __init__(self, plan: Plan, world: World, tally: InvariantTally) -> None:
        self._plan = plan
        self._world = world
        self._tally = tally
        self._rng = Random(f"{plan.seed}:pace")
        self._cluster = OperatedCluster(world, plan.chunk_bytes)
        self._files = ClientFileTracker(self._cluster, plan.operator_buckets)
        self._checks = DurabilityChecker(self._cluster, self._files, tally)
        self._steps = StepRunner(self._cluster, self._checks)
        self._operator = SimulatedOperator(self._cluster, self._files, self._checks)

    def outcome(self) -> Outcome:
        self._cluster.start()
        self._checks.start()
        if is_ready := self._prepare():
            self._run_steps()
        faults_ended_at = self._world.elapsed()
        if is_ready and self._operator.finish_changes():
            self._recover()
        return Outcome(
            seed=self._plan.seed,
            size=len(self._world.present_nodes()),
            seconds=self._world.elapsed(),
            operations=self._files.response_counts,
            faults=self._steps.step_counts,
            tally=self._tally,
            excused=self._checks.excused,
            settle_time_s=self._world.elapsed() - faults_ended_at,
        )

    def _prepare(self) -> bool:
        world = self._world
        buckets = self._files.buckets

        def is_ready() -> bool:
            return not self._cluster.describe_unfinished_change() and all(
                map(self._make_bucket, buckets)
            )

        if not world.run_until(is_ready, 1.0, READY_TIMEOUT_S):
            self._checks.record_check(
                "I15", f"The new cluster was not ready after {READY_TIMEOUT_S:g} s."
            )
            return False
        for bucket in list(buckets) * FILES_PER_BUCKET:
            world.schedule.wait(self._files.put(bucket))
        world.run_for(
            self._rng.choice((0.5, 6.0, 6.0, 6.0))
        )  # Some runs start while erasure coding.
        return True

    def _make_bucket(self, bucket: PlannedBucket) -> bool:
        path = f"/v1/buckets/{bucket.name}"
        body = dict[str, object]()
        if bucket.n < 3:
            body |= {"n": bucket.n}
        if bucket.is_strict:
            body |= {"quorum": "strict", "conflicts": "latest"}
        response = self._cluster.request("n1", "PUT", path, body)
        if response.status in (200, 201) and bucket.code:
            code = {"code": bucket.code, "after_s": 0}
            response = self._cluster.request("n1", "PUT", f"{path}/code", code)
        return response.status in (200, 201)

    def _run_steps(self) -> None:
        """Execute the steps at their planned intervals. A slow command delays the later ones."""
        previous_time = 0.0
        for step in self._plan.faults:
            self._run_workload(step.at - previous_time)
            self._steps.run_step(step)
            previous_time = step.at
        self._run_workload(self._plan.seconds - previous_time)

    def _run_workload(self, seconds: float) -> None:
        world = self._world
        deadline = world.elapsed() + seconds
        while True:
            world.schedule.spawn(self._files.run_random_operation())
            pause_s = REPORT_INTERVAL_S * self._rng.random()
            if world.elapsed() + pause_s >= deadline:
                break
            world.run_for(pause_s)
            self._checks.check_redundancy_report()
        world.run_for(max(deadline - world.elapsed(), 0.0))

    def _recover(self) -> None:
        """End all faults. The cluster must become healthy, and serve every file."""
        cluster = self._cluster
        checks = self._checks
        world = self._world
        checks.check_redundancy_report()

        def is_healthy() -> bool:
            self._operator.end_faults()  # A restarted process may inherit paused tasks.
            return checks.check_redundancy_report() and not cluster.describe_unfinished_change()

        if damaged_files := [file for file in self._files.files if file.was_damaged]:
            world.run_until(is_healthy, REPORT_INTERVAL_S, READY_TIMEOUT_S)
            checks.check_listings()
            self._operator.delete(damaged_files)
        if not world.run_until(is_healthy, REPORT_INTERVAL_S, RECOVERY_TIMEOUT_S):
            report = cluster.get_json(cluster.pick_host(), "/v1/redundancy")
            checks.record_check(
                "I15", f"Not healthy {RECOVERY_TIMEOUT_S:g} s after the last fault: {report}"
            )
            return
        checks.record_check("I15", "")
        checks.check_listings()
        checks.check_reads()
        checks.check_files_recoverable()
