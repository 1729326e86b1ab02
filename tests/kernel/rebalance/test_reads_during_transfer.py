"""Tests of linearizable reads while a future owner's disk is full."""

import pytest

from dynamo.errors import QuorumNotMet, StorageFull
from dynamo.kernel.model.record import EMPTY
from tests.support.disk import draft
from tests.support.transfers import cluster_of, count, transfer


def moving():
    cluster = cluster_of(1, 2, conflicts="latest", quorum="strict")
    cluster.change("n2")
    count(cluster)
    return cluster


def read_failed_write(cluster):
    """Store a version on the present owner alone, and read it while the future owner is full."""
    node = cluster.nodes["n1"]
    stamp = node.hybrid.tick(cluster.wall_ms())
    record = EMPTY.put(draft("write", b"body"), actor="n1", stamp=stamp, context={})
    cluster.wait(node.records.merge(node.buckets.get("b").bucket_id, b"k", record))
    cluster.nodes["n2"].drive.fault = StorageFull()
    found = cluster.bodies("n1", "k")
    cluster.nodes["n2"].drive.fault = None
    return found


def test_read_value_reaches_a_future_owner_that_has_already_pulled():
    cluster = moving()
    task = cluster.nodes["n2"].transfer
    while not task.puller.state.is_done:
        assert cluster.run(task.step())
    assert read_failed_write(cluster) == [b"body"]
    assert transfer(cluster, "n2") == ["n2"]
    assert [version.body for version in cluster.nodes["n2"].owned("k").versions] == [b"body"]


def test_read_fails_if_the_source_has_already_reported_its_transfer():
    cluster = moving()
    assert transfer(cluster, "n2") == ["n2"]
    with pytest.raises(QuorumNotMet):
        read_failed_write(cluster)
