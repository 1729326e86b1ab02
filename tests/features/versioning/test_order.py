"""The order of a file's versions, which decides the one that clients see."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from dynamo.features.versioning.rules import history
from dynamo.features.versioning.rules.file_versions import (
    SALT_MAX,
    FileVersion,
    VersionSorter,
    make_delete_marker,
    max_null_stamp,
    null_order_stamp,
    preserve_position,
    version_id_after,
    versioning_of,
)
from dynamo.features.versioning.rules.import_order import rank_version
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.dead_keys import DeadRule, is_dead_file
from dynamo.kernel.model.formats.versions import (
    LOCK,
    NULL,
    VERSIONING,
    make_version_id,
    record_key,
    stamp_of,
)
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.record import EMPTY, UNREADABLE, Record, Version
from tests.support.cluster import TestCluster
from tests.support.disk import record
from tests.support.versioned_bucket import STRICT, VersionedBucket


def key_at(stamp: int, name: str = "k") -> str:
    return record_key(name, make_version_id(stamp, 0))


def sort(records: dict[str, Record], latest_null: int = 0) -> list[tuple[str, int, bool]]:
    sorter = VersionSorter(latest_null=latest_null)
    files = [file for key in sorted(records) for file in sorter.add(key, records[key])]
    return [(file.key, file.stamp, file.is_latest) for file in files + sorter.finish()]


def test_the_null_version_is_ordered_by_ids_and_not_by_the_times_of_their_writes() -> None:
    records = {
        "k": record("null", stamp=20),
        key_at(10): record("late", stamp=90),
        key_at(30): record("new", stamp=30),
    }
    assert sort(records) == [("k", 30, True), ("k", 20, False), ("k", 10, False)]


def test_each_file_has_its_own_current_version_which_is_not_a_deleted_one() -> None:
    records = {
        "a": record("null", stamp=5),
        key_at(30, "b"): Record({"other": 1}),
        key_at(20, "b"): record("b"),
    }
    assert sort(records) == [("a", 5, True), ("b", 20, True)]


def test_an_unreadable_null_version_is_newer_than_any_from_before_versioning_was_enabled() -> None:
    enabled = BucketProperties().with_documents(20, {VERSIONING: "Enabled"})
    suspended = enabled.with_documents(25, {VERSIONING: "Suspended"})
    records = {"k": UNREADABLE, key_at(10): record("old"), key_at(30): record("new")}
    assert [stamp for _, stamp, _ in sort(records, max_null_stamp(enabled))] == [30, 20, 10]
    assert [stamp for _, stamp, _ in sort(records, max_null_stamp(suspended))][1:] == [30, 10]


def test_a_null_version_keeps_its_place_through_rewrites_but_a_copy_does_not() -> None:
    meta = preserve_position(preserve_position({}, 10, 20), 20, 30)
    rewritten = Version("a", 1, 30, b"w", 0, "e", meta=meta)
    assert null_order_stamp(rewritten, 0) == 10
    assert null_order_stamp(replace(rewritten, stamp=40), 0) == 40


@given(st.sets(st.tuples(st.integers(1, 3), st.integers(0, 3))), st.integers(1, 3))
def test_ranks_give_the_order_of_listings(positions, null_stamp) -> None:
    records = {"k": record("null", stamp=null_stamp)}
    for stamp, ballot in positions:
        plain_id = make_version_id(stamp, SALT_MAX - 1)
        version_id = version_id_after(None, ballot, stamp) if ballot else plain_id
        records[record_key("k", version_id)] = record("other", stamp=90)
    sorter = VersionSorter()
    files = [file for key in sorted(records) for file in sorter.add(key, records[key])]
    ranks = [rank_version(file.id, file.version) for file in files + sorter.finish()]
    assert ranks == sorted(set(ranks), reverse=True)


def test_object_lock_overrides_a_suspension() -> None:
    suspended = BucketProperties().with_documents(1, {VERSIONING: "Suspended"})
    assert versioning_of(suspended) == "Suspended"
    assert versioning_of(suspended.with_documents(2, {LOCK: "on"})) == "Enabled"


@pytest.mark.parametrize("base_id", [NULL, make_version_id(10, SALT_MAX)])
def test_a_marker_after_a_version_hides_no_later_write(base_id: str) -> None:
    base = FileVersion("k", base_id, 10, Version("a", 1, 90, b"w", 0, "e"), True)
    conditional_id = version_id_after(base, ballot=50)
    second_marker_id = version_id_after(FileVersion("k", conditional_id, 10, base.version, True))
    newest_first = [
        make_version_id(11, 0),
        second_marker_id,
        conditional_id,
        version_id_after(base),
        make_version_id(10, SALT_MAX),
    ]
    assert sorted(set(newest_first)) == newest_first


def test_the_history_has_the_times_of_the_first_and_the_previous_write() -> None:
    newest = None
    for written_ms in (10, 20, 30):
        draft = history.with_history(make_delete_marker(b"%d" % written_ms), newest)
        version = replace(draft, actor="a", counter=1, stamp=written_ms << LOGICAL_BITS)
        newest = FileVersion("k", "id", 1, version, True)
    assert history.read_history_summary(newest.version) == (10, 20, True)
    assert history.with_history(make_delete_marker(b"30"), newest).meta == newest.version.meta


@pytest.mark.parametrize("rule", [DeadRule.MARKER_ON_TOP, DeadRule.ONLY_MARKERS])
def test_a_listing_skips_no_file_that_its_marker_does_not_hide(rule: DeadRule) -> None:
    marker = EMPTY.put(make_delete_marker(b"w"), actor="a", stamp=90)
    marker_key = key_at(20).encode()
    assert is_dead_file(rule, [(marker_key, marker)])
    assert not is_dead_file(rule, [(b"k", record("null", stamp=21)), (marker_key, marker)])
    assert not is_dead_file(rule, [(marker_key, marker.merge(record("sibling")))])
    assert not is_dead_file(
        rule, [(marker_key, Record({"a": 1})), (key_at(10).encode(), record("old"))]
    )


def test_a_write_follows_a_version_whose_own_time_is_ahead_of_its_place() -> None:
    """A conditional write from a node with a fast clock is such a version."""
    bucket = VersionedBucket(TestCluster(1, n=1, conflicts="latest"))
    node = bucket.cluster.nodes["n1"]
    stamp = (bucket.cluster.wall_ms() + 3_600_000) << LOGICAL_BITS
    bucket_id = node.buckets.get("b").bucket_id
    bucket.cluster.wait(
        node.records.merge(bucket_id, key_at(10).encode(), record("1", stamp=stamp))
    )
    assert stamp_of(bucket.put("k", b"new")) > stamp


def test_skipping_the_old_versions_of_a_file_hides_no_file_with_a_longer_name() -> None:
    bucket = VersionedBucket(TestCluster(1, n=1, conflicts="latest"), versioning="")
    names = ["a", "a0", "a00", "k" * 470, "k" * 471]
    for name in names:
        bucket.put(name, b"null")
    bucket.switch("Enabled")
    for name in names[::3]:
        bucket.delete(name)
    page = bucket.cluster.run(
        bucket.cluster.nodes["n1"].coordinator.list(
            "b", prefix="", delimiter="", start_after="", limit=9, options=STRICT
        )
    )
    assert [file.key for file in page.objects] == ["a0", "a00", "k" * 471]


@pytest.mark.parametrize("null_stamp", [5, 10, 15, 20, 25])
def test_pages_show_each_version_once_although_its_place_and_time_differ(null_stamp: int) -> None:
    bucket = VersionedBucket(TestCluster(1, n=1, conflicts="latest"))
    node = bucket.cluster.nodes["n1"]
    null_version = Version("a", 1, 99, b"w", 0, "e", meta=preserve_position({}, null_stamp, 99))
    records = {
        "k": Record({"a": 1}, (null_version,)),
        key_at(10): record("1", stamp=90),
        key_at(20): record("2", stamp=20),
    }
    for key in records:
        bucket.cluster.wait(
            node.records.merge(node.buckets.get("b").bucket_id, key.encode(), records[key])
        )
    listed = []
    cursor = ("", "")
    for _ in records:
        page = bucket.page(1, cursor)
        listed += [(file.key, file.stamp, file.is_latest) for file in page.versions]
        cursor = page.next
    assert (listed, cursor) == (sort(records), None)
