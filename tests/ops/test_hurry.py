"""Hurrying a scheduled task starts a pass."""

from tests.kernel.rebalance.test_cleanup import clear
from tests.kernel.repair.test_anti_entropy import write
from tests.support.cluster import API_PORT, TestCluster
from tests.support.s3 import S3Cluster

RULE = b"""<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter/>
<Expiration><Date>2000-01-01T00:00:00Z</Date></Expiration></Rule></LifecycleConfiguration>"""


def hurry(store: S3Cluster, task: str) -> None:
    assert store.ask("POST", f"/v1/background/{task}/hurry", port=API_PORT).status == 200
    store.cluster.pass_time(1)


def test_lifecycle_scans_again_on_the_same_day() -> None:
    store = S3Cluster(1)
    store.make_bucket()
    assert store.ask("PUT", "/box?lifecycle", RULE).status == 200
    for key in "ab":
        store.put(key)
        hurry(store, "lifecycle")
        assert store.get(key).status == 404


def test_anti_entropy_compares_before_its_interval_has_passed() -> None:
    store = S3Cluster(2, repair={"interval": 3600})
    store.cluster.pass_time(5)
    task = store.cluster.nodes["n1"].repair
    next_round = task.next_rounds["n2"]
    hurry(store, task.name)
    assert store.cluster.clock.seconds() < task.next_rounds["n2"] != next_round


def test_cleanup_retries_before_its_backoff_has_passed() -> None:
    cluster = TestCluster(4, partitions=8)
    cluster.found(*cluster.names)
    node = cluster.nodes[cluster.ranking("k")[3]]
    clear(cluster, node.name)
    write(cluster, node.name, "k")
    node.cleanup.back_off("An owner did not respond.")
    assert clear(cluster, node.name) == 0
    node.cleanup.hurry()
    assert clear(cluster, node.name) == 1
