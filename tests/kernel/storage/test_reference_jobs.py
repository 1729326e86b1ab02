"""Files with very many chunks, whose references are counted in small jobs.

The tests count only a few chunks at once, so that short lists show the same as long ones.
"""

from collections import Counter
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from dynamo.errors import MissingChunks, NoSuchBucket, StorageFault
from dynamo.kernel.model.formats.upload_names import UPLOAD_META, make_joined_write_id, part_key
from dynamo.kernel.model.record import EMPTY, Record, Version
from dynamo.kernel.storage.disk.chunks import digest_of
from dynamo.kernel.storage.disk.transaction import frees_space
from dynamo.kernel.storage.facts import read_fact
from dynamo.kernel.storage.records import chunk_references
from dynamo.kernel.storage.records.recount import ReferenceRecounter
from dynamo.kernel.storage.records.row_repair import CorruptRowRepairer
from dynamo.kernel.storage.row_codec import RECORD_ROWS
from tests.support.disk import (
    BUCKET_ID,
    Disk,
    Steps,
    build_records,
    draft,
    failing,
    now,
    record,
    step_recount,
)
from tests.support.examples import examples
from tests.support.receipts import drop_delivered_hints

KEYS = (b"k", b"l")
CONTENTS = [bytes([number]) for number in range(12)]


@pytest.fixture(autouse=True)
def few_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(chunk_references, "CHUNKS_PER_JOB", 2)


class SlowDisk(Disk):
    """A disk whose commits are carried out one by one, by `steps`."""

    def __init__(self) -> None:
        super().__init__()
        self.steps = Steps()
        self.records = build_records(self.engine, self.chunks, self.steps)

    def finish(self) -> None:
        while self.steps.waiting:
            self.steps.step()

    def killed(self) -> Disk:
        """Return the disk as the next process finds it if this one dies now."""
        tables = {name: table.copy() for name, table in self.engine.tables.items()}
        left: Any = SimpleNamespace(
            engine=SimpleNamespace(tables=tables),
            chunks=SimpleNamespace(stored=dict(self.chunks.stored)),
        )
        return Disk(left)


def records_of(disk: Disk) -> list[Record]:
    return [
        codec.decode(row, data)
        for table, codec in RECORD_ROWS.items()
        for row, data in disk.engine.view().scan(table, b"")
    ]


def check(disk: Disk) -> None:
    """Check that the chunks on the disk, and their references, are exactly those of the records."""
    named = Counter(digest for one in records_of(disk) for digest in one.chunk_digests())
    counted = {
        digest: chunk_references.count_references(disk.engine.view(), digest) for digest in named
    }
    assert counted == named
    assert disk.rows("refs") == len(named)
    assert set(disk.chunks.stored) == set(named)
    assert chunk_references.pending_list_numbers(disk.engine.view()) == []


def restart(disk: Disk) -> Disk:
    """Do what `ChunkSweep` does after a start, without a look at each folder."""
    while now(Deferred.fromCoroutine(disk.records.reference_jobs.release_leftover_list())):
        pass
    now(disk.records.discard_chunks(list(disk.chunks.stored)))
    return disk


def long_record(name: str, *chunks: bytes) -> Record:
    return record(name, f"by-{name}", 1, *chunks)


WORK = st.lists(
    st.tuples(
        st.sampled_from(["put", "put beside", "merge", "hold", "delete", "drop", "discard"]),
        st.sampled_from(KEYS),
        st.lists(st.sampled_from(CONTENTS), max_size=9),
        st.integers(0, 12),
    ),
    max_size=8,
)


