"""Which versions outlive a deleted bucket, and what they keep of their history."""

import pytest
from msgspec.structs import replace

from dynamo.kernel.model import isolated_writes
from dynamo.kernel.model.bucket import GENERATIONS_MAX, Bucket, BucketProperties
from dynamo.kernel.model.documents import make_documents
from dynamo.kernel.model.hybrid_clock import DRIFT_MS_MAX, LOGICAL_BITS
from dynamo.kernel.model.reconciliation import import_cutoff_ms, reconcile
from dynamo.kernel.model.record import IDEMPOTENT_ID_BYTES, Record
from tests.kernel.model.test_isolated_writes import GONE, OLD, move, written


def needs_bucket(key: bytes, record: Record, bucket: Bucket = GONE) -> bool:
    return isolated_writes.needs_bucket(OLD.bucket_id, key, record, bucket, now_ms=9000)


def list_bodies(record: Record) -> list[bytes | None]:
    return [version.body for version in record.versions]


def test_each_delete_has_its_own_write_id() -> None:
    ids = {isolated_writes.make_delete_write_id(node, stamp) for node in "ab" for stamp in (1, 2)}
    assert list(map(len, ids)) == [IDEMPOTENT_ID_BYTES] * 4


def test_which_writes_bring_a_bucket_back() -> None:
    assert needs_bucket(b"\xff", written(9000 + DRIFT_MS_MAX))
    assert not needs_bucket(b"k", written(9001 + DRIFT_MS_MAX))
    assert not needs_bucket(b"\0internal", written(6000))
    used_up = replace(GONE, generation=GENERATIONS_MAX, data_generation=1)
    assert not needs_bucket(b"k", written(6000), used_up)


@pytest.mark.parametrize(("delay_ms", "bodies"), [(0, []), (1, [b"x"])])
def test_an_interim_file_is_imported_with_its_history(delay_ms: int, bodies: list[bytes]) -> None:
    interim = Bucket("b").create(6000 << LOGICAL_BITS, 6000, BucketProperties())
    merged = reconcile(GONE, interim, after=0, now_ms=9000)
    cutoff_ms = import_cutoff_ms(merged, OLD.bucket_id)
    record = written(cutoff_ms + delay_ms, isolated=False)
    _, moved = move(replace(record, context={**record.context, "n2": 4}), merged)
    assert list_bodies(moved) == bodies
    assert sorted(moved.context.values()) == ([1, 4] if bodies else [])


def test_only_a_missed_record_brings_along_what_it_has_replaced() -> None:
    record = written(6000)
    record = replace(record, context={**record.context, "n2": 4})
    assert sorted(move(record)[1].context.values()) == [1]
    assert sorted(move(record, missed=True)[1].context.values()) == [1, 4]


def test_a_moved_version_keeps_its_other_attributes() -> None:
    tags = make_documents({"tags": "a=b"})
    version = replace(written(6000, isolated=False).versions[0], notes=tags)
    record = Record({"n1": 1}, (isolated_writes.mark_isolated(version),))
    assert move(record)[1].versions[0].notes == tags


def test_the_newest_version_wins_in_a_bucket_without_versioning() -> None:
    key, older = move(written(6000, body=b"old"), key=b"k\0v\0")
    _, newer = move(written(7000, body=b"new", actor="n2"), key=b"k\0w")
    assert key == b"k"
    assert list_bodies(older.merge(newer)) == list_bodies(newer.merge(older)) == [b"new"]
    assert newer.context == {version.actor: version.counter for version in newer.versions}
    assert all(isinstance(actor, str) for actor in newer.context)


def test_the_history_omits_only_the_actors_whose_files_stay_behind() -> None:
    earlier, later = written(4000, actor="n2"), written(6000, body=b"y")
    deletion = replace(earlier.versions[0], actor="n3", counter=7, deleted=True)
    versions = (*later.versions, *earlier.versions, deletion)
    _, moved = move(Record({"n1": 1, "n2": 1, "n3": 7}, versions), missed=True)
    assert {actor[:2]: counter for actor, counter in moved.context.items()} == {"n1": 1, "n3": 7}
