"""The task `retention` keeps the index in memory, and loads it after a start."""

from typing import Any

import pytest
from twisted.internet.defer import Deferred

from dynamo.kernel.repair.index_retention import (
    LOADED_AT_ONCE,
    MISSING_COST,
    TOUCHED_AT_ONCE,
    TOUCHES,
    IndexCacheWarmer,
    count_io_pages,
)
from dynamo.kernel.storage.disk.engine import TouchedPages
from dynamo.kernel.storage.disk.preloader import Preloader
from dynamo.runtime.worker_threads import run_inline
from sim.world.memory_engine import MemoryEngine
from tests.support.disk import build_records, now
from tests.support.memory_chunks import MemoryChunks


class PagedEngine(MemoryEngine):
    """An engine whose tables have so many pages. It notes which of them are touched."""

    def __init__(self, **sizes: int) -> None:
        super().__init__()
        self.sizes = sizes
        self.in_memory: set[tuple[str, int]] = set()
        self.touched: list[tuple[str, int]] = []

    def touch_index(self, table: str, start: bytes, count: int) -> TouchedPages:
        first, size = int(start or b"0"), self.sizes[table]
        stop = min(first + count, size)
        pages = [(table, number) for number in range(first, stop)]
        missing = len(set(pages) - self.in_memory)
        self.in_memory.update(pages)
        self.touched += pages
        return TouchedPages(b"%d" % stop if stop < size else b"", len(pages), missing)


class Machine(Preloader):
    """A node with an index of `records` and `bodies`, and what it finds out about its disk."""

    has_recent_miss = True
    is_needed = False

    def __init__(self, records: int = 1000, bodies: int = 500, **more: Any) -> None:
        super().__init__(run_inline, lambda: 0.0)
        self.engine = PagedEngine(records=records, bodies=bodies)
        self.all = [("records", n) for n in range(records)] + [("bodies", n) for n in range(bodies)]
        self.moved = 10_000
        store = build_records(self.engine, MemoryChunks(), preloader=self)
        self.task = IndexCacheWarmer(store, lambda: self.moved, **more)

    def step(self) -> bool:
        return now(Deferred.fromCoroutine(self.task.step()))

    def touch(self) -> list[tuple[str, int]]:
        """Let the task work until it is idle. Return the pages that it has touched."""
        self.engine.touched.clear()
        for _ in range(10_000):
            if not self.step():
                return self.engine.touched
        raise AssertionError("The task never ends.")

    def load_all(self) -> None:
        """Let the task load the index and reach its usual pace."""
        self.touch()
        assert self.engine.in_memory == set(self.all)
        assert self.touch() == []


def test_after_a_start_the_whole_index_is_loaded_once() -> None:
    machine = Machine()
    machine.moved = 0
    assert machine.touch() == machine.all
    assert machine.touch() == []


def test_a_step_loads_few_pages() -> None:
    machine = Machine()
    assert machine.step()
    assert len(machine.engine.touched) == LOADED_AT_ONCE


def test_while_everything_is_in_memory_nothing_is_touched() -> None:
    """What the node has written until then does not count later."""
    machine = Machine()
    machine.load_all()
    machine.has_recent_miss = False
    for _ in range(5):
        machine.moved += 1000
        assert machine.touch() == []
    machine.has_recent_miss = True
    assert machine.touch() == []


@pytest.mark.parametrize("moved", [1, 100, 300, 700])
def test_index_touch_rate_grows_with_page_traffic(moved: int) -> None:
    """The task goes on where it stopped, so all pages have their turn."""
    machine = Machine()
    machine.load_all()
    machine.moved += moved
    touched = machine.touch()
    assert TOUCHES * moved <= len(touched) < TOUCHES * moved + TOUCHED_AT_ONCE
    assert touched == (machine.all * 10)[: len(touched)]


def test_a_small_index_is_not_touched_again_and_again() -> None:
    machine = Machine(records=2, bodies=1)
    machine.load_all()
    machine.moved += 5000
    touched = machine.touch()
    assert set(touched) == set(machine.all)
    assert len(touched) < 2 * len(machine.all)


def test_page_traffic_during_the_initial_load_is_not_counted() -> None:
    machine = Machine()
    while not machine.task.is_loaded:
        machine.step()
        machine.moved += LOADED_AT_ONCE
    machine.engine.touched.clear()
    machine.step()
    assert len(machine.engine.touched) <= TOUCHES * LOADED_AT_ONCE


def test_page_miss_costs_as_much_as_many_touches() -> None:
    """If the index is larger than the memory, the disk has little more to read."""
    machine = Machine()
    machine.load_all()
    loaded = 0
    for _ in range(200):
        machine.engine.in_memory.clear()
        machine.moved += 10
        loaded += len(machine.touch())
    assert 0 < loaded <= 200 * 10 / MISSING_COST


def test_a_slow_disk_does_not_load_the_whole_index_at_once() -> None:
    """It loads a few pages while it reads many others. When it is fast, it loads the rest."""
    machine = Machine()
    machine.is_needed = True
    machine.moved = 0
    assert machine.touch() == []
    loaded = 0
    for _ in range(50):
        machine.moved += 40
        found = len(machine.touch())
        assert found <= LOADED_AT_ONCE
        loaded += found
    assert 0 < loaded <= 50 * 40 / MISSING_COST
    machine.is_needed = False
    machine.load_all()


def test_an_index_that_is_larger_than_the_memory_is_loaded_in_part() -> None:
    machine = Machine(loaded_max=320)
    machine.moved = 0
    assert machine.touch() == machine.all[:320]


@pytest.mark.parametrize(("records", "bodies"), [(0, 0), (0, 9), (9, 0)])
def test_an_empty_table_does_not_keep_the_task_busy(records: int, bodies: int) -> None:
    machine = Machine(records, bodies)
    machine.load_all()
    machine.moved += 20
    machine.touch()
    assert machine.touch() == []


def test_the_system_counts_what_this_process_reads_and_writes() -> None:
    assert 0 <= count_io_pages() <= count_io_pages()
