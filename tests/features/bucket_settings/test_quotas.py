"""A bucket with `max_bytes` takes no files beyond that size."""

from __future__ import annotations

import pytest

from dynamo.features.bucket_settings.quotas import BucketFull
from dynamo.kernel.coordinator.buckets.bucket_totals import CACHE_S
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.versions import VERSIONING
from tests.support.cluster import Body, TestCluster


def test_a_full_bucket_rejects_files_until_there_is_space_again() -> None:
    cluster = TestCluster(3)
    limited = BucketProperties(max_bytes=100)
    cluster.run(cluster.nodes["n1"].coordinator.put_bucket("b", limited))
    cluster.put("n1", "a", bytes(60))
    cluster.pass_time(CACHE_S)
    with pytest.raises(BucketFull, match=r"quota of bucket 'b' \(100 bytes"):
        cluster.put("n2", "b", bytes(50))
    with pytest.raises(BucketFull):
        cluster.put("n2", "b", upload={"body": Body(bytes(50), announced=False)})
    cluster.put("n2", "b", bytes(40))
    cluster.delete("n1", "a")
    cluster.pass_time(CACHE_S)
    cluster.put("n3", "c", bytes(60))


def test_overwrite_frees_quota_unless_versions_are_retained() -> None:
    cluster = TestCluster(3, max_bytes=100, conflicts="latest")
    cluster.put("n1", "k", bytes(90))
    cluster.pass_time(CACHE_S)
    cluster.put("n2", "k", bytes(95))
    coordinator = cluster.nodes["n1"].coordinator
    cluster.run(coordinator.change_documents("b", lambda _: {VERSIONING: "Enabled"}))
    with pytest.raises(BucketFull):
        cluster.put("n2", "k", bytes(95))
