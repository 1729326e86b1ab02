"""The bodies of small files are stored apart from their records."""

import random
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.errors import Corrupt
from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.disk.engine import Engine
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.records import bodies, row_keys
from dynamo.kernel.storage.records.bodies import (
    BODIES,
    HEAD_BYTES_MAX,
    INLINE_BYTES_MAX,
    PAGE_BYTES,
)
from dynamo.kernel.storage.records.record_reader import CORRUPT_ROW
from dynamo.kernel.storage.records.record_rows import load_owned
from dynamo.kernel.storage.records.row_repair import CorruptRowRepairer
from dynamo.kernel.storage.row_codec import RECORD_ROWS, RowCodec
from dynamo.runtime.worker_threads import run_inline
from tests.support.disk import BUCKET_ID, DamageHeard, Disk, draft, now
from tests.support.examples import examples

KEY = b"k"
LONG = random.Random(1).randbytes(4096)


def rows(engine: Engine) -> list[bytes]:
    return [value for _, value in engine.view().scan(BODIES, b"")]


def test_a_long_body_has_a_row_of_its_own() -> None:
    """It fills whole pages, and a read without content does not need it."""
    disk = Disk()
    disk.put(KEY, draft("1", LONG))
    (row,) = rows(disk.engine)
    assert len(row) + 16 == PAGE_BYTES
    (version,) = load_owned(disk.engine.view(), BUCKET_ID, KEY).versions
    assert version.stripped
    assert len(version.body) <= HEAD_BYTES_MAX
    assert disk.records.read(BUCKET_ID, KEY).versions[0].body == LONG
    assert disk.records.read(BUCKET_ID, KEY, with_body=False).versions[0].body == b""


def test_a_replaced_or_deleted_body_is_gone() -> None:
    disk = Disk()
    disk.put(KEY, draft("1", LONG))
    disk.put(KEY, draft("2", LONG[::-1]))
    assert len(rows(disk.engine)) == 1
    assert disk.records.read(BUCKET_ID, KEY).versions[0].body == LONG[::-1]
    disk.put(KEY, None)
    assert rows(disk.engine) == []


def test_siblings_keep_their_bodies() -> None:
    """The result of a write has the bodies of all siblings, because other nodes get it."""
    disk = Disk()
    disk.put(KEY, draft("1", LONG), context={})
    both = disk.put(KEY, draft("2", LONG[::-1]), context={})
    assert {version.body for version in both.versions} == {LONG, LONG[::-1]}
    assert disk.records.read(BUCKET_ID, KEY) == both
    disk.put(KEY, draft("3", b"short"), context=both.context)
    assert rows(disk.engine) == []


def test_a_record_that_arrives_twice_is_stored_once() -> None:
    """The second merge changes nothing on the disk."""
    one, two = Disk(), Disk()
    record = one.put(KEY, draft("1", LONG))
    two.merge(KEY, record)
    before = two.engine.commit_number()
    two.merge(KEY, record)
    assert two.records.read(BUCKET_ID, KEY) == record
    assert rows(two.engine) == rows(one.engine)
    assert two.engine.commit_number() - before <= 1


def test_a_damaged_or_missing_body_is_never_served() -> None:
    """The key counts as corrupt, and is then repaired like any other."""
    disk = Disk()
    reports = DamageHeard(disk.records).reports
    disk.put(KEY, draft("1", LONG))
    table = disk.engine.tables[BODIES]
    place = table.keys[0]
    rotten = bytearray(table.values[place])
    rotten[100] ^= 1
    table.set(place, bytes(rotten))
    with pytest.raises(Corrupt):
        disk.records.read(BUCKET_ID, KEY)
    assert disk.records.encode_pulled_records([(BUCKET_ID, KEY)], 1) == [CORRUPT_ROW]
    assert reports == [KEY]
    assert disk.records.read(BUCKET_ID, KEY, with_body=False).has_history()


@settings(max_examples=examples(200))
@given(size=st.integers(0, 3 * PAGE_BYTES), key=st.binary(min_size=1, max_size=1024))
def test_any_body_round_trips(size: int, key: bytes) -> None:
    """The lengths of the body and the key do not matter. Nothing of it stays after a delete."""
    disk = Disk()
    body = random.Random(size).randbytes(size)
    disk.put(key, draft("1", body))
    assert disk.records.read(BUCKET_ID, key).versions[0].body == body
    assert len(rows(disk.engine)) == (size > INLINE_BYTES_MAX)
    disk.put(key, None)
    assert rows(disk.engine) == []


