"""A deleted bucket is purged early only for a lasting shortage that the purge relieves."""

from random import Random

import pytest
from blake3 import blake3

from dynamo.api.model import DiskSpace
from dynamo.errors import StorageFull
from dynamo.kernel.coordinator.buckets.space_shortage import SHORTAGE_MIN_S, select_victims
from dynamo.kernel.coordinator.requests import STRICT, PutRequest, Upload
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.fragments import Fragment
from dynamo.kernel.storage.disk.disk import RESERVE_BYTES
from dynamo.kernel.storage.disk.files import MetadataDiskFull
from dynamo.kernel.storage.records import fragment_rows
from tests.support.cluster import Body, TestCluster, body_of

DATA = body_of(200_000)
THRESHOLD = 1_000_000


def with_deleted_bucket(content="replica") -> TestCluster:
    cluster = TestCluster(1, partitions=8)
    node = cluster.nodes["n1"]
    if content in ("replica", "shared"):
        cluster.put("n1", "k", DATA)
    if content == "shared":
        cluster.run(node.coordinator.create_bucket("copy", BucketProperties()))
        cluster.run(
            node.coordinator.put(PutRequest("copy", "k", Upload(body=Body(DATA)), options=STRICT))
        )
    if content == "fragment":
        digest = blake3(DATA).digest()
        node.drive.chunks[digest] = DATA
        row = fragment_rows.row_key(node.buckets.get("b").bucket_id, b"k", bytes(16), 2, 0)
        fragment = Fragment(b"k", (digest, bytes(32)), 2, 0)
        cluster.wait(
            node.records.submit(
                lambda *job: fragment_rows.put_fragment(*job, row, fragment), frees_space=False
            )
        )
    node.coordinator.buckets.grace_s = 3600
    cluster.run(node.coordinator.delete_bucket("b"))
    return cluster


def is_purged_after(cluster, seconds, usable, *, rejects_writes=False) -> bool:
    expiry = cluster.nodes["n1"].background.bucket_cleanup.expiry
    expiry.health.space = DiskSpace(10 * THRESHOLD, RESERVE_BYTES + usable)
    for pause in (0, seconds):
        cluster.pass_time(pause)
        if rejects_writes:
            expiry.health.record_fault("chunks", StorageFull())
        cluster.run(expiry.step())
    return not cluster.nodes["n1"].buckets.retained


@pytest.mark.parametrize(
    ("content", "usable", "is_purged"),
    [
        ("replica", 900_000, True),
        ("fragment", 900_000, True),
        ("replica", 0, True),
        ("replica", 500_000, False),
        ("replica", -500_000, False),
        ("shared", 900_000, False),
        ("nothing", 900_000, False),
        ("nothing", 0, False),
    ],
)
def test_a_purge_must_relieve_the_shortage(content, usable, is_purged) -> None:
    assert is_purged_after(with_deleted_bucket(content), SHORTAGE_MIN_S + 1, usable) == is_purged


@pytest.mark.parametrize("is_ssd_full", [False, True])
def test_large_files_are_purged_for_a_hard_disk_but_not_for_a_full_ssd(is_ssd_full) -> None:
    cluster = with_deleted_bucket()
    expiry = cluster.nodes["n1"].background.bucket_cleanup.expiry
    hdd_free = RESERVE_BYTES + (5 * THRESHOLD if is_ssd_full else 0)
    ssd = {"metadata_size": THRESHOLD, "metadata_free": RESERVE_BYTES}
    expiry.health.space = DiskSpace(10 * THRESHOLD, hdd_free, **ssd)
    for pause in (0, SHORTAGE_MIN_S + 1):
        cluster.pass_time(pause)
        expiry.health.record_fault("check", MetadataDiskFull() if is_ssd_full else StorageFull())
        cluster.run(expiry.step())
    assert bool(cluster.nodes["n1"].buckets.retained) == is_ssd_full


@pytest.mark.parametrize(("upload", "is_purged"), [(b"client", False), (b"", True)])
@pytest.mark.parametrize("is_full", [False, True])
def test_an_unfinished_upload_causes_no_purge_but_replication_does(upload, is_purged, is_full):
    cluster = with_deleted_bucket()
    cluster.nodes["n1"].records.pins.pin_for_upload(bytes(32), upload)
    assert (
        is_purged_after(cluster, SHORTAGE_MIN_S + 1, 900_000, rejects_writes=is_full) == is_purged
    )


def test_an_unfinished_upload_does_not_make_a_useless_purge_sufficient():
    cluster = with_deleted_bucket()
    cluster.nodes["n1"].records.pins.pin_for_upload(bytes(32), b"client")
    assert not is_purged_after(cluster, SHORTAGE_MIN_S + 1, -150_000)


@pytest.mark.parametrize("state", ["waiting", "active"])
def test_a_shortage_that_a_compaction_will_end_purges_nothing(state) -> None:
    cluster = with_deleted_bucket()
    cluster.nodes["n1"].kernel.storage.disk.health.compaction = state
    assert not is_purged_after(cluster, SHORTAGE_MIN_S + 1, 0)


def test_brief_shortages_purge_nothing() -> None:
    cluster = with_deleted_bucket()
    for usable in (0, THRESHOLD, 0):
        assert not is_purged_after(cluster, SHORTAGE_MIN_S - 1, usable)


def test_lasting_rejections_purge_with_a_warning_despite_free_bytes() -> None:
    cluster = with_deleted_bucket()
    notices = []
    cluster.nodes["n1"].coordinator.buckets.notify = notices.append
    assert is_purged_after(cluster, SHORTAGE_MIN_S + 1, 5 * THRESHOLD, rejects_writes=True)
    assert [notice.level for notice in notices] == ["warn"]


def test_the_selection_is_sufficient_and_minimal() -> None:
    assert select_victims({b"old": 5, b"new": 5}, 5) == [b"old"]
    rng = Random(1)
    for _ in range(300):
        gains = {b"%d" % number: rng.randrange(10) for number in range(5)}
        missing = rng.randrange(1, 40)
        chosen = [gains[each] for each in select_victims(gains, missing)]
        assert bool(chosen) == (sum(gains.values()) >= missing)
        assert not chosen or sum(chosen) - min(chosen) < missing <= sum(chosen)
