"""Tests of the faults of a simulated disk, and of random histories with crashes."""

import random
from collections import Counter
from functools import partial
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from dynamo.errors import Corrupt, StorageFull
from dynamo.kernel.storage.disk.chunks import digest_of
from dynamo.kernel.storage.disk.disk import Disk
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.disk.transaction import frees_space
from dynamo.kernel.storage.records.record_store import RecordStore
from sim.world.disk import SimulatedDrive
from sim.world.disk_timing import DiskLatencyModel, DiskThreadScheduler
from sim.world.memory_tables import Changes
from tests.sim import test_disk
from tests.sim.test_disk import (
    LONG_S,
    commit,
    delete,
    failure,
    in_one_directory,
    keys,
    put,
    store,
    until,
)
from tests.support.disk import build_records, build_sweep, draft
from tests.support.sim_disk import drive_on, step, wait

clock, drive = test_disk.clock, test_disk.drive


# Faults.


def test_a_full_disk_still_accepts_deletes(clock: Clock, drive: SimulatedDrive) -> None:
    """Everything that needs space fails with `StorageFull`, until there is room again."""
    disk = drive.open()
    wait(clock, commit(disk, put(b"a")))
    digest = store(clock, disk, b"data")
    drive.full = True
    free = frees_space(delete(b"a"))

    # Only a job marked with `frees_space` is tried, as in LMDB's engine.
    outcomes = wait(clock, commit(disk, delete(b"a")))
    assert isinstance(outcomes[0], StorageFull)
    assert keys(disk) == [b"a"]

    outcomes = wait(clock, commit(disk, put(b"b"), free))

    assert [type(outcome) for outcome in outcomes] == [StorageFull, type(None)]
    new = digest_of(b"new")
    assert isinstance(failure(clock, disk.chunks.write(new, b"new")), StorageFull)
    wait(clock, disk.chunks.write(digest, b"data"))
    disk.chunks.delete(digest)
    assert (keys(disk), drive.chunks_written) == ([], {})
    drive.full = False
    assert wait(clock, commit(disk, put(b"b"))) == [None]
    store(clock, disk, b"new")


def test_a_disk_that_fills_during_a_write_keeps_no_temporary_file(
    clock: Clock, drive: SimulatedDrive
) -> None:
    disk = drive.open()
    done = disk.chunks.write(digest_of(b"data"), b"data")
    until(clock, lambda: bool(drive.chunk_files.temp_files))
    drive.full = True
    assert isinstance(failure(clock, done), StorageFull)
    assert drive.chunk_files.temp_files == {}
    assert disk.chunks.bytes_used() == 0


def test_a_stalled_disk_answers_after_the_stall_in_the_order_of_the_calls(
    clock: Clock, drive: SimulatedDrive
) -> None:
    disk, order = drive.open(), list[Any]()
    drive.stalled = True
    for number in range(5):
        commit(disk, put(b"%d" % number)).addCallback(
            lambda _, number: order.append(number), number
        )
    disk.chunks.write(digest_of(b"data"), b"data").addCallback(lambda _: order.append("chunk"))
    clock.advance(LONG_S)
    assert (order, keys(disk)) == ([], [])
    drive.stalled = False
    for _ in range(100):
        clock.advance(0.01)
    assert sorted(order, key=str) == [0, 1, 2, 3, 4, "chunk"]
    assert [number for number in order if number != "chunk"] == [0, 1, 2, 3, 4]


def test_calls_that_become_due_during_a_stall_keep_their_order(clock: Clock) -> None:
    """A call that becomes due while these run comes after them."""
    pace = DiskLatencyModel(clock, random.Random(0), (0.0, 0.0), stalled=True)
    process, taken = DiskThreadScheduler(pace, []), list[int]()
    for number in (3, 1, 2):
        process.call_later(number, partial(taken.append, number))
    clock.pump([1.0] * 4)
    assert taken == []
    pace.stalled = False
    process.resume()
    process.call_later(0, partial(taken.append, 4))
    clock.advance(0)
    assert taken == [1, 2, 3, 4]


def test_a_slow_disk_multiplies_all_latencies(clock: Clock) -> None:
    taken = []
    for slow in (1.0, 50.0):
        clock = Clock()
        drive = drive_on(clock)
        drive.slowdown = slow
        wait(clock, commit(drive.open(), put(b"a")))
        taken.append(clock.seconds())
    assert taken[1] == pytest.approx(50 * taken[0])


