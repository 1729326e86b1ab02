"""The work for a file does not grow with the number of its deleted versions."""

from contextlib import suppress
from random import Random

import pytest

from dynamo.features.record_transfer import export
from dynamo.features.versioning import version_counts
from dynamo.features.versioning.reader import find_attempts
from dynamo.kernel.coordinator import file_scan, node_scan, skipping_scan
from dynamo.kernel.coordinator.replica_selector import ReplicaSelector
from dynamo.kernel.coordinator.requests import Attempt
from dynamo.kernel.model.formats.versions import make_version_id, record_key
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.record import EMPTY, Record, make_draft
from dynamo.kernel.replica.dead_range_search import FILE_RECORDS_MAX
from dynamo.kernel.storage.records import record_jobs
from dynamo.kernel.wire.peer_messages import FindDeadRange, Scan
from tests.kernel.coordinator.test_folders import store
from tests.support.cluster import TestCluster
from tests.support.versioned_bucket import STRICT, VersionedBucket

FILE = Record().put(make_draft(write=b"w", size=3, etag="", body=b"old"), actor="z", stamp=1)
TOMBSTONE = FILE.put(None, actor="z", stamp=2, latest=True)


@pytest.fixture(autouse=True)
def small_batches(monkeypatch):
    monkeypatch.setattr(file_scan, "RUN_MIN", 4)
    monkeypatch.setattr(node_scan, "FETCH_KEYS", 4)
    monkeypatch.setattr("dynamo.features.versioning.reader.FETCH_KEYS", 4)
    monkeypatch.setattr(skipping_scan, "UNLISTED_MIN", 2)
    monkeypatch.setattr(export, "LISTED_MAX", 16)
    monkeypatch.setattr(version_counts, "REMEMBERED_MIN", 2)


@pytest.fixture
def reads_by_name(monkeypatch):
    monkeypatch.setattr(ReplicaSelector, "rank", lambda _, names: sorted(names))


def version_key(stamp):
    return record_key("k", make_version_id(stamp, 0))


def make_bucket(deleted, size=3):
    """Return a bucket whose file has so many deleted versions, and a live one below them."""
    bucket = VersionedBucket(TestCluster(size, conflicts="latest", quorum="strict"))
    bucket.cluster.pass_time(1)
    store(bucket.cluster, [version_key(1)], FILE)
    store(bucket.cluster, [version_key(10 + 2 * n) for n in range(deleted)], TOMBSTONE)
    return bucket


def count_sent(bucket, kinds=Scan | FindDeadRange):
    return sum(isinstance(op, kinds) for _, _, op in bucket.cluster.sent)


def read(bucket):
    assert bucket.content("k") == b"old"


def write(bucket):
    assert bucket.put("k", b"new") < make_version_id(1, 0)


def delete_with_idempotency_key(bucket):
    coordinator = bucket.cluster.nodes["n1"].coordinator
    deleting = coordinator.delete("b", "k", options=STRICT, attempt=Attempt(b"a" * 16))
    assert bucket.cluster.run(deleting).version_id < make_version_id(1, 0)


def resume_listing(bucket):
    page = bucket.page(start_after=("k", make_version_id(2, 0)))
    assert [(each.id, each.is_latest) for each in page.versions] == [(make_version_id(1, 0), True)]


def list_for_backup(bucket):
    node = bucket.cluster.nodes["n1"]
    source = export.BucketExporter(node.coordinator, node.buckets.get("b"))
    listed = bucket.cluster.run(source.list_records("", None))
    assert ([each.version_id for each in listed.records], listed.next) == (
        [make_version_id(1, 0)],
        None,
    )


@pytest.mark.parametrize(
    "request_file", [read, write, delete_with_idempotency_key, resume_listing, list_for_backup]
)
def test_ten_times_the_deleted_versions_need_no_more_messages(request_file):
    counts = []
    for deleted in (20, 200):
        bucket = make_bucket(deleted)
        bucket.cluster.sent.clear()
        request_file(bucket)
        counts.append(count_sent(bucket))
    assert 0 < counts[1] <= counts[0]


@pytest.mark.parametrize("holders", [("n1", "n2"), ("n1", "n3"), ("n2", "n3")])
def test_a_live_version_in_a_run_that_was_skipped_before_is_found(holders):
    bucket = make_bucket(40)
    read(bucket)
    store(bucket.cluster, [version_key(31)], FILE, *holders)
    assert {bucket.get("k", at=at).version_id for at in bucket.cluster.names} == {
        make_version_id(31, 0)
    }


