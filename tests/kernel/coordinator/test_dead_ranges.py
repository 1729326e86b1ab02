"""Listings skip long runs of deleted keys on the replicas, and still equal a full merge."""

import json
from itertools import cycle, product
from random import Random

import pytest
from msgspec.structs import replace

from dynamo.errors import NotReady
from dynamo.features.versioning import api
from dynamo.features.versioning.rules.file_versions import VersionSorter, make_delete_marker
from dynamo.kernel.coordinator import listing, node_scan, skipping_scan
from dynamo.kernel.model.dead_keys import DeadRule, is_dead_file
from dynamo.kernel.model.folders import position_before
from dynamo.kernel.model.formats.upload_names import marker_key
from dynamo.kernel.model.formats.versions import make_version_id, record_key
from dynamo.kernel.model.record import EMPTY, Record
from dynamo.kernel.replica import dead_range_search, scanning
from dynamo.kernel.storage.records import dead_ranges, row_keys
from dynamo.kernel.wire.peer_messages import FindDeadRange
from tests.kernel.coordinator.test_folders import FILE, TOMBSTONE, most_scans, store
from tests.kernel.coordinator.test_listing import page
from tests.support.cluster import API_PORT, TestCluster
from tests.support.s3 import BUCKET, S3Cluster
from tests.support.versioned_bucket import VersionedBucket

MARKER = Record().put(make_delete_marker(b"m"), actor="z", stamp=1)
DEAD = [f"t/old/{number:03}" for number in range(120)]
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
TIMEOUT_S = 0.02
HISTORIES = {
    "tombstone": {0: TOMBSTONE},
    "marker": {5: FILE, 6: MARKER},
    "marker over null": {0: FILE, 6: MARKER},
    "null marker": {0: MARKER},
    "removed versions": {5: TOMBSTONE, 6: TOMBSTONE},
}
"""The records of a deleted file, by the timestamp in their version id. 0 is the null version."""


@pytest.fixture
def small_batches(monkeypatch):
    monkeypatch.setattr(skipping_scan, "UNLISTED_MIN", 2)
    monkeypatch.setattr(listing, "UNLISTED_MIN", 2)
    monkeypatch.setattr(scanning, "SCAN_LIMIT", 8)
    monkeypatch.setattr(node_scan, "FETCH_KEYS", 8)
    monkeypatch.setattr(dead_range_search, "BATCH_KEYS", 2)
    monkeypatch.setattr(dead_range_search, "BATCHES_MAX", 2)
    monkeypatch.setattr(dead_range_search, "FILE_RECORDS_MAX", 3)


def version_key(key, stamp):
    return record_key(key, make_version_id(stamp, 0)) if stamp else key


def populated(history, size=3):
    """Return a cluster in which the files `DEAD` precede the only live one."""
    cluster = TestCluster(size)
    if history != "tombstone":
        VersionedBucket(cluster)
        cluster.pass_time(1)
    for stamp, record in HISTORIES[history].items():
        store(cluster, [version_key(key, stamp) for key in DEAD], record)
    store(cluster, ["t/z"], FILE)
    return cluster


def listed(cluster, at="n1", **more):
    cluster.sent.clear()
    return [each.key for each in page(cluster, at, prefix="t/", bounded=True, **more).objects]


def searches(cluster):
    return sum(isinstance(op, FindDeadRange) for _, _, op in cluster.sent)


@pytest.mark.parametrize("rule", [DeadRule.MARKER_ON_TOP, DeadRule.ONLY_MARKERS])
def test_a_file_that_is_dead_on_two_replicas_is_dead_when_they_are_merged(rule):
    keys = [version_key("k", stamp).encode() for stamp in (0, 6, 4)]
    drafts = product((FILE.versions[0], MARKER.versions[0], None), (3, 5, 7))
    nulls = [
        EMPTY.put(draft and replace(draft, stamp=0), actor=f"a{n}", stamp=stamp, latest=True)
        for n, (draft, stamp) in enumerate(drafts)
    ]
    for written in product((FILE, MARKER), repeat=2):
        states = product([EMPTY, *nulls], *[(EMPTY, each, TOMBSTONE) for each in written])
        replicas = [{k: r for k, r in zip(keys, s, strict=True) if r is not EMPTY} for s in states]
        dead = [each for each in replicas if is_dead_file(rule, each.items())]
        for one, other in product(dead, repeat=2):
            order = VersionSorter()
            versions = []
            for key in keys:
                merged = one.get(key, EMPTY).merge(other.get(key, EMPTY), latest=True)
                versions += order.add(key.decode(), merged)
            versions += order.finish()
            assert not versions or versions[0].is_delete_marker


