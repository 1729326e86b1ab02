"""Executes a combined run: store files, apply the steps, follow the advice, check the result."""

from collections import Counter
from functools import partial
from hashlib import sha256
from random import Random
from typing import Any

from sim.combined import (
    commands,
    diagnosis,
    directories,
    faults,
    mistakes,
    overwrites,
    transfers,
)
from sim.combined.access_check import AccessCheck
from sim.combined.bulk_deletes import BulkDeleteClient
from sim.combined.client import FileClient, list_served
from sim.combined.cluster import (
    ADMIN_TOKEN,
    KEY_SECRET,
    OWNER_KEY,
    REQUEST_TIMEOUT_S,
    OperatedCluster,
)
from sim.combined.collisions import CollisionWatch
from sim.combined.durability import DurabilityChecker
from sim.combined.final_check import FinalCheck
from sim.combined.founding import FoundingWatch
from sim.combined.known_losses import LossWatch
from sim.combined.ledger import Ledger
from sim.combined.moves import MoveClient
from sim.combined.overlaps import OverlapRecorder
from sim.combined.plan import DAY_S, OPTIONS
from sim.combined.remedies import SimulatedOperator
from sim.combined.sizes import using_sizes
from sim.combined.tolerance_check import ToleranceCheck
from sim.outcome import Outcome
from sim.world.plan import Plan
from sim.world.tally import InvariantTally
from sim.world.world import S3_PORT, World

INVARIANTS = ("I1", "I3", "I12", "I15", *(f"I{n}" for n in (26, 27, 28, 29, 31, 32, 33, 36, 37)))
"""The invariants that these runs test."""

KINDS = (
    *(*faults.KINDS, *directories.KINDS, *commands.KINDS, *mistakes.KINDS),
    *(*overwrites.KINDS, *transfers.KINDS),
)

ANNOUNCED_KINDS = frozenset((*commands.KINDS, "host_down", "disk_down", "empty_disk")).union(
    ("read_errors", "misread", "corrupt", "fill")
) - {"set_n"}
"""The steps under which a report of the redundancy must be true at any time. Others can keep a
node from knowing the facts, so that only the final report is checked."""

SECRET = sha256(b"the first secret of every simulated cluster").hexdigest()
INITIAL_FILES = 16
OPERATIONS_PER_S = 1.5
READY_TIMEOUT_S = 60.0
REPORT_INTERVAL_S = 3.0
REBUILD_AFTER_S = 4.0


def make_settings(plan: Plan) -> dict[str, Any]:
    has_expiry = "lifecycle" in plan.features or "trial_machine" in plan.features
    return {
        "access": "keys" if "keys" in plan.features else "open",
        "tls": {"required": False},
        "listen": {"s3": S3_PORT},
        "cluster": {
            "partitions": 16 if plan.disks else 8,
            "admin_token": ADMIN_TOKEN if "keys" in plan.features else None,
            # A secret enables TLS, which takes a fifth of the time.
            "secret": SECRET if "rotation" in plan.features else None,
        },
        "limits": {"request_timeout": 5.0, "shutdown_grace": 5.0}
        | ({"deleted_bucket_grace": DAY_S} if "lifecycle" in plan.features else {}),
        "repair": {
            "interval": 60.0,
            "rebuild_after": REBUILD_AFTER_S if "eviction" in plan.features else None,
        },
        "lifecycle": {"day_seconds": DAY_S} if has_expiry else {},
        "bootstrap": {"buckets": [b.name for b in plan.operator_buckets if b.is_bootstrapped]}
        | ({"key_id": OWNER_KEY, "key_secret": KEY_SECRET} if "keys" in plan.features else {}),
    }


def _is_idle(client: FileClient | MoveClient) -> bool:
    return not client.pending_count