def test_a_chunk_with_a_flipped_bit_stays_corrupt_until_it_is_written_again(
    clock: Clock, drive: SimulatedDrive
) -> None:
    """Exactly one bit changes, also in the bytes that survive a crash."""
    disk = drive.open()
    assert drive.flip_chunk_bit(random.Random(1)) is None
    digest = store(clock, disk, b"data")
    said = drive.flip_chunk_bit(random.Random(1))
    assert said is not None
    assert digest.hex() in said
    drive.crash()
    disk = drive.open()
    changed = int.from_bytes(drive.chunks_durable[digest]) ^ int.from_bytes(b"data")
    assert changed.bit_count() == 1
    assert isinstance(failure(clock, disk.chunks.read(digest)), Corrupt)
    store(clock, disk, b"data")
    assert wait(clock, disk.chunks.read(digest)) == b"data"


def test_a_bit_flips_only_in_a_record_or_a_replica_for_another_node(
    clock: Clock, drive: SimulatedDrive
) -> None:
    """The description names the key."""
    disk = drive.open()
    wait(clock, commit(disk, put(b"m", table="meta"), put(b"mark", b"")))
    assert drive.flip_record_bit(random.Random(1)) is None
    wait(clock, commit(disk, put(b"k", b"value", "held")))
    said = drive.flip_record_bit(random.Random(1))
    assert said is not None
    assert b"k".hex() in said
    data = disk.engine.view().get("held", b"k")
    assert data is not None
    assert (int.from_bytes(data) ^ int.from_bytes(b"value")).bit_count() == 1


def test_a_disk_can_be_wiped_and_rolled_back_to_a_snapshot(
    clock: Clock, drive: SimulatedDrive
) -> None:
    """A snapshot does not change, and can be used twice. Its data is durable."""
    disk = drive.open()
    wait(clock, commit(disk, put(b"a")))
    digest = store(clock, disk, b"data")
    for misuse in (drive.wipe, drive.snapshot):
        with pytest.raises(RuntimeError):
            misuse()
    drive.kill()
    snapshot = drive.snapshot()
    wait(clock, commit(drive.open(), put(b"c")))
    drive.kill()
    for _ in range(2):
        drive.wipe()
        disk = drive.open()
        assert (keys(disk), drive.chunks_written, drive.chunks_durable) == ([], {}, {})
        drive.kill()
        drive.roll_back(snapshot)
        disk = drive.open()
        assert (keys(disk), drive.chunks_durable) == ([b"a"], {digest: b"data"})
        wait(clock, commit(disk, put(b"b")))
        store(clock, disk, b"more")
        drive.kill()


def test_on_commit_is_called_with_every_change(clock: Clock, drive: SimulatedDrive) -> None:
    """It gets the old and the new value, and nothing about writes that changed nothing."""
    told: list[Changes] = []
    drive.watch(told.append)
    disk = drive.open()

    def fail(txn: Any) -> None:
        txn.put("meta", b"m", b"bad")
        raise ValueError

    wait(clock, commit(disk, put(b"a", b"1"), fail))
    wait(clock, commit(disk, put(b"a", b"1")))
    wait(clock, commit(disk, put(b"a", b"2"), delete(b"none")))
    assert told == [
        {"records": {b"a": (None, b"1")}},
        {"records": {b"a": (b"1", b"2")}},
    ]


# Random histories.


CHUNKS = [*in_one_directory(12), *(b"%d" % number for number in range(12))]


class Story:
    """A node that commits numbers and stores chunks, on a drive that crashes again and again.

    Commit n writes n to two tables and sets a counter.
    """

    def __init__(self, seed: int) -> None:
        self.clock = Clock()
        self.rng = random.Random(seed)
        self.drive = drive_on(self.clock, seed)
        self.disk = self.drive.open()
        self.told: list[Changes] = []
        self.drive.watch(self.told.append)
        self.next = 0
        self.acked: list[int] = []
        self.chunks_acked: set[bytes] = set()
        self.chunks_asked: Counter[bytes] = Counter()
        self.log: list[object] = []

    def commit(self) -> None:
        number, self.next = self.next, self.next + 1
        key = b"%06d" % number

        def job(txn: Any) -> None:
            txn.put("meta", b"last", key)

        done = commit(self.disk, put(key), job, put(key, table="held"))
        done.addCallback(lambda _: self.acked.append(number))

    def chunk(self) -> None:
        data = self.rng.choice(CHUNKS)
        digest = digest_of(data)
        self.chunks_asked[digest] += 1

        def stored(_: None) -> None:
            self.chunks_asked[digest] -= 1
            self.chunks_acked.add(digest)

        self.disk.chunks.write(digest, data).addCallback(stored)

    def delete(self) -> None:
        # A chunk that is being written now may survive its deletion.
        free = sorted(digest for digest in self.chunks_acked if not self.chunks_asked[digest])
        if free:
            digest = self.rng.choice(free)
            self.chunks_acked.discard(digest)
            self.disk.chunks.delete(digest)

    def end(self, kind: str) -> None:
        getattr(self.drive, kind)()
        self.disk = self.drive.open()
        self.check()
        self.chunks_asked.clear()
        self.next = len(keys(self.disk))
        self.acked = list(range(self.next))

    def check(self) -> None:
        there = [int(key) for key in keys(self.disk)]
        # Commits survive in order. Acknowledged ones survive. Each is in both tables or in none.
        assert there == list(range(len(there)))
        assert self.acked == list(range(len(self.acked)))
        assert len(there) >= len(self.acked)
        assert keys(self.disk) == keys(self.disk, "held")
        last = self.disk.engine.view().get("meta", b"last")
        assert last == (b"%06d" % (len(there) - 1) if there else None)
        assert self.drive.chunks_durable.keys() >= self.chunks_acked
        for chunks in (self.drive.chunks_written, self.drive.chunks_durable):
            for digest, data in chunks.items():
                assert digest_of(data) == digest
        told = [key for one in self.told for key in one.get("records", {})]
        assert told == keys(self.disk)
        self.log.append((self.clock.seconds(), there, sorted(self.chunks_acked)))

    def wait(self, seconds: float) -> None:
        until = self.clock.seconds() + seconds
        while self.clock.calls and self.clock.calls[0].getTime() <= until:
            step(self.clock)
            self.check()
        self.clock.advance(max(0.0, until - self.clock.seconds()))