@pytest.mark.parametrize("capacity", [2, 100])
def test_key_ranges_equal_a_set_or_a_subset_if_full(capacity, monkeypatch):
    monkeypatch.setattr(dead_ranges, "RANGES_MAX", capacity)
    rng = Random(0)
    ranges = dead_ranges.KeyRangeSet()
    model = set()
    for _ in range(1000):
        low = rng.randrange(30)
        high = low + rng.randint(1, 6)
        if rng.random() < 0.5:
            ranges.add(bytes([low]), bytes([high]))
            model.update(range(low, high))
            assert ranges.skip(bytes([low]))[0] >= high
        else:
            ranges.remove(bytes([low]), bytes([high]))
            model.difference_update(range(low, high))
        covered = {each for n in range(36) for each in range(n, ranges.skip(bytes([n]))[0])}
        assert covered == model if capacity == 100 else covered <= model
        assert len(ranges) <= capacity


@pytest.mark.parametrize(("history", "size"), [*product(HISTORIES, [3]), ("marker", 6)])
def test_dead_keys_are_not_fetched_and_are_searched_once(small_batches, history, size):
    cluster = populated(history, size)
    assert listed(cluster, limit=1) == ["t/z"]
    assert most_scans(cluster) <= 3
    assert listed(cluster) == ["t/z"]
    assert 0 < searches(cluster) <= len(DeadRule) * (size - 1)


@pytest.mark.parametrize("stale", ["n1", "n2", "n3"])
def test_a_key_that_only_a_stale_replica_has_stays_deleted(small_batches, stale):
    cluster = populated("tombstone")
    store(cluster, ["t/old/050x"], FILE)
    store(cluster, ["t/old/050x"], TOMBSTONE, *(set(cluster.names) - {stale}))
    assert [listed(cluster, at) for at in cluster.names] == [["t/z"]] * 3


def test_a_file_that_no_single_replica_would_list_is_found(small_batches):
    """n1 has missed the removal of the delete marker, and n2 the version below it."""
    cluster = populated("marker")
    store(cluster, [version_key("t/old/050x", 5)], FILE, "n1", "n3")
    store(cluster, [version_key("t/old/050x", 6)], MARKER)
    store(cluster, [version_key("t/old/050x", 6)], TOMBSTONE, "n2", "n3")
    cluster.cut("n3")
    assert listed(cluster) == ["t/old/050x", "t/z"]


@pytest.mark.parametrize(
    ("history", "key", "record"),
    [
        ("tombstone", "t/old/050x", FILE),
        ("marker", version_key(DEAD[50], 7), FILE),
        ("marker", version_key(DEAD[50], 6), TOMBSTONE),
        ("null marker", version_key(DEAD[50], 7), FILE),
    ],
    ids=["new file", "new version", "removed marker", "version over null marker"],
)
@pytest.mark.parametrize("as_fallback", [False, True])
def test_a_write_into_a_cached_range_is_listed(small_batches, history, key, record, as_fallback):
    cluster = populated(history)
    assert listed(cluster) == ["t/z"]
    if as_fallback:
        node = cluster.nodes["n1"]
        bucket_id = node.buckets.get("b").bucket_id
        cluster.wait(node.records.store_fallback("n2", bucket_id, key.encode(), record))
    else:
        store(cluster, [key], record, "n1")
    assert listed(cluster) == [key.partition("\0")[0], "t/z"]


@pytest.mark.parametrize("key", ["k", "k" * 469, "k" * 470, "k" * 600], ids=len)
def test_handoff_of_a_marker_cuts_a_cached_range_if_the_file_has_other_records(key):
    cluster = TestCluster(4, partitions=1)
    owner, down, _, fallback = cluster.ranking(key)
    records = cluster.nodes[fallback].records
    bucket_id = records.buckets.get("b").bucket_id
    held = [(owner, "alone", 6, MARKER), (owner, key, 6, MARKER), (down, key, 5, FILE)]
    for target, file, stamp, record in held:
        raw_key = version_key(file, stamp).encode()
        cluster.wait(records.store_fallback(target, bucket_id, raw_key, record))
    records.dead_ranges.add(bucket_id, DeadRule.MARKER_ON_TOP, b"", b"z")
    cluster.cut(down)
    cluster.hand_off()
    position = records.dead_ranges.skip(bucket_id, DeadRule.MARKER_ON_TOP, b"")
    assert position == position_before(key.encode())