@pytest.mark.parametrize("is_third_down", [False, True])
def test_a_read_spreads_a_delete_on_which_it_relies(reads_by_name, is_third_down):
    """n2 has missed a version, and only n1 has its delete. Once hidden, it must not reappear."""
    bucket = make_bucket(40)
    cluster = bucket.cluster
    store(cluster, [version_key(31)], FILE, "n1", "n3")
    store(cluster, [version_key(31)], TOMBSTONE, "n1")
    if is_third_down:
        cluster.cut("n3")
    assert bucket.get("k").version_id == make_version_id(1, 0)
    cluster.heal("n3")
    cluster.cut("n1")
    assert bucket.get("k", at="n2").version_id == make_version_id(1, 0)


def test_a_silent_owner_is_asked_once(reads_by_name):
    bucket = make_bucket(40)
    bucket.cluster.cut("n3", known=False)
    bucket.cluster.sent.clear()
    read(bucket)
    assert 0 < count_sent(bucket, FindDeadRange) <= 2


def test_counting_a_change_reads_few_deleted_versions(monkeypatch):
    bucket = make_bucket(200, size=1)
    bucket.delete("k", bucket.put("k", b"new"))
    rows = []
    decode = version_counts.decode_owned
    monkeypatch.setattr(
        version_counts, "decode_owned", lambda row, data: rows.append(row) or decode(row, data)
    )
    for _ in range(10):
        bucket.delete("k", bucket.put("k", b"new"))
    store(bucket.cluster, [version_key(11)], TOMBSTONE)
    assert 0 < len(rows) <= 20 * 4


@pytest.mark.parametrize("seed", range(10))
def test_counts_stay_exact_although_jobs_are_rolled_back(seed):
    rng = Random(seed)
    bucket = make_bucket(10, size=1)
    node = bucket.cluster.nodes["n1"]
    records = node.records
    bucket_id = node.buckets.get("b").bucket_id
    live = {1}
    for step in range(3, 80):
        stamps = [rng.choice([*sorted(live), rng.randrange(1, 30)]) for _ in range(2)]
        changes = {stamp: None if stamp in live else FILE.versions[0] for stamp in stamps}
        must_fail = rng.random() < 0.4

        def job(txn, effects, changes=changes, step=step, must_fail=must_fail):
            for stamp, version in changes.items():
                draft = version and make_draft(write=b"w", size=0, etag="")
                record = EMPTY.put(draft, actor=f"a{step}", stamp=step, latest=True)
                merging = bucket_id, version_key(stamp).encode(), record, True
                record_jobs.merge_record(txn, effects, records.chunks, merging)
            if must_fail:
                raise ZeroDivisionError

        with suppress(ZeroDivisionError):
            bucket.cluster.wait(records.submit(job, frees_space=False))
            live ^= changes.keys()
        count = version_counts.read_count(records.engine.view(), bucket_id)
        assert (count.hidden if count else 0) == max(len(live) - 1, 0)


def test_a_retry_finds_its_deleted_version_behind_many_recent_tombstones():
    bucket = make_bucket(0)
    cluster = bucket.cluster
    stamp = cluster.wall_ms() << LOGICAL_BITS
    write_id = b"a" * 16
    draft = make_draft(write=write_id, size=3, etag="", body=b"new")
    deleted = (
        Record()
        .put(draft, actor="z", stamp=stamp)
        .put(None, actor="z", stamp=stamp + 1, latest=True)
    )
    store(cluster, [version_key(stamp)], deleted)
    store(cluster, [version_key(stamp + 10 + n) for n in range(40)], TOMBSTONE)
    replicas = cluster.nodes["n1"].coordinator.replicas
    state = cluster.nodes["n1"].buckets.get("b")
    quorum = replicas.quorum_for(state, STRICT, "read")
    _, attempts = cluster.run(find_attempts(replicas, state.bucket_id, quorum, "k", write_id))
    assert [version_id for version_id, _ in attempts] == [make_version_id(stamp, 0)]


@pytest.mark.parametrize("deleted", [FILE_RECORDS_MAX - 1, FILE_RECORDS_MAX, FILE_RECORDS_MAX + 1])
def test_a_listing_finds_a_live_version_below_more_deletes_than_a_search_reads(deleted):
    bucket = make_bucket(deleted)
    dead_keys = [record_key(f"dead{number:02}", make_version_id(1, 0)) for number in range(20)]
    store(bucket.cluster, dead_keys, TOMBSTONE)
    assert bucket.files() == ["k"]
