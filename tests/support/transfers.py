"""Fill an in-memory cluster, and step through its ownership transfers and disk recoveries."""

from typing import Any

from dynamo.kernel.model.record import EMPTY
from tests.support.cluster import TestCluster
from tests.support.cluster_node import TestNode
from tests.support.disk import draft

KEYS = 120


def cluster_of(ring: int, size: int, **more: int) -> TestCluster:
    """Return a cluster of `size` nodes, of which the first `ring` are in the ring."""
    cluster = TestCluster(size, **more)
    cluster.found(*cluster.names[:ring])
    return cluster


def fill(cluster: TestCluster, keys: int = KEYS) -> None:
    """Store keys on their owners, as writes would. This costs a tenth of the time."""
    bucket_id = cluster.nodes["n1"].buckets.get("b").bucket_id
    stamp = cluster.nodes["n1"].hybrid.tick(cluster.wall_ms())
    stored: dict[str, list[Any]] = {name: [] for name in cluster.names}
    for i in range(keys):
        made = draft(f"write {i}", b"%d" % i)
        made_record = EMPTY.put(made, actor="n1", stamp=stamp, context={})
        for name in cluster.ranking(f"k{i}")[: cluster.ring.copies]:
            stored[name].append((bucket_id, b"k%d" % i, made_record, False))
    for name, records in stored.items():
        cluster.wait(cluster.nodes[name].records.merge_all(records))


def count(cluster: TestCluster) -> None:
    """Let all running nodes count their keys."""
    for node in cluster.nodes.values():
        while node.alive and cluster.run(node.census.step()):
            pass


def transfer(cluster: TestCluster, *names: str, steps: int = 2000) -> list[str]:
    """Let these nodes take steps until they have nothing to do. Without names, all running nodes
    do. Return the nodes that have reported that they are done with the current layout."""
    nodes = [cluster.nodes[name] for name in names or cluster.names]
    nodes = [node for node in nodes if node.alive]
    count(cluster)
    for _ in range(steps):
        reports = [len(node.view.layouts.said) for node in nodes]
        busy = [cluster.run(node.transfer.step()) for node in nodes]
        if not any(busy) and reports == [len(node.view.layouts.said) for node in nodes]:
            return [n.name for n in nodes if n.view.layouts.said[-1:] == [n.view.layout.version]]
    raise AssertionError("the transfer does not come to an end")


def owners_to_be(cluster: TestCluster, key: str) -> tuple[str, ...]:
    view = cluster.nodes["n1"].view
    assert view.second_ring is not None
    partition = view.second_ring.partition(
        cluster.nodes["n1"].buckets.get("b").bucket_id, key.encode()
    )
    return view.second_ring.owners(partition, view.second_ring.copies)


def emptied(cluster: TestCluster, name: str) -> TestNode:
    """Restart a node with an empty disk. It knows the layout."""
    found = cluster.nodes[name].view
    node = cluster.wipe(name)
    node.view.layout, node.view.ring, node.view.second_ring = (
        found.layout,
        found.ring,
        found.second_ring,
    )
    return node


def fill_up(cluster: TestCluster, node: TestNode) -> None:
    """Let a node recover as much of its data as it can now."""
    count(cluster)
    node.disk_recovery.member_appeared("")
    while cluster.run(node.disk_recovery.step()):
        pass
