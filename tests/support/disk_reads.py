"""Clusters whose nodes find the bodies of files only on their disks, which are fast."""

from dynamo.kernel.coordinator.reads import OWNER_TIMEOUT_S
from dynamo.kernel.storage.disk.preloader import Preloader
from tests.support.cluster import TestCluster


class ReadDisk(Preloader):
    """A fast disk from which the node has to read all bodies."""

    has_recent_miss = True
    is_needed = False


def read_from_disk(cluster: TestCluster) -> TestCluster:
    """Let all nodes find bodies only on their disks."""
    for node in cluster.nodes.values():
        disk = ReadDisk(node.kernel.storage.disk.run, lambda: 0.0)
        node.records.preloader = disk
    return cluster


def lagging_owner() -> tuple[TestCluster, str]:
    """Return a cluster in which the only running owner of "k" missed the last write, `b"new"`.

    A fallback keeps it, and answers when a reader has already lost patience with the other owners.
    """
    cluster = TestCluster(5)
    cluster.put("n1", "k", b"b" * 5000)
    cluster.pass_time(1)
    owner, *others, holder, _ = cluster.ranking("k")
    cluster.put_without(owner, others[0], "k", b"new")
    cluster.heal()
    for other in others:
        cluster.cut(other)
    cluster.link(owner, holder).delay = OWNER_TIMEOUT_S
    return cluster, owner
