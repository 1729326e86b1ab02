"""Tests of the oracle on whole runs. It finds bugs of nodes, and does not report mere faults."""

from collections.abc import Callable, Sequence
from functools import cache
from random import Random
from typing import Any

import pytest

from dynamo.kernel.coordinator.replication import ReplicaFanOut, RingWriteState
from dynamo.kernel.repair.scrub import Scrubber
from dynamo.kernel.storage.records.record_rows import RECORDS, load_owned, put_record
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.rest.forms.files import FileFormRoutes
from sim.clients.clients import WorkloadRunner
from sim.clients.workload import draw_workload
from sim.oracle.invariants import INVARIANTS
from sim.oracle.oracle import Oracle
from sim.oracle.pending_hints import PendingHintChecker
from sim.world.history import History
from sim.world.plan import Plan, PlanParameters
from sim.world.tally import InvariantTally
from sim.world.world import World
from tests.support.random_seeds import self_test

pytestmark = pytest.mark.long

QUIET: dict[str, dict[str, Any]] = {
    "cluster": {"partitions": 128},
    "log": {"level": "critical"},
    "repair": {"scrub_interval": 10.0},
}
EVERY_RUN = {"I1", "I2", "I3", "I5", "I6", "I7", "I8", "I9", "I10", "I12", "I13", "I14"}


class Run:
    """A few seconds of five nodes and four clients.

    `fault(world, oracle)` is called at the beginning.
    """

    def __init__(self, seed: int, fault: Callable[[World, Oracle], None] | None = None) -> None:
        self.world = world = World(seed, 5, settings=QUIET, traced=True)
        self.tally, history = InvariantTally(), History()
        rng = Random(f"{seed}:plan")
        operations = draw_workload(rng, PlanParameters(seed, world.names, 4, 6), rate=25)
        plan = Plan(
            seed=seed, size=5, clients=4, seconds=6, operations=operations, faults=()
        )  # fmt: skip
        self.clients = WorkloadRunner(world, plan, history)
        self.oracle = Oracle(world, history, self.tally, self.clients)
        for name in world.names:
            world.start(name)
        world.run_for(8)
        self.clients.create_buckets()
        if fault is None:
            world.calm_since = world.schedule.now - 100
        else:
            fault(world, self.oracle)
        self.clients.schedule_operations()
        world.run_for(6)
        world.schedule.run_while(lambda: not self.clients.is_idle(), world.schedule.now + 20)
        assert self.clients.is_idle()
        self.oracle.settle(inject_bit_rot=self.rot)

    def rot(self) -> None:
        """Flip a bit in a record that other nodes have too. From now on, all disks are scrubbed."""
        others = [host.drive.view() for host in self.world.hosts.values() if host.name != "n2"]

        def elsewhere(table: str, row: bytes, value: bytes) -> bool:
            return any(view.get(table, row) == value for view in others)

        assert self.world.hosts["n2"].drive.flip_record_bit(Random(1), elsewhere)
        self.oracle.record_data_loss("n2", is_detectable=True)
        for name in self.world.running():
            self.world.node(name).background.runner.resume("scrub")

    def broken(self) -> set[str]:
        return {violation.invariant for violation in self.tally.violations}


def kill(world: World, oracle: Oracle) -> None:
    world.schedule.callLater(1.0, world.kill, "n2")
    world.schedule.callLater(4.0, world.start, "n2")


def cut(world: World, oracle: Oracle) -> None:
    here = [world.hosts["n3"].machine.ip]
    there = [world.hosts[name].machine.ip for name in world.names]
    for path in (*world.network.paths(here, there), *world.network.paths(there, here)):
        world.schedule.callLater(1.0, setattr, path, "cut", True)
        world.schedule.callLater(4.0, world.network.open, path)


def wipe(world: World, oracle: Oracle) -> None:
    def lose() -> None:
        world.kill("n4")
        world.hosts["n4"].drive.wipe()
        oracle.record_data_loss("n4")

    world.schedule.callLater(1.0, lose)
    world.schedule.callLater(3.0, world.start, "n4")


@cache
def first_run(fault: Any) -> Run:
    """Return the run of the first seed with a fault. Tests share it."""
    return Run(1, fault)


@pytest.mark.parametrize(
    "fault", [None, kill, *(pytest.param(fault, marks=pytest.mark.long) for fault in (cut, wipe))]
)
def test_one_fault_violates_no_invariant(fault: Any) -> None:
    """Every invariant that such a run can test was tested."""
    run = first_run(fault)
    assert [v.message for v in run.tally.violations] == []
    assert set(run.tally.exercised) >= EVERY_RUN | ({"I15"} if fault is None else set())
    assert set(run.tally.exercised) <= set(INVARIANTS)


@self_test
def test_the_same_seed_gives_the_same_trace() -> None:
    first, second = first_run(kill), Run(1, kill)
    assert first.world.trace.digest() == second.world.trace.digest()
    assert first.tally == second.tally


@self_test
def test_acknowledging_a_write_without_sending_it_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def begin(self: ReplicaFanOut, record: Any, is_stored: bool = False) -> None:
        self.record, self.acks = record, {self._replication.view.name: record.context}
        self.outcome.callback(None)
        self.finish()

    monkeypatch.setattr(ReplicaFanOut, "start", begin)
    assert run_is_broken() >= {"I10", "I9"}


@self_test
def test_a_merge_that_forgets_the_old_record_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """The replica replaces its record with the one that it receives."""

    def merge(self: RecordStore, merging: Any, txn: Any, effects: Any, **_: Any) -> Any:
        bucket, key, new, _ = merging
        put_record(txn, effects, RECORDS, bucket, key, load_owned(txn, bucket, key), new)
        return new

    monkeypatch.setattr(RecordStore, "_merge", merge)
    assert run_is_broken(cut) >= {"I7"}


@self_test
def test_a_write_that_ignores_its_context_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """The versions that the client had read stay beside the new one."""

    async def context(self: Any, fields: Any, bucket: str, key: str) -> Any:
        return {}

    monkeypatch.setattr(FileFormRoutes, "_read_context", context)
    assert run_is_broken() >= {"I8", "I3"}


@self_test
def test_a_scrub_that_does_nothing_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    async def step(self: Scrubber) -> bool:
        return False

    monkeypatch.setattr(Scrubber, "step", step)
    assert run_is_broken() == {"I6"}


@self_test
@pytest.mark.parametrize("checks_read_repair", [True, False])
def test_some_runs_leave_repairs_to_anti_entropy(
    monkeypatch: pytest.MonkeyPatch, checks_read_repair: bool
) -> None:
    """Hints for a killed node are not stored here.

    If read repair is not to help, nobody reads the keys that the node lacks before the cluster is
    at rest.
    """
    asked: list[bytes] = []

    def away(world: World, oracle: Oracle) -> None:
        world.schedule.callLater(3.9, world.kill, "n5")
        world.schedule.callLater(5.9, world.start, "n5")
        oracle.checks_read_repair = checks_read_repair

    def forget(self: ReplicaFanOut, owner: str, ring: RingWriteState, **_: bool) -> None:
        pass

    def readable(self: PendingHintChecker, rows: Sequence[bytes]) -> None:
        asked.extend(rows)

    monkeypatch.setattr(ReplicaFanOut, "_hand_off", forget)
    monkeypatch.setattr(PendingHintChecker, "check_readable", readable)
    assert run_is_broken(away) == set()
    assert bool(asked) == checks_read_repair


def run_is_broken(fault: Any = None) -> set[str]:
    return Run(3, fault).broken()
