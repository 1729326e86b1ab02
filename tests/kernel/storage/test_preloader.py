"""A node that finds its disk slow reads from it in other threads."""

from collections.abc import Callable

import pytest
from twisted.internet.defer import Deferred

from dynamo.kernel.storage.disk.preloader import (
    CACHE_HIT_MAX_S,
    FAST_S,
    QUIET_S,
    SLOW_S,
    STALL_S,
    Preloader,
)
from dynamo.runtime.worker_threads import run_inline
from tests.support.disk import failing, now


class TimedDisk:
    """A disk on which each page takes as long as the test says."""

    def __init__(self) -> None:
        self.time = 100.0
        self.pages = 7
        self.preloader = Preloader(run_inline, lambda: self.time, lambda: self.pages)

        self.read(0.1e-3, pages=0)

    def read(self, seconds: float, pages: int = 1) -> None:
        """Read in the calling thread."""
        began = self.time
        self.wait(seconds, pages)
        self.preloader.record_read(began)

    def load(self, seconds: float, *, busy: float = 0.0) -> None:
        """Read a row in another thread, which waits for so many seconds for the disk if the row is
        not in memory, and each time for `busy` seconds for Python's lock."""
        missing = [seconds]

        def read() -> None:
            self.time += busy
            while missing:
                self.wait(missing.pop(), 1)

        now(self.preloader.load(read))

    def wait(self, seconds: float, pages: int) -> None:
        self.time += seconds * pages
        self.pages += pages


def test_a_disk_that_answers_slowly_needs_other_threads_until_it_is_fast_again() -> None:
    disk = TimedDisk()
    for _ in range(5):
        disk.read(10 * SLOW_S)
    assert disk.preloader.is_needed
    disk.time += QUIET_S / 2
    for _ in range(500):
        disk.load(FAST_S / 5)
        disk.time += QUIET_S / 500
    assert not disk.preloader.is_needed


def test_gil_wait_is_not_mistaken_for_a_slow_disk() -> None:
    """Otherwise a node that uses other threads once would use them for as long as it is busy."""
    disk = TimedDisk()
    for _ in range(5):
        disk.read(10 * SLOW_S)
    for _ in range(500):
        disk.load(FAST_S / 5, busy=2 * SLOW_S)
    assert not disk.preloader.is_needed


def test_a_disk_that_stays_slow_is_always_read_in_other_threads() -> None:
    disk = TimedDisk()
    for _ in range(50):
        disk.read(2 * SLOW_S)
    for _ in range(500):
        disk.load(2 * SLOW_S, busy=SLOW_S)
        assert disk.preloader.is_needed


def test_a_fast_disk_is_read_in_the_reactors_thread_although_a_read_has_many_pages() -> None:
    disk = TimedDisk()
    for _ in range(100):
        disk.read(0.15e-3, pages=60)
    assert not disk.preloader.is_needed


def test_a_wait_for_the_cpu_is_not_mistaken_for_a_slow_disk() -> None:
    disk = TimedDisk()
    for _ in range(100):
        disk.read(10.0, pages=0)
    assert not disk.preloader.is_needed


def test_a_call_reads_once_and_can_show_that_the_disk_is_slow() -> None:
    """The scrub gives back the memory of what it has read, so a second read would wait again."""
    disk, reads = TimedDisk(), []
    disk.load(0.1e-3)

    def read() -> None:
        reads.append("row")
        disk.wait(10 * SLOW_S, 1)

    for number in range(1, 20):
        now(disk.preloader.call(read))
        assert len(reads) == number
    assert disk.preloader.is_needed


def test_a_disk_that_is_slow_now_and_then_stays_slow() -> None:
    """Otherwise the reactor's thread would meet each long wait."""
    disk = TimedDisk()
    disk.read(40 * SLOW_S)
    for number in range(1000):
        disk.load(STALL_S * 1.1 if number % 50 == 0 else FAST_S / 5)
        assert disk.preloader.is_needed


def test_if_everything_is_in_memory_the_reactors_thread_reads_again() -> None:
    """A slow disk does no harm then."""
    disk = TimedDisk()
    for _ in range(9):
        disk.read(10 * SLOW_S)
    disk.time += QUIET_S / 2
    disk.load(10 * SLOW_S)
    disk.time += QUIET_S * 0.9
    assert disk.preloader.is_needed
    disk.load(CACHE_HIT_MAX_S / 2)
    disk.time += QUIET_S * 0.2
    assert not disk.preloader.is_needed


def test_the_index_is_cold_until_nearly_all_records_are_in_memory() -> None:
    """One wait in the reactor's thread is enough to let other threads read the records again."""
    disk = TimedDisk()

    def read_records(count: int) -> None:
        for _ in range(count):
            disk.preloader.measure_index_read(lambda: None)

    read_records(20)
    assert disk.preloader.is_index_cold
    read_records(200)
    assert not disk.preloader.is_index_cold
    disk.load(10 * SLOW_S)  # This was a body, which another thread has read.
    assert not disk.preloader.is_index_cold
    disk.read(10 * SLOW_S)
    assert disk.preloader.is_index_cold


def test_only_a_missing_page_beyond_those_of_the_body_shows_that_the_index_is_cold() -> None:
    disk = TimedDisk()
    for _ in range(400):
        disk.preloader.measure_index_read(lambda: None)
    for body_pages, is_cold in ((3, False), (2, True)):
        began = disk.time
        disk.wait(2 * CACHE_HIT_MAX_S, 3)
        disk.preloader.record_read(began, body_pages)
        assert disk.preloader.is_index_cold is is_cold


def test_disk_read_flag_clears_after_a_period_without_disk_waits() -> None:
    disk = TimedDisk()
    assert not disk.preloader.has_recent_miss
    waits: list[Callable[[], None]] = [
        lambda: disk.read(2 * CACHE_HIT_MAX_S),
        lambda: disk.load(2 * CACHE_HIT_MAX_S),
        lambda: disk.preloader.record_prefetch(disk.time, has_ended=True),
    ]
    for wait in waits:
        wait()
        disk.time += 0.9 * QUIET_S
        disk.read(10.0 * CACHE_HIT_MAX_S, pages=0)
        assert disk.preloader.has_recent_miss
        disk.time += 0.2 * QUIET_S
        assert not disk.preloader.has_recent_miss


@pytest.mark.parametrize("has_ended", [True, False])
def test_a_read_in_the_background_shows_a_slow_disk_only_if_the_thread_had_to_wait(
    has_ended: bool,
) -> None:
    """Otherwise the thread may have come back late for other reasons."""
    disk = TimedDisk()
    for _ in range(9):
        began = disk.time
        disk.time += 10 * SLOW_S
        disk.preloader.record_prefetch(began, has_ended)
    assert disk.preloader.is_needed is not has_ended


def test_a_load_never_fails_and_a_call_does() -> None:
    """A caller that needs the row reads it again, and meets the error then."""
    preloader = Preloader(run_inline)
    assert now(preloader.load(lambda: 1 // 0)) is None
    assert isinstance(failing(lambda: preloader.call(lambda: 1 // 0)), ZeroDivisionError)


def test_a_real_disk_is_measured_with_the_pages_that_a_thread_has_waited_for() -> None:
    """Reading from memory waits for none."""
    calls: list[Callable[[], object]] = []

    def run[T](call: Callable[[], T], /) -> Deferred[T]:
        calls.append(call)
        return run_inline(call)

    preloader = Preloader(run)
    for _ in range(10):
        assert now(preloader.call(lambda: sum(range(10_000)))) == 49_995_000
    assert len(calls) == 10
    assert not preloader.is_needed
