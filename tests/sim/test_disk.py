"""Tests of the simulated disk: what crashes and faults leave on it, and when it answers."""

import gc
import resource
from collections import Counter
from collections.abc import Callable
from itertools import count
from types import SimpleNamespace
from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from dynamo.errors import MissingChunks, NotReady, StorageFault
from dynamo.kernel.storage.disk.chunks import digest_of
from dynamo.kernel.storage.disk.engine import Job
from sim.world.disk import SimDisk, SimulatedDrive
from sim.world.disk_chunks import WRITEBACK_S
from tests.support.disk import failing
from tests.support.sim_disk import drive_on, step, wait

LONG_S = 1.0


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def drive(clock: Clock) -> SimulatedDrive:
    return drive_on(clock)


def put(key: bytes, value: bytes = b"v", table: str = "records") -> Job:
    return lambda txn: txn.put(table, key, value)


def delete(key: bytes) -> Job:
    return lambda txn: txn.delete("records", key)


def commit(disk: SimDisk, *jobs: Job) -> Deferred[list[Any]]:
    return disk.run(lambda: disk.engine.commit(jobs))


def store(clock: Clock, disk: SimDisk, data: bytes) -> bytes:
    digest = digest_of(data)
    wait(clock, disk.chunks.write(digest, data))
    return digest


def keys(disk: SimDisk, table: str = "records") -> list[bytes]:
    return [key for key, _ in disk.engine.view().scan(table, b"")]


def until(clock: Clock, reached: Callable[[], bool]) -> None:
    """Advance the clock, step by step, until `reached` returns True."""
    while not reached():
        assert clock.calls, "it never comes"
        step(clock)


def failure(clock: Clock, done: Deferred[Any]) -> Exception:
    while not done.called:
        step(clock)
    return failing(lambda: done)


# The time of an answer.


def test_a_commit_is_visible_once_it_is_durable_and_answered_afterwards(
    clock: Clock, drive: SimulatedDrive
) -> None:
    disk = drive.open()
    done = commit(disk, put(b"a"))
    until(clock, lambda: disk.engine.pending_commit is not None)
    assert (keys(disk), drive.view().get("records", b"a")) == ([], None)

    until(clock, lambda: disk.engine.pending_commit is None)

    assert (keys(disk), drive.view().get("records", b"a")) == ([b"a"], b"v")
    assert not done.called
    assert wait(clock, done) == [None]
    assert 0.0002 <= clock.seconds() <= 0.0222


def test_calls_run_one_after_another_and_an_error_stops_no_others(
    clock: Clock, drive: SimulatedDrive
) -> None:
    disk, order = drive.open(), list[Any]()

    def broken() -> None:
        raise ValueError("a bug")

    commit(disk, put(b"a")).addCallback(order.append)
    disk.run(lambda: keys(disk)).addCallback(order.append)
    disk.run(broken).addErrback(lambda failed: order.append(failed.getErrorMessage()))
    last = commit(disk, put(b"b")).addCallback(order.append)

    wait(clock, last)

    assert order == [[None], [b"a"], "a bug", [None]]


def test_two_commits_in_one_call_are_two_commits(clock: Clock, drive: SimulatedDrive) -> None:
    """The first one had returned, so it stays even if the second one fails."""
    disk = drive.open()
    disk.run(lambda: [disk.engine.commit([put(key)]) for key in (b"a", b"b")])
    until(clock, lambda: disk.engine.pending_commit is not None)
    assert keys(disk) == [b"a"]


def test_a_stopping_disk_finishes_its_calls_and_accepts_no_more(
    clock: Clock, drive: SimulatedDrive
) -> None:
    """`stop` waits for commits and chunks. Only then can another process open the drive."""
    disk = drive.open()
    commit(disk, put(b"a"))
    data = b"x" * 100
    written = disk.chunks.write(digest_of(data), data)
    closed = disk.run(disk.engine.close)
    stopped = disk.stop()
    assert isinstance(failing(lambda: commit(disk, put(b"b"))), NotReady)
    with pytest.raises(StorageFault, match="in use"):
        drive.open()

    wait(clock, stopped)

    assert written.called
    assert closed.called
    again = drive.open()
    assert keys(again) == [b"a"]
    assert wait(clock, again.chunks.read(digest_of(data))) == data