@settings(max_examples=examples(150))
@given(WORK)
def test_no_chunk_is_lost_or_orphaned_at_any_crash_point(work: list[Any]) -> None:
    """Several changes are under way at the same time, also of the same key."""
    disk = SlowDisk()
    under_way: list[Deferred[Any]] = []

    def step() -> None:
        disk.steps.step()
        stored = set(disk.chunks.stored)
        assert all(one.chunk_digests() <= stored for one in records_of(disk))
        check(restart(disk.killed()))

    for number, (kind, key, contents, steps) in enumerate(work):
        chunks = [digest_of(content) for content in contents]
        if kind in ("put", "put beside", "merge", "hold"):
            for digest, content in zip(chunks, contents, strict=True):
                disk.records.pins.pin_for_upload(digest, b"%d" % number)
                disk.chunks.stored[digest] = content
        under_way.append(begin(disk, kind, key, str(number), chunks))
        for _ in range(min(steps, len(disk.steps.waiting))):
            step()
    while disk.steps.waiting:
        step()
    for done in under_way:
        now(done)
    check(disk)


def begin(disk: Disk, kind: str, key: bytes, name: str, chunks: list[bytes]) -> Deferred[Any]:
    records = disk.records
    if kind in ("put", "put beside", "delete"):
        made = None if kind == "delete" else draft(name, b"", *chunks)
        context: Any = {} if kind == "put beside" else None
        return records.store_client_write(
            BUCKET_ID, key, made, actor="me", stamp=1, context=context
        )
    if kind == "merge":
        return records.merge(BUCKET_ID, key, long_record(name, *chunks))
    if kind == "hold":
        return records.store_fallback("n2", BUCKET_ID, key, long_record(name, *chunks))
    if kind == "drop":
        found = records.hints.read_batch(disk.engine.view(), "n2", b"", 1000)
        return drop_delivered_hints(records, "n2", "me", [hint for _, hint in found])
    return records.discard_chunks(chunks)


def many_chunks(disk: Disk, count: int = 60) -> list[bytes]:
    """Return chunks that an upload has stored, although no record names them yet."""
    return [disk.chunk(number.to_bytes(2)) for number in range(count)]


def test_other_writes_do_not_wait_for_a_file_with_many_chunks() -> None:
    """This holds while it is stored, replaced and deleted."""
    disk = SlowDisk()
    chunks = many_chunks(disk)
    halves = chunks[:30], chunks[30:]
    changes = [draft("1", b"", *halves[0]), draft("2", b"", *halves[1]), None]
    for number, change in enumerate(changes):
        stored = disk.records.store_client_write(
            BUCKET_ID, b"large", change, actor="me", stamp=1, context=None
        )
        for _ in range(3):
            small = disk.records.merge(BUCKET_ID, b"small", record(f"{number}"))
            before = rows_of(disk, "refs")
            while not small.called:
                disk.steps.step()
            assert len(before ^ rows_of(disk, "refs")) < 15
        assert stored.called is (change is None), "a delete does not wait for its chunks"
        disk.finish()
        now(stored)
    check(disk)
    assert disk.chunks.stored == {}


def rows_of(disk: Disk, table: str) -> set[tuple[bytes, bytes]]:
    return set(disk.engine.view().scan(table, b""))


def test_a_file_with_many_chunks_is_rejected_if_one_is_missing() -> None:
    """The chunks that were counted before this was noticed are counted no longer."""
    disk = Disk()
    chunks = sorted(many_chunks(disk))
    absent = [b"\x80".ljust(32), b"\xff" * 32]
    for count in (1, 2):
        whole = long_record("1", *absent[:count], *chunks)
        error = failing(partial(disk.records.merge, BUCKET_ID, b"k", whole))
        assert isinstance(error, MissingChunks)
        assert error.digests == tuple(absent[:count])
    assert disk.read(b"k") == EMPTY
    assert disk.rows("refs") == 0
    assert chunk_references.pending_list_numbers(disk.engine.view()) == []
    assert len(disk.chunks.stored) == 60, "the sender brings only the missing chunks"