class CombinedRun:
    def __init__(self, plan: Plan, world: World, tally: InvariantTally) -> None:
        self._plan = plan
        self._world = world
        self._tally = tally
        self._rng = Random(f"{plan.seed}:pace")
        self._ledger = ledger = Ledger(plan.operator_buckets)
        self._cluster = cluster = OperatedCluster(world, plan.chunk_bytes)
        self._client = client = FileClient(cluster, ledger, plan)
        self._checks = checks = DurabilityChecker(cluster, ledger, tally, plan)
        self._collisions = collisions = CollisionWatch(cluster, ledger, checks)
        cluster.start_observer = founding = FoundingWatch(cluster, checks)
        cluster.observer = self._losses = LossWatch(cluster, ledger, checks, founding)
        self._mover = MoveClient(cluster, ledger, checks, plan)
        self._deleter = BulkDeleteClient(cluster, ledger, checks, plan)
        transfer_client = transfers.TransferClient(cluster, ledger, checks, self._mover, plan)
        self._clients = client, self._mover, self._deleter, transfer_client
        self._commands = commands.CommandRunner(cluster, ledger, checks)
        self._faults = faults.FaultRunner(cluster)
        runners: dict[tuple[str, ...], faults.StepRunner | transfers.TransferClient] = {
            faults.KINDS: self._faults,
            commands.KINDS: self._commands,
            directories.KINDS: directories.DirectoryRunner(cluster, ledger, checks, collisions),
            diagnosis.KINDS: diagnosis.DiagnosisRunner(self._commands, ledger, checks),
            overwrites.KINDS: overwrites.OverwriteRunner(cluster, ledger, client, checks),
            mistakes.KINDS: mistakes.MistakeRunner(cluster, ledger, client, checks),
            transfers.KINDS: transfer_client,
        }
        self.runners = {kind: runner for kinds, runner in runners.items() for kind in kinds}
        self._final_check = FinalCheck(cluster, ledger, client, checks)
        self._operator = SimulatedOperator(
            cluster, ledger, client, checks, self._commands, collisions, self._losses
        )
        self._overlaps = OverlapRecorder()
        self._step_counts: Counter[str] = Counter()
        self._has_workload = True

    def outcome(self) -> Outcome:
        operator = self._operator
        with self._checks.journal_gaps.watching():
            self._cluster.start()
            self._checks.start()
            self._collisions.start()
            if is_ready := self._prepare():
                self._run_steps()
            faults_ended_at = self._world.elapsed()
            if is_ready and operator.finish_changes(self._check_report) and operator.await_health():
                self._check_result()
        return Outcome(
            seed=self._plan.seed,
            size=len(self._world.present_nodes()),
            seconds=self._world.elapsed(),
            operations=sum((client.response_counts for client in self._clients), Counter()),
            faults=self._step_counts,
            tally=self._tally,
            excused=self._checks.excused,
            covered=self._checks.covered,
            writes=self._final_check.write_counts,
            settle_time_s=self._world.elapsed() - faults_ended_at,
            overlaps=self._overlaps.list_pairs(),
        )

    def _check_result(self) -> None:
        final_check = self._final_check
        self._checks.check_recoverable("A node has erased")
        self._losses.check_reports()
        access_check = AccessCheck(self._cluster, self._ledger, self._checks)
        access_check.check_buckets()
        final_check.run()
        self._mover.check()
        access_check.check_keys()
        if self._rng.random() < 0.6:
            final_check.check_restored(self._operator.restore_set_aside())
        with using_sizes({"kernel:ABANDONED_CHECKS": 1}):  # An idle transfer has an hour otherwise.
            final_check.check_space(self._operator)
        ToleranceCheck(self._cluster, self._ledger, self._checks).run()

    def _prepare(self) -> bool:
        world = self._world
        features = self._plan.features
        buckets = self._ledger.buckets

        def is_ready() -> bool:
            return (
                not self._cluster.describe_unfinished_change()
                and all(world.node(name).view.joined for name in world.running())
                and all(
                    self._commands.create_bucket(bucket, has_expiry="lifecycle" in features)
                    for bucket in buckets
                )
                and ("settings" not in features or self._commands.create_keys())
            )

        if not world.run_until(is_ready, 1.0, READY_TIMEOUT_S):
            self._checks.record_check(
                "I15", f"The new cluster was not ready after {READY_TIMEOUT_S:g} s."
            )
            return False
        open_buckets = self._ledger.list_open_buckets()
        for number in range(INITIAL_FILES):
            world.schedule.spawn(self._client.create(open_buckets[number % len(open_buckets)]))
            world.run_for(0.05)
        world.run_for(self._rng.choice((0.5, 4.0)))  # Some runs start while erasure coding.
        self._checks.record_first_writes()
        self._losses.start()
        for feature in OPTIONS.keys() & features:
            self._overlaps.add_feature(feature)
        return True

    def _run_steps(self) -> None:
        """Execute the steps at their planned intervals. A slow command delays the later ones."""
        world = self._world
        self._send_operations()
        self._mover.start()
        self._deleter.start()
        previous_time = 0.0
        for step in self._plan.faults:
            self._wait(step.at - previous_time)
            self._mover.prepare_for(step)
            started_at = world.elapsed()
            description = f"{step.kind} {', '.join(step.targets)} for {step.seconds:g} s"
            world.trace.add("fault", description)
            if self.runners[step.kind].run_step(step):
                self._step_counts[step.kind] += 1
                self._overlaps.add_step(step, started_at)
            else:
                world.trace.add("fault", f"{step.kind} had no effect")
            self._cluster.supervise()
            previous_time = step.at
        self._wait(self._plan.seconds - previous_time)
        self._faults.heal_links()
        self._has_workload = self._mover.is_active = self._deleter.is_active = False
        for client in self._clients:
            world.run_until(partial(_is_idle, client), 0.5, 10 * REQUEST_TIMEOUT_S)
        world.trace.add("sim", "all steps are over")

    def _send_operations(self) -> None:
        if self._has_workload:
            schedule = self._world.schedule
            schedule.callLater(self._rng.expovariate(OPERATIONS_PER_S), self._send_operations)
            schedule.spawn(self._client.run_random_operation())

    def _wait(self, seconds: float) -> None:
        world = self._world
        deadline = world.elapsed() + seconds
        while (
            world.elapsed() + (pause_s := REPORT_INTERVAL_S * self._rng.uniform(0.3, 1)) < deadline
        ):
            world.run_for(pause_s)
            self._check_report()
            self._probe_purged_write()
            self._collisions.resolve()
        world.run_for(max(deadline - world.elapsed(), 0.0))

    def _check_report(self) -> None:
        if "single_writes" in self._plan.features:
            self._checks.record_skip("I27", "report beside single writes")
        elif not ANNOUNCED_KINDS.issuperset(self._step_counts):
            self._checks.record_skip("I27", "report after an unannounced fault")
        else:
            self._checks.check_redundancy_report(self._cluster.pick_active_host())

    def _probe_purged_write(self) -> None:
        """Check that one outdated directory, which reaches the others, serves no deleted file."""
        checks = self._checks
        writes = [write for write in checks.purged_writes if not write.return_excuse]
        is_connected = self._step_counts.keys().isdisjoint(faults.KINDS)
        if not writes:
            return
        if not is_connected or len(checks.damaged_hosts) != 1:
            checks.record_skip("I3", "probe after a second fault")
            return
        write = self._rng.choice(writes)
        machines = [name for name, host in self._world.hosts.items() if host.node]
        if len(self._cluster.active_hosts()) > 1 and write.file.bucket.n > 1:
            machine = self._rng.choice(machines)
            response = self._world.schedule.wait(self._client.read(machine, write, "r=1"))
            is_back = write in list_served(write.file, response)
            checks.record_check("I3", f"{machine} serves the purged {write}." if is_back else "")