STEPS = st.lists(
    st.one_of(
        st.sampled_from(["commit", "commit", "chunk", "chunk", "delete"]),
        st.sampled_from(["crash", "kill"]),
        st.floats(0, 0.003),
    ),
    max_size=60,
)


def tell(seed: int, steps: list[Any]) -> Story:
    story = Story(seed)
    for one in steps:
        if isinstance(one, float):
            story.wait(one)
        elif one in ("crash", "kill"):
            story.end(one)
        else:
            getattr(story, one)()
    story.wait(LONG_S)
    assert len(story.acked) == story.next
    return story


@given(seed=st.integers(0, 1000), steps=STEPS)
def test_acknowledged_commits_and_chunks_survive_any_crash(seed: int, steps: list[Any]) -> None:
    """A commit survives completely or not at all, and never without those before it.

    The same seed gives the same history.
    """
    first, second = tell(seed, steps), tell(seed, steps)
    assert first.log == second.log
    assert first.drive.counts == second.drive.counts


@given(
    rows=st.dictionaries(st.binary(min_size=1, max_size=1), st.just(b"old"), max_size=6),
    turns=st.lists(st.tuples(st.binary(min_size=1, max_size=1), st.booleans()), max_size=12),
    taken=st.integers(0, 6),
    start=st.binary(max_size=1),
)
def test_a_scan_shows_the_rows_as_they_were_when_its_view_was_taken(
    rows: dict[bytes, bytes], turns: list[tuple[bytes, bool]], taken: int, start: bytes
) -> None:
    """Commits before, during or after the scan do not change it."""
    clock = Clock()
    disk = drive_on(clock).open()
    disk.engine.commit([put(key, value) for key, value in rows.items()])
    view = disk.engine.view()
    items, seen = view.scan("records", start), []
    for number, (key, there) in enumerate(turns):
        if number >= taken:
            seen += [item for _, item in zip(range(1), items, strict=False)]
        disk.engine.commit([put(key, b"new") if there else delete(key)])
    seen += items
    assert seen == sorted((key, value) for key, value in rows.items() if key >= start)


def test_the_record_store_of_a_real_node_works_on_the_simulated_disk(
    clock: Clock, drive: SimulatedDrive
) -> None:
    """After a crash, the record and its chunk are there.

    The sweep removes a chunk that no record names.
    """
    records = copies_on(clock, drive.open())
    disk_chunks = records.chunks
    digests = [digest_of(data) for data in (b"used", b"unused")]
    wait(clock, disk_chunks.write(digests[0], b"used"))
    wait(clock, disk_chunks.write(digests[1], b"unused"))
    asked: dict[str, Any] = {"actor": "me", "stamp": 1, "context": None}
    wait(clock, records.store_client_write(b"bucket-1", b"k", draft("w", b"", digests[0]), **asked))

    drive.crash()
    records = copies_on(clock, drive.open())

    sweep = build_sweep(records)
    while wait(clock, Deferred.fromCoroutine(sweep.step())):
        pass
    assert sweep.removed == 1
    (version,) = records.read(b"bucket-1", b"k").versions
    assert version.chunks == (digests[0],)
    assert wait(clock, records.chunks.read(digests[0])) == b"used"
    assert not records.chunks.has(digests[1])


def copies_on(clock: Clock, disk: Disk) -> RecordStore:
    return build_records(
        disk.engine,
        disk.chunks,
        committer=GroupCommitter(disk.engine, disk.run, call_later=clock.callLater),
        preloader=disk.preloader,
    )