def test_a_file_with_many_chunks_continues_if_its_sender_gives_up() -> None:
    """If the sender tries again meanwhile, the chunks are not counted twice."""
    disk = SlowDisk()
    whole = long_record("1", *many_chunks(disk))
    first = disk.records.merge(BUCKET_ID, b"k", whole)
    first.addErrback(lambda failure: None)
    disk.steps.step()
    first.cancel()
    second = disk.records.merge(BUCKET_ID, b"k", whole)
    disk.finish()
    assert now(second) == disk.read(b"k") == whole
    last = read_fact(disk.engine.view(), chunk_references.LAST_LIST_KEY)
    assert last == (1).to_bytes(8)
    check(disk)


def test_no_tombstone_is_purged_while_an_old_version_is_being_counted() -> None:
    disk = SlowDisk()
    merged = disk.records.merge(BUCKET_ID, b"k", long_record("1", *many_chunks(disk)))
    disk.records.watches.watch("n2", 1, [(BUCKET_ID, b"k")])
    mark = disk.records.in_flight.advance_epoch()
    while not merged.called:
        assert not disk.records.in_flight.has_passed(mark)
        disk.steps.step()
    assert disk.records.in_flight.has_passed(mark)
    assert not disk.records.watches.is_untouched("n2", 1, (BUCKET_ID, b"k"))


def test_a_file_of_a_bucket_that_is_deleted_meanwhile_leaves_nothing() -> None:
    disk = SlowDisk()
    gone = disk.records.buckets.purged
    made = draft("1", b"", *many_chunks(disk))
    stored = disk.records.store_client_write(
        BUCKET_ID, b"k", made, actor="me", stamp=1, context=None
    )
    disk.steps.step()
    gone.add(BUCKET_ID, "bucket", may_have_records=True)
    disk.finish()
    assert isinstance(failing(lambda: stored), NoSuchBucket)
    assert disk.rows("refs") == 0


def test_references_are_counted_again_while_a_large_file_is_stored() -> None:
    """A recount includes the chunks that are counted already for a file that comes next."""
    disk = SlowDisk()
    merged = disk.records.merge(BUCKET_ID, b"k", long_record("1", *many_chunks(disk)))
    for _ in range(9):
        disk.steps.step()
    recount = ReferenceRecounter(disk.engine)
    while step_recount(recount):
        disk.steps.step()
    corrected = disk.records.submit(recount.apply_corrections, frees_space=True)
    disk.finish()
    now(merged)
    now(corrected)
    check(disk)


def test_a_damaged_list_of_chunks_makes_the_next_start_count_again() -> None:
    disk = SlowDisk()
    disk.records.merge(BUCKET_ID, b"k", long_record("1", *many_chunks(disk)))
    for _ in range(9):
        disk.steps.step()
    again = disk.killed()
    row = next(again.engine.view().scan("meta", chunk_references.DIGESTS_PREFIX))[0]
    again.engine.commit([frees_space(lambda txn: txn.put("meta", row, b"damaged"))])
    again = Disk(again)
    again.sweep()
    check(again)


def test_a_batch_may_contain_files_with_many_chunks() -> None:
    """Each record gets its own result."""
    disk = Disk()
    small, large = record("small"), long_record("large", *many_chunks(disk))
    short = long_record("short", *many_chunks(disk), b"\x80".ljust(32))
    batch = [(BUCKET_ID, one.versions[0].write, one, False) for one in (short, small, large)]
    refused, *merged = now(disk.records.merge_all(batch))
    assert isinstance(refused, MissingChunks)
    assert merged == [small, large]
    check(disk)


def test_a_damaged_record_with_many_chunks_is_repaired() -> None:
    """Nobody knows which chunks the damaged row named, so the next start counts again."""
    disk = Disk()
    whole = long_record("1", *many_chunks(disk))
    disk.merge(b"k", whole)
    row = next(disk.engine.view().scan("records", b""))[0]
    disk.engine.commit([frees_space(lambda txn: txn.put("records", row, b"damaged"))])
    now(CorruptRowRepairer(disk.records).restore_record(BUCKET_ID, b"k", whole))
    assert disk.read(b"k") == whole
    again = Disk(disk)
    again.sweep()
    check(again)


