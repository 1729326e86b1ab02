"""Reads and listings leave out an owner that is catching up, unless the quorum needs it."""

from functools import partial

import pytest
from twisted.internet.task import deferLater

from dynamo.kernel.coordinator import replica_lag, scans
from dynamo.kernel.coordinator.replica_lag import BACKLOG_S, DEPENDENT_S, NO_LAG
from dynamo.kernel.hosts import host_of
from dynamo.kernel.wire.peer_messages import Scan
from sim.clients.http_client import HttpClient
from tests.kernel.coordinator.test_dead_ranges import (
    MARKER,
    small_batches,  # noqa: F401
    version_key,
)
from tests.kernel.coordinator.test_folders import FILE, TOMBSTONE, most_scans, store
from tests.kernel.coordinator.test_listing import page, whole
from tests.support.cluster import API_PORT, S3_PORT, TestCluster
from tests.support.s3 import BUCKET, S3Cluster, request_of
from tests.support.versioned_bucket import VersionedBucket

pytestmark = pytest.mark.usefixtures("small_batches")

BACKLOG = 4
KEYS = [f"old{number:03}/file" for number in range(200)]
DELETES = {"tombstone": (0, 0, TOMBSTONE), "marker": (5, 6, MARKER), "version": (5, 5, TOMBSTONE)}
"""The timestamps in the version ids of a file and of its delete, and the record of the delete."""


@pytest.fixture(autouse=True)
def small_backlogs(monkeypatch):
    monkeypatch.setattr(scans, "STALE_RECORDS_MIN", BACKLOG)
    monkeypatch.setattr(replica_lag, "STALE_RECORDS_MIN", BACKLOG)
    monkeypatch.setattr(replica_lag, "HINTS_MIN", BACKLOG)


def miss_deletes(cluster, kind="tombstone", keys=KEYS, host="n3"):
    """Let a host miss deletes for which no node has hints. The files a and z remain."""
    written_at, deleted_at, record = DELETES[kind]
    others = [name for name in cluster.names if host_of(name) != host]
    store(cluster, [version_key(key, written_at) for key in ("a", *keys, "z")], FILE)
    store(cluster, [version_key(key, deleted_at) for key in keys], record, *others)


def lag_of(cluster, name):
    return cluster.nodes[name].coordinator.replicas.replication.lag


def list_scanned_peers(cluster, at):
    cluster.sent.clear()
    page(cluster, at)
    return {there for _, there, op in cluster.sent if isinstance(op, Scan)}


@pytest.mark.long
@pytest.mark.parametrize("kind", DELETES)
@pytest.mark.parametrize(("size", "processes"), [(3, 1), (5, 1), (3, 2)])
def test_the_first_listing_does_not_fetch_a_backlog_without_hints(kind, size, processes):
    cluster = TestCluster(size, processes=processes, partitions=16)
    bucket = VersionedBucket(cluster, "" if kind == "tombstone" else "Enabled")
    miss_deletes(cluster, kind)
    for at, delimiter in (("n1", ""), ("n3", ""), ("n3", "/")):
        cluster.pass_time(BACKLOG_S)
        cluster.sent.clear()
        if kind == "version":
            versions = bucket.page(1000, ("", ""), at, delimiter=delimiter).versions
            assert [version.key for version in versions] == ["a", "z"]
        else:
            assert whole(cluster, at, delimiter=delimiter) == (["a", "z"], [])
        assert most_scans(cluster) <= 8
    assert lag_of(cluster, "n3").find_lagging().backlogged == ("n3",)


def test_a_scan_corrects_a_wrong_guess():
    cluster = TestCluster(3)
    miss_deletes(cluster)
    lag_of(cluster, "n1").note_backlog("n2")
    assert whole(cluster, "n1") == (["a", "z"], [])
    assert most_scans(cluster) <= 3
    assert list_scanned_peers(cluster, "n1") == {"n2"}


@pytest.mark.long
def test_a_listing_ends_if_every_owner_lags():
    cluster = TestCluster(3)
    for index, host in enumerate(cluster.names):
        miss_deletes(cluster, keys=KEYS[index::3], host=host)
    assert whole(cluster, "n1") == (["a", "z"], [])


