"""Tests of the oracle's check that Merkle trees differ where the records of two owners differ."""

from functools import partial
from types import SimpleNamespace

import pytest

from dynamo.kernel.merkle import fingerprint
from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.records import key_index, row_keys
from dynamo.kernel.storage.records.key_index import IndexEntry
from dynamo.kernel.storage.records.merkle_index import MerkleIndex
from sim.oracle.merkle import CHECK_INTERVAL_S, MerkleTreeChecker
from sim.world.memory_tables import DriveReadHandle, MemoryTable, StoreView
from tests.sim.test_oracle_disk_registry import MADE
from tests.sim.test_oracle_ring_changes import STEADY, Changing
from tests.support.random_seeds import self_test

pytestmark = [pytest.mark.long, self_test]


class Compared(Changing):
    """Three owners. Their trees only learn of a record through `count`."""

    def __init__(self) -> None:
        super().__init__()
        self.adopt(STEADY)
        self.rotten: set[str] = set()
        self.trees = {name: MerkleIndex(16, lambda bucket_id: 3) for name in self.names}
        for name, host in self.world.hosts.items():
            self.trees[name].is_started, self.trees[name].cursor = True, None
            host.node.merkle_index = self.trees[name]
            host.machine = SimpleNamespace(paused=False, event_cost_s=0.0)
            host.drive = SimpleNamespace(stalled=False, slowdown=1.0, view=partial(self.disk, name))
            host.start_count = 1
        self.checks = MerkleTreeChecker(self.rings)

    def count(self, at: str, record: Record) -> None:
        """Enter a record into the tree of a node."""
        where = key_index.index_row(MADE.bucket_id, b"k")
        number = fingerprint(where, record)
        self.trees[at].apply([(where, IndexEntry(MADE.bucket_id, b"k", number), number)])

    def disk(self, name: str) -> StoreView:
        """Return a view of a node's disk that shows only corrupt rows."""
        row = row_keys.row_key(MADE.bucket_id, b"k")
        data = b"not what was stored" if name in self.rotten else None
        return StoreView({"records": MemoryTable({row: data} if data else {})}, DriveReadHandle())

    def look(self) -> list[str]:
        """Return the violations after one more check."""
        self.world.schedule.now += CHECK_INTERVAL_S
        self.checks.poll()
        return self.broken()


def differing(run: Compared) -> tuple[Record, Record]:
    """Give n1 and n2 records without versions, of which n1's knows more."""
    run.put("n3")  # The oracle only judges keys that a client has written.
    less, more = Record({"n1": 1}), Record({"n1": 2})
    run.keep("n1", more)
    run.keep("n2", less)
    return more, less


def test_trees_that_differ_where_records_differ_are_no_violation() -> None:
    run = Compared()
    more, less = differing(run)
    run.count("n1", more)
    run.count("n2", less)
    assert run.look() == []
    assert run.look() == []
    assert run.tally.exercised["I6"] == 3


def test_equal_trees_over_different_records_are_a_violation() -> None:
    """Trees learn of a commit a little later.

    So the oracle reports it at the second check, and only once.
    """
    run = Compared()
    more, less = differing(run)
    for name in ("n1", "n2"):
        run.count(name, less)
    assert run.look() == []
    run.keep("n1", more)
    assert run.look() == [], "they were stored anew"
    assert run.look() == ["I6"]
    told = run.tally.violations[0].message
    assert "n1 and n2 are equal" in told
    assert "n1 has [] with context {n1:2} and n2 has [] with context {n1:1}" in told
    assert run.look() == ["I6"]


def test_equal_trees_over_equal_records_are_no_violation() -> None:
    run = Compared()
    record = run.put("n1", "n2", "n3")
    for name in ("n1", "n2"):
        run.count(name, record)
    assert [run.look() for _ in range(3)][-1] == []
    assert run.tally.exercised["I6"] == 0


@pytest.mark.parametrize(
    "why", ["paused", "slow", "stalled", "uncounted", "damaged", "rotten", "behind"]
)
def test_the_tree_of_a_node_that_does_not_work_normally_is_not_judged(why: str) -> None:
    """Once the node works again, two checks in a row have to find the difference."""
    run = Compared()
    differing(run)
    host, layout = run.world.hosts["n1"], run.views["n1"].layout
    host.machine.paused = why == "paused"
    host.machine.event_cost_s = 0.1 if why == "slow" else 0.0
    host.drive.stalled = why == "stalled"
    if why == "uncounted":
        run.trees["n1"].cursor = b""
    if why == "damaged":
        run.live.damaged_starts["n1"] = 1
    if why == "rotten":
        run.rotten.add("n1")
    if why == "behind":
        run.views["n1"].layout = None
    run.keep("n3", Record({"n1": 2}), table="held")
    assert [run.look() for _ in range(4)][-1] == ["I6"], "n2 and n3 alone"
    host.machine.paused, host.machine.event_cost_s, host.drive.stalled = False, 0.0, False
    run.trees["n1"].cursor, host.start_count = None, 2
    run.views["n1"].layout = layout
    run.rotten.clear()
    before = len(run.broken())
    assert len(run.look()) == before
    assert len(run.look()) > before
