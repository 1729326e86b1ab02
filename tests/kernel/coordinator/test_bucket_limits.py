"""Each member keeps all buckets in memory, so all of them together have limits."""

from typing import Any

import attrs
import pytest

from dynamo.errors import BadRequest, SettingsFull, TooManyBuckets
from dynamo.features.access.keys import GRANTS_PER_BUCKET_MAX, AccessKeyManager
from dynamo.features.access.rules.entries import Right
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.bucket_limits import estimate_entry_size
from tests.support.cluster import TestCluster


def create(cluster: TestCluster, name: str, at: str = "n1", **more: Any) -> Bucket:
    made = cluster.run(cluster.nodes[at].coordinator.create_bucket(name, BucketProperties(**more)))
    return made[1]


def delete(cluster: TestCluster, name: str, at: str = "n1") -> None:
    cluster.run(cluster.nodes[at].coordinator.delete_bucket(name))


def limit(cluster: TestCluster, **limits: Any) -> None:
    for node in cluster.nodes.values():
        buckets = node.coordinator.buckets
        buckets.limits = attrs.evolve(buckets.limits, **limits)


def keep(cluster: TestCluster, name: str, chars: int) -> None:
    """Store a setting of this length with a bucket."""
    coordinator = cluster.nodes["n1"].coordinator
    cluster.run(coordinator.change_documents(name, lambda _: {"tags": "a" * chars}))


def make_key(cluster: TestCluster) -> tuple[AccessKeyManager, str]:
    keys = cluster.nodes["n1"].access_setup.keys
    return keys, cluster.run(keys.make("", None, create_buckets=True)).id


def test_an_access_key_may_own_a_limited_number_of_buckets() -> None:
    cluster = TestCluster(3)
    limit(cluster, buckets_per_key=2)
    for number in range(2):
        create(cluster, f"mine{number}", owner="key")
    with pytest.raises(TooManyBuckets):
        create(cluster, "mine2", "n2", owner="key")
    create(cluster, "theirs", "n2", owner="other")
    for number in range(3):
        create(cluster, f"nobody's{number}", "n2")
    delete(cluster, "mine0", "n3")
    create(cluster, "mine2", "n2", owner="key")


def test_a_cluster_has_a_limited_number_of_buckets() -> None:
    cluster = TestCluster(3)
    limit(cluster, buckets=2)
    create(cluster, "one")
    with pytest.raises(TooManyBuckets, match=r"limits\.buckets\."):
        create(cluster, "two", "n2")
    delete(cluster, "one")
    create(cluster, "two", "n2")


def test_the_settings_of_all_buckets_have_a_limit_in_total() -> None:
    """The buckets of one access key may take a part of it."""
    cluster = TestCluster(3)
    limit(cluster, settings_bytes=20_000, key_share=0.5)
    create(cluster, "mine", owner="DK1")
    with pytest.raises(SettingsFull, match="of access key 'DK1'"):
        keep(cluster, "mine", 10_000)
    keep(cluster, "mine", 8000)
    with pytest.raises(SettingsFull, match="of access key 'DK1'"):
        create(cluster, "more", owner="DK1")
    create(cluster, "other", owner="DK2")
    with pytest.raises(SettingsFull, match="of the cluster"):
        keep(cluster, "b", 9000)
    keep(cluster, "mine", 7000)


def test_a_bucket_can_be_deleted_when_there_is_no_space_for_settings() -> None:
    cluster = TestCluster(3)
    create(cluster, "one")
    limit(cluster, settings_bytes=0)
    coordinator = cluster.nodes["n1"].coordinator
    cluster.run(coordinator.delete_empty_bucket("one", AssertionError("It has files.")))
    assert not cluster.nodes["n2"].buckets.get("one").exists


def test_deleted_buckets_and_permissions_leave_room_for_others() -> None:
    """Otherwise a cluster could make no more buckets after some years."""
    cluster = TestCluster(3)
    limit(cluster, settings_bytes=6000)
    keys, key_id = make_key(cluster)
    for number in range(6):
        bucket = create(cluster, f"bucket{number % 2}", owner=key_id)
        keep(cluster, bucket.name, 500)
        for prefix in ("a/", "b/"):
            right = Right(bucket.bucket_id, key_id, "read", prefix)
            cluster.run(keys.allow(right))
            if prefix == "a/":
                cluster.run(keys.disallow(right))
        delete(cluster, bucket.name)
    for node in cluster.nodes.values():
        table = node.buckets
        assert [table.sizes[each] for each in table.live] == [estimate_entry_size(table.get("b"))]


def test_permissions_count_for_the_owner_of_their_bucket() -> None:
    cluster = TestCluster(3)
    keys, key_id = make_key(cluster)
    bucket = create(cluster, "mine", owner="DK1")
    limit(cluster, settings_bytes=6000, key_share=0.5)

    def allow(prefix: str) -> None:
        cluster.run(keys.allow(Right(bucket.bucket_id, key_id, "read", prefix)))

    allow("a/")
    with pytest.raises(SettingsFull, match="of access key 'DK1'"):
        allow("b/")
    allow("a/")
    cluster.restart("n1")
    sizes = [node.buckets.sizes[bucket.bucket_id] for node in cluster.nodes.values()]
    assert sizes[0] > 2000
    assert len(set(sizes)) == 1


def test_bucket_recreated_for_later_files_keeps_grants_beyond_the_limit() -> None:
    cluster = TestCluster(3)
    keys, key_id = make_key(cluster)
    bucket = create(cluster, "one")
    cluster.run(keys.allow(Right(bucket.bucket_id, key_id, "read")))
    delete(cluster, "one")
    limit(cluster, settings_bytes=0)
    buckets = cluster.nodes["n1"].coordinator.buckets
    restored = cluster.run(buckets.restore("one", lambda _: True))
    assert keys.table.count_grants(restored.bucket_id, key_id) == 1


def test_a_key_has_a_limited_number_of_permissions_in_a_bucket() -> None:
    """Each request of the key looks at all of them."""
    cluster = TestCluster(1)
    keys, key_id = make_key(cluster)
    place = create(cluster, "one").bucket_id
    rights = [
        Right(place, key_id, "read", f"{number}/") for number in range(GRANTS_PER_BUCKET_MAX + 1)
    ]
    held = [Bucket(right.entry_name, 1, False, 1) for right in rights[1:]]
    cluster.wait(cluster.nodes["n1"].buckets.merge(held))
    with pytest.raises(BadRequest, match="Remove one first"):
        cluster.run(keys.allow(rights[0]))
    cluster.run(keys.allow(rights[1]))
    cluster.run(keys.disallow(rights[1]))
    cluster.run(keys.allow(rights[0]))
