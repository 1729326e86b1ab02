"""A thread is blocked only while it sleeps in an I/O call."""

import os
import threading
from collections.abc import Callable
from pathlib import Path

import pytest
from twisted.internet.task import Clock

from dynamo.runtime import blocked_threads
from dynamo.runtime.blocked_threads import (
    BlockedThreadDetector,
    IoWaits,
    read_io_wait,
    read_process_io_waits,
)
from dynamo.runtime.worker_threads import WorkerThreads
from tests.runtime.test_worker_threads import QueueReactor


@pytest.mark.parametrize(
    ("state", "function", "wakeups"),
    [
        ("D (disk sleep)", "percpu_rwsem_wait", 7),
        ("S (sleeping)", "request_wait_answer", 7),
        ("S (sleeping)", None, 7),
        ("S (sleeping)", "futex_wait_queue", None),
        ("S (sleeping)", "ep_poll", None),
        ("S (sleeping)", "pipe_write", None),
        ("S (sleeping)", "hrtimer_nanosleep", None),
        ("R (running)", "0", None),
        ("T (stopped)", "do_signal_stop", None),
    ],
)
def test_only_a_sleep_in_an_io_call_counts(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    state: str,
    function: str | None,
    wakeups: int | None,
) -> None:
    monkeypatch.setattr(blocked_threads, "PROC", tmp_path)
    folder = tmp_path / "4/task/5"
    folder.mkdir(parents=True)
    (folder / "status").write_text(
        f"Name:\tpython\nState:\t{state}\nvoluntary_ctxt_switches:\t7\n"
        "nonvoluntary_ctxt_switches:\t9\n"
    )
    if function:
        (folder / "wchan").write_text(function)
    assert read_process_io_waits(4) == ({5: wakeups} if wakeups else {})


def test_without_evidence_a_thread_counts_as_waiting(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(blocked_threads, "PROC", tmp_path)
    assert (read_io_wait(5), read_process_io_waits(4)) == (0, {4: 0})


@pytest.mark.parametrize(
    ("sample", "verdicts"),
    [
        (lambda second: {"call": 3}, "----BB"),
        (lambda second: {"call": 5 * second}, "----BB"),  # Throttled writeback.
        (lambda second: {"call": 100 * second}, "------"),  # A long call on a working disk.
        (lambda second: {second // 2: 3}, "------"),  # A series of slow calls.
        (lambda second: {} if second == 2 else {"call": 3}, "------"),
    ],
)
def test_a_thread_is_blocked_if_it_stays_asleep_in_one_call(
    sample: Callable[[int], IoWaits], verdicts: str
) -> None:
    clock = Clock()
    detector = BlockedThreadDetector(clock.seconds, lambda: sample(int(clock.seconds())))
    for verdict in verdicts:
        assert detector.check_blocked() == (verdict == "B")
        clock.advance(1)


@pytest.mark.skipif(not os.path.exists("/proc/self/wchan"), reason="needs /proc")
def test_a_real_thread_that_waits_for_a_lock_is_not_waiting_for_io() -> None:
    reactor = QueueReactor()
    threads = WorkerThreads(reactor)
    has_begun = threading.Event()
    may_end = threading.Event()
    threads.run(lambda: (has_begun.set(), may_end.wait()))
    has_begun.wait()
    try:
        assert any(not threads.read_io_waits() for _ in range(1000))
    finally:
        may_end.set()
        reactor.run_until(threads.stop())


def test_a_running_call_is_reported_with_its_number(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dynamo.runtime.worker_threads.read_io_wait", lambda thread_id: 7)
    reactor = QueueReactor()
    threads = WorkerThreads(reactor)
    first, second = (reactor.run_until(threads.run(threads.read_io_waits)) for _ in range(2))
    idle_waits = threads.read_io_waits()
    reactor.run_until(threads.stop())
    assert ([*first.values()], [*second.values()], idle_waits) == ([7], [7], {})
    assert first.keys() != second.keys()
