"""Late writes to a deleted bucket are set aside if another bucket has taken its name."""

from typing import Any

import pytest

from dynamo.errors import NotReady
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.repair.isolated_files import STRANDED
from dynamo.kernel.storage.disk.engine import scan_prefix
from dynamo.kernel.storage.records import set_aside
from dynamo.kernel.wire.peer_messages import BucketClaim
from tests.kernel.repair.test_isolated_files import (
    ALONE,
    HINTS_FIRST,
    clean_up,
    delete,
    deleted,
    key_of,
    meet,
    purges,  # noqa: F401
    recreate,
)
from tests.support.cluster import TestCluster

KEYS = [f"k{i}" for i in range(12)]


def take_name(cluster: TestCluster, **more: Any) -> None:
    properties = BucketProperties(public="list", owner="other", **more)
    cluster.run(cluster.nodes["n2"].coordinator.create_bucket("b", properties))
    cluster.pass_time(1)


def write_late(cluster: TestCluster, size: int = 1) -> None:
    for i, key in enumerate(KEYS):
        cluster.put(ALONE[i % 3], key, bytes(size))
    cluster.pass_time(2)


def list_aside(cluster: TestCluster, *names: str) -> set[str]:
    """Return the keys that these nodes, or any, have set aside with their content."""
    keys = set()
    for name in names or cluster.names:
        node = cluster.nodes[name]
        for _, file in set_aside.walk_files(node.records.engine.view()):
            assert (file.purged_name, file.is_corrupt) == ("b", False)
            assert file.version.body or file.version.chunks
            assert all(digest in node.chunks.stored for digest in file.version.chunks)
            keys.add(file.key.decode())
    return keys


@HINTS_FIRST
@pytest.mark.parametrize(("size", "copies"), [(1, 3), (5000, 3), (200_000, 3), (1, 1)])
def test_late_writes_stay_out_of_another_bucket(size: int, copies: int, hints_first: bool) -> None:
    cluster = deleted(n=copies)
    take_name(cluster)
    write_late(cluster, size)
    meet(cluster, hints_first=hints_first)
    assert not any(cluster.live("n2", key, r=copies) for key in KEYS)
    assert list_aside(cluster) == set(KEYS)
    assert cluster.hints() == {}


@HINTS_FIRST
def test_a_late_delete_spares_the_file_of_another_bucket(hints_first: bool) -> None:
    cluster = deleted(conflicts="latest")
    take_name(cluster, conflicts="latest")
    cluster.put("n2", "k", b"theirs")
    cluster.pass_time(5)
    cluster.put("n1", "k")
    cluster.delete("n1", "k")
    cluster.pass_time(2)
    meet(cluster, hints_first=hints_first)
    assert cluster.bodies("n2", "k", r=3) == [b"theirs"]
    assert list_aside(cluster) == set()


@pytest.mark.parametrize("is_write_first", [False, True])
def test_late_writes_do_not_bring_another_deleted_bucket_back(is_write_first: bool) -> None:
    cluster = deleted()
    take_name(cluster)
    if is_write_first:
        write_late(cluster)
    delete(cluster)
    cluster.pass_time(1)
    if not is_write_first:
        write_late(cluster)
    meet(cluster)
    assert not any(node.buckets.get("b").exists for node in cluster.nodes.values())
    assert list_aside(cluster) == set(KEYS)


def test_a_recreation_proves_nothing_for_the_bucket_after_it() -> None:
    cluster = deleted()
    recreate(cluster)
    delete(cluster)
    take_name(cluster)
    write_late(cluster)
    meet(cluster)
    assert not any(cluster.live("n2", key, r=3) for key in KEYS)
    assert list_aside(cluster) == set(KEYS)


def test_a_bucket_is_not_recreated_while_a_client_creates_one_of_that_name() -> None:
    cluster = deleted()
    for node in cluster.nodes.values():
        node.coordinator.buckets.ballots.grant(BucketClaim("b", 2, "a client's request"))
    with pytest.raises(NotReady, match="is creating the bucket"):
        recreate(cluster)
    assert not cluster.nodes["n2"].buckets.get("b").exists


def test_a_discarded_file_is_not_set_aside_again(purges: bool) -> None:  # noqa: F811
    cluster = deleted()
    take_name(cluster)
    key = key_of(cluster, "n1", "n3")
    cluster.put("n1", key)
    cluster.pass_time(2)
    meet(cluster)
    assert list_aside(cluster, "n1") == {key}
    cluster.wait(cluster.nodes["n1"].records.submit(set_aside.discard_rows, frees_space=True))
    node = cluster.restart("n1")
    clean_up(cluster)
    if not purges:
        cluster.run(cluster.nodes["n2"].coordinator.deleted_buckets.purge("b"))
        clean_up(cluster)
    assert list_aside(cluster, "n1") == set()
    assert not any(scan_prefix(node.records.engine.view(), "meta", STRANDED))


@pytest.mark.parametrize("w", [1, 2])
def test_a_write_directly_after_the_creation_is_in_the_new_bucket(w: int) -> None:
    cluster = TestCluster(7)
    for name in cluster.names:
        delete(cluster)
        cluster.run(cluster.nodes["n2"].coordinator.create_bucket("b", BucketProperties()))
        cluster.put(name, "k", name.encode(), options={"w": w})
        clean_up(cluster)
        assert cluster.bodies("n4", "k", r=3) == [name.encode()]
    assert list_aside(cluster) == set()