def test_a_version_that_is_not_stored_needs_none_of_its_chunks() -> None:
    """Otherwise its sender would send the whole content of a file that was deleted since."""
    disk = Disk()
    chunks = [bytes([number]) * 32 for number in range(60)]
    old, deleted, newer = long_record("1", *chunks), Record({"by-1": 1}), record("2", stamp=9)
    for store in (disk.records.merge, partial(disk.records.store_fallback, "n2")):
        disk.merge(b"k", deleted)
        assert now(store(BUCKET_ID, b"k", old)) == deleted
        disk.merge(b"l", newer)
        assert now(store(BUCKET_ID, b"l", old, latest=True)).versions == newer.versions
        disk.records.buckets.purged.add(BUCKET_ID, "bucket", may_have_records=True)
        assert now(store(BUCKET_ID, b"m", old)) == EMPTY
        disk.records.buckets.purged.discard(BUCKET_ID)
    assert disk.engine.view().get("meta", chunk_references.LAST_LIST_KEY) is None, (
        "nothing was counted"
    )


def test_a_deletion_that_is_killed_leaves_at_most_one_group_to_the_sweep() -> None:
    disk = SlowDisk()
    digests = tuple(map(digest_of, CONTENTS))
    disk.chunks.stored.update(zip(digests, CONTENTS, strict=True))
    stored = Record({"a": 1}, (Version("a", 1, 1, b"w", 12, "e", chunk_size=1, chunks=digests),))
    disk.records.merge(BUCKET_ID, b"k", stored)
    disk.finish()
    disk.records.merge(BUCKET_ID, b"k", Record({"a": 1}))
    largest_group = max(map(len, chunk_references.group_chunks([digests])))
    while disk.steps.waiting:
        disk.steps.step()
        count = partial(chunk_references.count_references, disk.engine.view())
        assert sum(not count(digest) for digest in disk.chunks.stored) <= largest_group
    assert not disk.chunks.stored


@pytest.mark.parametrize("is_killed", [False, True])
def test_the_parts_stay_if_they_are_deleted_while_a_failing_write_counts_their_object(
    is_killed: bool,
) -> None:
    disk: Disk = (slow_disk := SlowDisk())
    digests = tuple(map(digest_of, CONTENTS))
    disk.chunks.stored.update(zip(digests, CONTENTS, strict=True))
    part = Version("a", 1, 1, b"w", 12, "e", chunk_size=1, chunks=digests)
    key = part_key("k", "00000000000a", 1).encode()
    disk.records.merge(BUCKET_ID, key, Record({"a": 1}, (part,)))
    slow_disk.finish()
    whole = Record({"a": 1}, (replace(part, meta={UPLOAD_META: "00000000000a"}),))

    def fail(*_: object) -> None:
        raise StorageFault("The disk hangs.")

    disk.records.submit_versions((BUCKET_ID, b"k"), whole.versions, ["records"], fail).addErrback(
        lambda failure: failure.trap(StorageFault)
    )
    while not any(chunk_references.count_references(disk.engine.view(), d) > 1 for d in digests):
        slow_disk.steps.step()
    disk.records.merge(BUCKET_ID, key, Record({"a": 1}, (), {make_joined_write_id(1): 1}))
    slow_disk.steps.step()
    slow_disk.steps.step()
    if is_killed:
        disk = slow_disk.killed()
        assert not now(Deferred.fromCoroutine(disk.records.reference_jobs.release_leftover_list()))
    slow_disk.finish()
    assert all(chunk_references.count_references(disk.engine.view(), d) for d in digests)
    disk.records.merge(BUCKET_ID, b"k", whole)
    slow_disk.finish()
    check(disk)
    assert not chunk_references.pending_list_numbers(disk.engine.view())