@pytest.mark.parametrize("history", ["tombstone", "marker"])
def test_a_corrupt_record_is_not_skipped(small_batches, history):
    cluster = populated(history)
    for node in cluster.nodes.values():
        row = row_keys.row_key(node.buckets.get("b").bucket_id, b"t/old/050x")
        node.records.engine.commit([lambda txn, row=row: txn.put("records", row, b"rot")])
    assert listed(cluster) == ["t/old/050x", "t/z"]


def test_a_slow_disk_is_searched_after_preloading(small_batches, monkeypatch):
    cluster = populated("marker")
    monkeypatch.setattr(type(cluster.nodes["n1"].records.preloader), "is_needed", True)
    assert listed(cluster) == ["t/z"]
    assert searches(cluster)


def count_timeouts(coordinators):
    cluster = populated("marker")
    for count, at in zip(range(30), cycle(coordinators)):
        try:
            assert listed(cluster, at, options={"timeout": TIMEOUT_S}) == ["t/z"]
        except NotReady:
            continue
        return count
    raise AssertionError("The retries make no progress.")


@pytest.mark.long
def test_a_retry_gets_further_also_through_another_node(small_batches):
    assert 1 < count_timeouts(["n1", "n2", "n3"]) <= count_timeouts(["n1"])


def store_on_all(s3, keys, record):
    for node in s3.cluster.nodes.values():
        bucket_id = node.buckets.get(BUCKET).bucket_id
        s3.cluster.wait(
            node.records.merge_all([(bucket_id, k.encode(), record, True) for k in keys])
        )


def get_json(s3, path):
    return json.loads(s3.ask("GET", f"/v1/buckets/{BUCKET}/{path}", port=API_PORT).body)


@pytest.mark.parametrize("count", [700, pytest.param(12_000, marks=pytest.mark.long)])
@pytest.mark.parametrize("history", ["tombstone", "marker"])
def test_the_first_page_of_each_api_shows_a_populated_directory(history, count):
    s3 = S3Cluster(1)
    s3.make_bucket()
    keys = [f"t/old/{number:05}" for number in range(count)]
    if history == "marker":
        assert s3.ask("PUT", f"/{BUCKET}?versioning", VERSIONING).status == 200
    for stamp, record in HISTORIES[history].items():
        store_on_all(s3, [version_key(key, stamp) for key in keys], record)
    store_on_all(s3, [marker_key(key, "0") for key in keys], TOMBSTONE)
    s3.put("t/z")
    s3.begin("t/z")
    target = f"/{BUCKET}?prefix=t/"
    for limit, delimiter in product((1, 2, 1000), ("", "/")):
        for kind in (1, 2):
            answer = s3.ask(
                "GET", f"{target}&list-type={kind}&max-keys={limit}&delimiter={delimiter}"
            )
            assert (answer.texts("Contents/Key"), answer.text("IsTruncated")) == (["t/z"], "false")
        found = get_json(s3, f"objects?prefix=t/&limit={limit}&delimiter={delimiter}")
        assert ([each["key"] for each in found["objects"]], found["prefixes"]) == (["t/z"], [])
    assert s3.ask("GET", f"/{BUCKET}?delimiter=/").texts("CommonPrefixes/Prefix") == ["t/"]
    assert s3.ask("GET", f"{target}&versions&delimiter=/").texts("Version/Key") == ["t/z"]
    assert s3.ask("GET", f"{target}&uploads&max-uploads=1").texts("Upload/Key") == ["t/z"]
    assert s3.ask("DELETE", f"/{BUCKET}").code == "BucketNotEmpty"
    s3.put("t/", b"")
    assert s3.ask("GET", f"{target}&list-type=2&max-keys=2").texts("Contents/Key") == ["t/", "t/z"]


def test_the_first_page_of_deleted_files_reaches_past_live_ones(monkeypatch):
    monkeypatch.setattr(api, "PAGE_SIZE", 2)
    s3 = S3Cluster(1)
    s3.make_bucket()
    s3.ask("PUT", f"/{BUCKET}?versioning", VERSIONING)
    for key in "abcde":
        s3.put(key)
    s3.ask("DELETE", f"/{BUCKET}/e")
    assert [each["key"] for each in get_json(s3, "deleted")["objects"]] == ["e"]
    assert get_json(s3, "deleted?scan_limit=2")["next"] == "b"
    assert get_json(s3, "deleted?scan_limit=x")["code"] == "bad_parameter"


def test_a_key_that_ends_in_nul_has_a_position_before_it() -> None:
    assert position_before(b"a\0") == b"a"