def test_at_most_three_chunk_calls_run_at_the_same_time(clock: Clock) -> None:
    """So six reads take as long as two that run one after another."""
    drive = drive_on(clock, latency_s=(0.1, 0.1))
    disk = drive.open()
    digest = store(clock, disk, b"data")
    began = clock.seconds()
    reads = [disk.chunks.read(digest) for _ in range(6)]
    for read in reads:
        assert wait(clock, read) == b"data"
    # Some operations are slow by chance, so only the lower limit is exact.
    assert 0.2 <= clock.seconds() - began < 0.6


# Crashes.


def test_a_crash_keeps_an_unsynced_commit_whole_or_not_at_all() -> None:
    """Both happen over many seeds, but only if the commit's meta page is already being written."""
    ends = Counter(crashed_in_commit(seed, 0.9) for seed in range(40))
    assert set(ends) == {(), (b"a", b"b")}
    assert {crashed_in_commit(seed, 0.4) for seed in range(40)} == {()}


def crashed_in_commit(seed: int, part: float) -> tuple[bytes, ...]:
    """Return the keys that exist after a crash at this part of a commit's time."""
    clock = Clock()
    drive = drive_on(clock, seed)
    disk = drive.open()
    done = commit(disk, put(b"a"), put(b"b", table="held"))
    until(clock, lambda: disk.engine.pending_commit is not None)
    clock.advance((clock.calls[0].getTime() - clock.seconds()) * part)
    drive.crash()
    clock.advance(LONG_S)
    assert not done.called
    disk = drive.open()
    assert drive.counts["commit_kept"] + drive.counts["commit_lost"] == 1
    return tuple(keys(disk) + keys(disk, "held"))


def test_a_kill_loses_nothing_that_was_written(clock: Clock, drive: SimulatedDrive) -> None:
    """A chunk stays although its directory is not synced yet.

    An unfinished file is removed by the next start.
    """
    disk = drive.open()
    done = disk.chunks.write(digest_of(b"named"), b"named")
    until(clock, lambda: digest_of(b"named") in drive.chunks_written)
    other = disk.chunks.write(digest_of(b"torn"), b"torn")
    until(clock, lambda: bool(drive.chunk_files.temp_files))
    assert digest_of(b"named") not in drive.chunks_durable or done.called

    drive.kill()
    clock.advance(LONG_S)

    assert not other.called
    assert len(drive.chunk_files.temp_files) == 1
    disk = drive.open()
    assert disk.chunks.has(digest_of(b"named"))
    assert not drive.chunk_files.temp_files
    assert drive.counts["torn"] == 1


def test_a_chunk_whose_directory_is_not_synced_survives_a_crash_whole_or_not_at_all() -> None:
    assert {crashed_after_rename(seed) for seed in range(30)} == {True, False}


def crashed_after_rename(seed: int) -> bool:
    clock = Clock()
    drive = drive_on(clock, seed)
    disk, digest = drive.open(), digest_of(b"data")
    done = disk.chunks.write(digest, b"data")
    until(clock, lambda: digest in drive.chunks_written)
    assert drive.chunks_durable == {}
    drive.crash()
    clock.advance(LONG_S)
    assert not done.called
    disk = drive.open()
    if disk.chunks.has(digest):
        assert wait(clock, disk.chunks.read(digest)) == b"data"
        return True
    assert isinstance(failure(clock, disk.chunks.read(digest)), MissingChunks)
    return False


def test_a_start_removes_an_unfinished_file_after_a_crash() -> None:
    """A crash during the write of a chunk leaves an incomplete file or none."""
    assert {crashed_amid_a_write(seed) for seed in range(30)} == {0, 1}


def crashed_amid_a_write(seed: int) -> int:
    """Return how many files the next start removed."""
    clock = Clock()
    drive = drive_on(clock, seed)
    drive.open().chunks.write(digest_of(b"data"), b"data")
    until(clock, lambda: bool(drive.chunk_files.temp_files))
    drive.crash()
    left = len(drive.chunk_files.temp_files)
    assert drive.counts["torn"] == left
    drive.open()
    assert drive.chunks_written == {}
    assert not drive.chunk_files.temp_files
    return left


def test_every_new_chunk_syncs_its_directory(clock: Clock, drive: SimulatedDrive) -> None:
    """Another chunk of the same directory does not make it durable."""
    disk, (one, other) = drive.open(), in_one_directory(2)
    for data in (one, other):
        digest = store(clock, disk, data)
        assert drive.chunks_durable[digest] == data


def in_one_directory(count: int) -> list[bytes]:
    """Return this many chunks that belong to one directory."""
    datas = (b"%d" % number for number in range(10_000))
    return [data for data in datas if digest_of(data)[0] == 7][:count]


