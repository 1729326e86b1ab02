"""Tests of the oracle's check that a read repairs the owners that answer it."""

from collections.abc import Callable
from typing import Any

import pytest
from twisted.internet.defer import Deferred, succeed

from dynamo.kernel.coordinator.read_repair import ReadRepair
from dynamo.kernel.model.record import Record
from sim.clients.http_client import Response
from sim.oracle.oracle import Oracle
from sim.oracle.read_repair import TASKS, ReadRepairChecker
from sim.world.world import World
from tests.sim.test_oracle import Run as WholeRun
from tests.sim.test_oracle_disk_registry import put
from tests.sim.test_oracle_operations import Run
from tests.sim.test_oracle_quiescent import Rest, StubNode, unchanged
from tests.support.disk import now
from tests.support.random_seeds import self_test

pytestmark = [pytest.mark.long, self_test]


class Asking(StubNode):
    """Two nodes that answer at once, and one without a part in it.

    `reads()` is called at each read, and returns the names of the nodes that answered. `refuses`
    names a node that refuses to pause its tasks.
    """

    stalled = False

    def __init__(self, reads: Callable[[], str], refuses: str = "") -> None:
        super().__init__()
        self.reads, self.refuses = reads, refuses
        self.asked: list[str] = []
        self.later: list[Callable[[], None]] = []

    def running(self) -> list[str]:
        return ["n1", "n2", "n3"]

    def present_nodes(self) -> list[str]:
        return ["n1", "n2"]

    def wait(self, done: Deferred[Any]) -> Any:
        return now(done)

    def run_for(self, seconds: float) -> None:
        while self.later:
            self.later.pop()()

    def send(self, node: str, request: bytes) -> Deferred[Response]:
        line = request.split(b" HTTP")[0].decode()
        self.asked.append(f"{node} {line}")
        if line.startswith("POST"):
            return succeed(Response(503 if node == self.refuses else 200, {}, b""))
        return succeed(Response(200, {b"x-dynamo-replicas": self.reads().encode()}, b""))


class Stale(Run):
    """A write that n1 has and n2 lacks.

    `answered` names the nodes that answer reads. `mends` is called after each read.
    """

    def __init__(self, answered: str = "n1, n2", refuses: str = "") -> None:
        super().__init__()
        self.record = put(Record(), self.write("w2"))
        self.keep("n1", self.record)
        self.mends: Callable[[], None] = lambda: None
        there: Any = Asking(lambda: self.read_now(answered), refuses)
        self.there = there
        self.checks = ReadRepairChecker(Rest(there, self.live, there, rings=unchanged(self)))

    def read_now(self, answered: str) -> str:
        self.there.later.append(self.mends)
        return answered

    def judge(self) -> list[str]:
        """Return the violations after a read was tried."""
        self.checks.pause()
        self.checks.check_repaired([self.row()])
        self.checks.resume()
        return self.broken()

    def reads(self) -> list[str]:
        return [asked for asked in self.there.asked if " GET " in asked]


def test_a_stale_owner_must_have_the_record_after_a_read() -> None:
    """Other repairs are paused at each node before the read, and resumed afterwards."""
    run = Stale()
    run.mends = lambda: run.keep("n2", run.record)
    assert run.judge() == []
    assert run.tally.exercised["I6"] == 2
    words = [asked.rsplit("/", 1)[1] for asked in run.there.asked if "POST" in asked]
    assert words == ["pause"] * 2 * len(TASKS) + ["resume"] * 2 * len(TASKS)
    assert [asked.split(" ")[:2] for asked in run.reads()] == [["n1", "GET"]]
    assert run.reads()[0].endswith("?r=2")


def test_the_check_waits_for_a_repair_that_is_still_running() -> None:
    """Here it brings the stale owner the record, so no read is needed."""
    run = Stale()
    run.there.later.append(lambda: run.keep("n2", run.record))
    assert run.judge() == []
    assert run.reads() == []


def test_an_owner_that_is_still_stale_after_a_read_is_a_violation() -> None:
    run = Stale()
    assert run.judge() == ["I6"]
    assert "n2 still has [] with context {}" in run.tally.violations[0].message


def test_after_a_read_an_owner_needs_at_least_the_whole_record() -> None:
    """A part of the record is not enough. A newer record is."""
    some = Stale()
    second = put(some.record, some.write("w3"))
    some.keep("n1", second)
    some.mends = lambda: some.keep("n2", some.record)
    assert some.judge() == ["I6"]
    later = Stale()
    later.mends = lambda: later.keep("n2", Record({"n1": 1}))
    assert later.judge() == []


@pytest.mark.parametrize("why", ["late", "held", "stalled", "equal", "not paused"])
def test_an_owner_that_a_read_cannot_repair_is_no_violation(why: str) -> None:
    """For example, the owner did not answer, or its disk is stalled."""
    run = Stale("n1" if why == "late" else "n1, n2", "n2" if why == "not paused" else "")
    if why == "held":
        run.keep("n2", run.record, table="held")
    if why == "equal":
        run.keep("n2", run.record)
    run.there.stalled = why == "stalled"
    if why == "not paused":
        assert run.judge() == ["I15"], "nor does it let go on"
    else:
        assert run.judge() == []
    assert bool(run.reads()) == (why == "late")


def cut(world: World, oracle: Oracle) -> None:
    """Partition a node from the others until all clients have finished."""
    here = [world.hosts["n3"].machine.ip]
    there = [host.machine.ip for host in world.hosts.values()]
    for path in (*world.network.paths(here, there), *world.network.paths(there, here)):
        world.schedule.callLater(1.0, setattr, path, "cut", True)
        world.schedule.callLater(8.0, world.network.open, path)


def test_nodes_without_read_repair_are_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """Hints and anti-entropy would repair everything later."""
    monkeypatch.setattr(ReadRepair, "repair", lambda *read: None)
    assert WholeRun(3, cut).broken() == {"I6"}
