"""Which bucket inherits the late writes to a deleted one, and which of them are set aside."""

import pytest
from msgspec.structs import replace

from dynamo.features.versioning.rules.file_versions import make_delete_marker
from dynamo.kernel.model import retention
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.formats.upload_names import marker_key
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.isolated_writes import (
    RECREATED_IDS_MAX,
    is_heir,
    mark_isolated,
    needs_bucket,
    recreate,
    select_stranded,
)
from dynamo.kernel.model.record import EMPTY, Record
from tests.kernel.model.test_isolated_writes import GONE, NEW, OLD, move, written

PUBLIC = BucketProperties(public="list", owner="other")


def create(state: Bucket, at_ms: int) -> Bucket:
    return state.create(at_ms << LOGICAL_BITS, at_ms, PUBLIC)


def delete(state: Bucket, at_ms: int) -> Bucket:
    return state.delete(at_ms << LOGICAL_BITS)


def retain(state: Bucket, at_ms: int) -> Bucket:
    return retention.delete(state, at_ms << LOGICAL_BITS, 99_000)


def list_stranded(record: Record, bucket: Bucket, *, missed=False, key=b"k") -> list[bytes | None]:
    versions = select_stranded(OLD.bucket_id, key, record, bucket, now_ms=9000, missed=missed)
    return [version.body for version in versions]


OTHER = create(GONE, 5500)


@pytest.mark.parametrize(
    "bucket",
    [
        OTHER,
        GONE.create(GONE.stamp + 1, 5000, OLD.properties),
        GONE.restore(),
        delete(OTHER, 5600),
        recreate(delete(OTHER, 5600)),
        create(delete(NEW, 5600), 5700),
        delete(NEW, 5600).create(5700 << LOGICAL_BITS, 5700, NEW.properties),
    ],
    ids=[
        "another bucket",
        "with the timestamps of a recreation",
        "recreated without a proof",
        "another deleted bucket",
        "another recreated bucket",
        "another bucket after a recreation",
        "with a copied proof",
    ],
)
def test_without_a_proof_a_late_write_is_set_aside(bucket: Bucket) -> None:
    assert list_stranded(written(6000), bucket) == [b"x"]
    assert move(written(6000), bucket, missed=True)[1] == EMPTY
    assert not needs_bucket(OLD.bucket_id, b"k", written(6000), bucket, now_ms=9000)


def test_the_proof_survives_updates_recreations_and_undeletes() -> None:
    updated = NEW.with_intent(NEW.stamp + 9).change(NEW.stamp + 10, NEW.properties)
    deleted = retain(updated, 5600)
    undeleted = retention.undelete(deleted, deleted.retained[0], deleted.stamp + 1)
    for bucket in (GONE, NEW, updated, deleted, recreate(deleted), undeleted):
        assert is_heir(bucket, OLD.bucket_id)
        assert list_stranded(written(6000), bucket) == []
    assert is_heir(NEW.merge(GONE.restore()), OLD.bucket_id)


def test_a_recreation_directly_follows_the_deletion_so_that_any_later_change_wins() -> None:
    assert recreate(GONE).stamp == GONE.stamp + 1


def test_the_proof_has_a_bounded_size() -> None:
    bucket = OLD
    for count in range(1, RECREATED_IDS_MAX + 1):
        bucket = recreate(delete(bucket, 5000 + count))
        assert is_heir(bucket, OLD.bucket_id) == (count < RECREATED_IDS_MAX)


def test_a_recreation_outranks_a_failed_creation_that_arrives_later() -> None:
    recreated = recreate(GONE.with_intent(OTHER.made))
    assert recreated.merge(OTHER).properties == recreated.properties


def test_only_the_late_versions_of_a_record_are_set_aside() -> None:
    record = written(5000, actor="n2", body=b"early").merge(written(5001, body=b"late"))
    record = record.merge(written(6000, isolated=False, actor="n3", body=b"hinted"))
    assert list_stranded(record, OTHER) == [b"late"]
    assert list_stranded(record, OTHER, missed=True) == [b"hinted", b"late"]


def test_deletes_and_unfinished_uploads_are_neither_moved_nor_set_aside() -> None:
    tombstone = written(1000).put(None, actor="n1", stamp=8000 << LOGICAL_BITS, latest=True)
    draft = mark_isolated(make_delete_marker(b"w"))
    for record in (tombstone, Record().put(draft, actor="n1", stamp=8000 << LOGICAL_BITS)):
        assert list_stranded(record, OTHER, missed=True) == []
        assert move(record, OTHER, missed=True)[1] == EMPTY
    assert list_stranded(written(6000), OTHER, key=marker_key("k", "0" * 12 + "u").encode()) == []


@pytest.mark.parametrize("isolated", [False, True])
@pytest.mark.parametrize(("at_ms", "bodies"), [(5000, []), (5001, [b"x"])])
def test_a_later_deletion_of_another_bucket_erases_no_late_write(at_ms, bodies, isolated) -> None:
    third = create(retain(create(retain(OLD, 5000), 5500), 7000), 7500)
    for bucket in (third, replace(third, retained=third.retained[::-1]), delete(OTHER, 7000)):
        assert list_stranded(written(at_ms, isolated=isolated), bucket, missed=True) == bodies


def test_every_flagged_version_is_kept_if_the_time_of_the_deletion_is_unknown() -> None:
    third = create(delete(OTHER, 7000), 7500)
    assert list_stranded(written(1), third) == [b"x"]
    assert list_stranded(written(7000, isolated=False), third, missed=True) == []
    assert list_stranded(written(7001, isolated=False), third, missed=True) == [b"x"]