def test_a_deleted_chunk_may_come_back_after_a_crash_soon_after() -> None:
    """The kernel writes a deletion to the disk only after a while."""
    assert {deleted_and_crashed(seed, 0.0) for seed in range(30)} == {True, False}
    assert {deleted_and_crashed(seed, WRITEBACK_S + 1) for seed in range(30)} == {False}


def deleted_and_crashed(seed: int, seconds: float) -> bool:
    """Return True if the chunk is there after a deletion and a crash."""
    clock = Clock()
    drive = drive_on(clock, seed)
    disk = drive.open()
    digest = store(clock, disk, b"data")
    clock.advance(LONG_S)
    disk.chunks.delete(digest)
    assert (drive.chunks_written, drive.chunks_durable) == ({}, {digest: b"data"})
    clock.advance(seconds)
    if seed % 2:
        store(clock, disk, b"another")
        assert (digest in drive.chunks_durable) is (seconds < WRITEBACK_S)
    drive.crash()
    return drive.open().chunks.has(digest)


def test_a_start_makes_the_chunks_of_a_killed_process_durable(
    clock: Clock, drive: SimulatedDrive
) -> None:
    """A record may name such a chunk without anybody writing it again."""
    disk, digest = drive.open(), digest_of(b"data")
    disk.chunks.write(digest, b"data")
    until(clock, lambda: digest in drive.chunks_written)
    drive.kill()
    assert drive.chunks_durable == {}
    assert drive.open().chunks.has(digest)
    assert drive.chunks_durable == {digest: b"data"}


def test_calls_of_a_killed_node_do_nothing_and_get_no_response(
    clock: Clock, drive: SimulatedDrive
) -> None:
    disk = drive.open()
    digest = store(clock, disk, b"data")
    drive.kill()
    waiting: list[Deferred[Any]] = [
        disk.run(lambda: pytest.fail("it ran")),
        disk.chunks.read(digest),
        disk.chunks.write(digest_of(b"new"), b"new"),
    ]
    uses: list[Callable[[], object]] = [
        disk.engine.view,
        lambda: disk.engine.commit([put(b"a")]),
        lambda: disk.chunks.delete(digest),
    ]
    for use in uses:
        with pytest.raises(StorageFault):
            use()
    clock.advance(LONG_S)
    assert not any(answer.called for answer in waiting)
    assert drive.chunks_written == {digest: b"data"}


Asking = Callable[[SimulatedDrive, SimDisk], Deferred[Any]]


def answered_with_a_crash(drive: SimulatedDrive, disk: SimDisk) -> Deferred[Any]:
    """Return the second of two answers that are ready. The first one causes the crash."""
    disk.run(lambda: None).addCallback(lambda _: drive.crash())
    return disk.run(lambda: None)


def asked_after_a_crash(drive: SimulatedDrive, disk: SimDisk) -> Deferred[Any]:
    drive.crash()
    return disk.run(lambda: None)


def asked_while_stalled(drive: SimulatedDrive, disk: SimDisk) -> Deferred[Any]:
    drive.stalled = True
    return commit(disk, put(b"a"))


@pytest.mark.parametrize(
    "ask",
    [
        lambda drive, disk: commit(disk, put(b"a")),
        lambda drive, disk: disk.chunks.read(digest_of(b"")),
        answered_with_a_crash,
        asked_after_a_crash,
        asked_while_stalled,
    ],
)
@pytest.mark.long
def test_coroutines_of_a_killed_node_do_not_run_their_finally_blocks(
    clock: Clock, drive: SimulatedDrive, ask: Asking
) -> None:
    """A `finally` block of the old process would change the state of the new one."""
    cleaned: list[bool] = []
    begin(drive, ask, cleaned)
    clock.advance(0.0001)
    clock.advance(0.0001)
    drive.crash()
    clock.advance(LONG_S)
    gc.collect()
    assert cleaned == []
    drive.dead_references.clear()
    gc.collect()
    assert cleaned == [True]


def begin(drive: SimulatedDrive, ask: Asking, cleaned: list[bool]) -> None:
    async def work() -> None:
        try:
            await ask(drive, disk)
        finally:
            cleaned.append(True)

    disk = drive.open()
    Deferred.fromCoroutine(work())


def test_reads_of_the_real_machine_do_not_change_a_run(
    drive: SimulatedDrive, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A busy machine reads parts of the program from its disk again."""
    waits = count()
    monkeypatch.setattr(resource, "getrusage", lambda who: SimpleNamespace(ru_majflt=next(waits)))
    preloader = drive.open().preloader
    for _ in range(1000):
        preloader.measure_index_read(lambda: None)
    assert not preloader.is_index_cold