def test_only_a_corrupt_record_leaves_a_body_and_the_scrub_deletes_it() -> None:
    """The body of a record that was repaired with the same version stays."""
    disk = Disk()
    lost, kept = b"lost", b"kept"
    for key in (lost, kept):
        disk.put(key, draft("1", LONG))
    before = disk.read(kept)
    repair = CorruptRowRepairer(disk.records)
    for key in (lost, kept):
        disk.engine.tables["records"].set(row_keys.row_key(BUCKET_ID, key), b"\x04rotten")
        assert now(repair.store_verdict(BUCKET_ID, key))
    places = list(disk.engine.view().keys(BODIES, b""))
    now(repair.restore_record(BUCKET_ID, kept, before))
    now(repair.restore_record(BUCKET_ID, lost, Record({"me": 2})))
    assert list(disk.engine.view().keys(BODIES, b"")) == places
    view = disk.engine.view()
    assert [bodies.is_referenced(view, place) for place in places].count(False) == 1
    now(repair.delete_orphaned_bodies(places))
    assert disk.read(kept) == before
    assert len(rows(disk.engine)) == 1


def test_a_version_without_its_content_is_rejected() -> None:
    """A mistake elsewhere must not cost a replica its copy of the bytes."""
    one, two = Disk(), Disk()
    record = one.put(KEY, draft("1", LONG))
    with pytest.raises(ValueError, match="content"):
        two.merge(KEY, record.strip())
    assert two.rows("records") == 0
    assert one.merge(KEY, record.strip()).has_same_versions(record)
    assert one.read(KEY) == record


def test_a_record_of_an_older_program_is_read_and_converted() -> None:
    """There, the body is in the record. It moves out with the next change of the record."""
    disk = Disk()
    record = one_version = Disk().put(KEY, draft("1", LONG))
    row = row_keys.row_key(BUCKET_ID, KEY)
    disk.engine.tables["records"].set(row, RECORD_ROWS["records"].encode(row, record))
    assert disk.read(KEY) == record
    sent = RECORD_ROWS["records"].encode(row, record)
    assert disk.records.encode_pulled_records([(BUCKET_ID, KEY)], 1) == [sent]
    both = disk.put(KEY, draft("2", b"short"), context={})
    assert one_version.versions[0] in both.versions
    assert disk.read(KEY) == both
    assert len(rows(disk.engine)) == 1


def test_a_program_that_expects_bodies_in_records_takes_the_row_for_corrupt() -> None:
    """It then fetches the record from other nodes, instead of serving an empty file."""
    disk = Disk()
    disk.put(KEY, draft("1", LONG))
    row = row_keys.row_key(BUCKET_ID, KEY)
    data = disk.engine.tables["records"].values[row]
    with pytest.raises(Corrupt):
        RowCodec(Record, "records").decode(row, data)


def test_new_bodies_are_stored_contiguously() -> None:
    """So that a commit of many writes changes few pages."""
    disk = Disk()
    keys = [bytes([random.Random(i).randrange(256)]) * 3 for i in range(9)]
    for stamp, key in enumerate(keys):
        disk.put(key, draft(str(stamp), LONG + key), stamp=1000 + stamp)
    assert [value[-3:] for value in rows(disk.engine)] == keys


def test_pages_of_freed_bodies_are_used_again(tmp_path: Path) -> None:
    """A store whose files are replaced again and again does not grow."""
    disk = Disk()
    engine = LmdbEngine(tmp_path, reserve_bytes=0)
    disk.records.engine, disk.records.committer = engine, GroupCommitter(engine, run_inline)
    sizes = []
    for turn in range(8):
        for first in range(0, 200, 20):
            many = [(b"%d" % key, draft(f"{turn}-{key}", LONG)) for key in range(first, first + 20)]
            records = [
                (key, Record().put(made, actor="a", stamp=turn, min_counter=turn))
                for key, made in many
            ]
            now(disk.records.merge_all([(BUCKET_ID, key, each, True) for key, each in records]))
        sizes.append(engine.bytes_used())
    assert sizes[-1] <= 1.3 * sizes[0]
    assert len(rows(engine)) == 200
    assert disk.read(b"0").versions[0].etag == "7-0"
    engine.close()