def test_a_lagging_owner_is_used_if_the_request_needs_it():
    cluster = TestCluster(5)
    first, second, third, *_ = cluster.ranking("k")
    store(cluster, ["k"], FILE, third)
    lag_of(cluster, first).note_backlog(third)
    assert whole(cluster, first, options={"r": 3}) == (["k"], [])
    cluster.cut(second)
    assert whole(cluster, first) == (["k"], [])
    assert cluster.live(first, "k")


@pytest.mark.long
@pytest.mark.parametrize("versioning", ["", "Enabled"])
def test_an_owner_is_avoided_until_its_hints_are_delivered(versioning):
    bucket = VersionedBucket(versioning=versioning)
    cluster = bucket.cluster
    for key in KEYS[:BACKLOG]:
        cluster.put_without("n3", "n1", key)
    cluster.heal()
    page(cluster, "n2")  # It holds no hints, and learns of them from this response.
    for at in cluster.names:
        assert list_scanned_peers(cluster, at) == {"n1", "n2"} - {at}
        assert set(bucket.get(KEYS[0], at=at).replicas) == {"n1", "n2"}
    cluster.hand_off()
    cluster.pass_time(DEPENDENT_S)
    assert all(lag_of(cluster, at).find_lagging() is NO_LAG for at in cluster.names)


@pytest.mark.long
@pytest.mark.parametrize("versioning", ["", "Enabled"])
def test_reads_discover_a_backlog_without_hints(versioning):
    bucket = VersionedBucket(versioning=versioning)
    cluster = bucket.cluster
    keys = KEYS[: BACKLOG + 1]
    store(cluster, [version_key(key, 5 if versioning else 0) for key in keys], FILE, "n1", "n2")
    uses_local = ["n3" in bucket.get(key, at="n3").replicas for key in keys]
    assert uses_local == [True] * BACKLOG + [False]
    cluster.pass_time(BACKLOG_S)
    assert "n3" in bucket.get(keys[-1], at="n3").replicas


def test_writes_in_flight_and_purged_tombstones_are_no_backlog():
    cluster = TestCluster(3)
    store(cluster, KEYS, TOMBSTONE, "n1", "n2")
    cluster.link("n1", "n3").delay = 0.2
    for number in range(BACKLOG):
        cluster.put("n1", f"new{number}")
    cluster.told("n3", "n1", "dead")
    for number in range(BACKLOG):
        assert not cluster.get("n3", f"new{number}").clocks["n3"]
    page(cluster, "n3")
    assert lag_of(cluster, "n3").find_lagging() is NO_LAG


@pytest.mark.long
def test_a_listing_that_needs_the_lagging_owner_is_right_and_ends_with_its_client():
    s3 = S3Cluster(2)
    s3.make_bucket()
    s3.put("z")
    cluster = s3.cluster
    requests = []

    def scan_slowly(handle, op):
        requests.append(op)
        return deferLater(cluster.clock, 0.02, handle, op)

    for node, record in zip(cluster.up, (FILE, TOMBSTONE), strict=True):
        node.background.runner.stop()
        bucket_id = node.buckets.get(BUCKET).bucket_id
        cluster.wait(node.records.merge_all([(bucket_id, k.encode(), record, True) for k in KEYS]))
        node.local.handlers[Scan] = partial(scan_slowly, node.local.handlers[Scan])
    address = cluster.nodes["n1"].machine.ip
    for port, path in (
        (S3_PORT, f"/{BUCKET}"),
        (S3_PORT, f"/{BUCKET}?list-type=2"),
        (S3_PORT, f"/{BUCKET}?versions"),
        (API_PORT, f"/v1/buckets/{BUCKET}/objects"),
    ):
        requests.clear()
        body = s3.ask("GET", path, port=port).body
        assert (b">z<" in body or b'"z"' in body, b"old0" in body) == (True, False)
        full_count = len(requests)
        requests.clear()
        HttpClient(s3.reactor).send((address, port), request_of("GET", path), timeout_s=0.05)
        cluster.pass_time(1)
        assert 0 < len(requests) < full_count / 2
