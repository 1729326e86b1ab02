"""A copy sends the chunks of a stored file to the owners of its new name."""

from typing import Any

import pytest
from twisted.internet.defer import Deferred

from dynamo.errors import QuorumNotMet
from dynamo.kernel.coordinator.bodies.uploads import (
    CHUNK_BYTES,
    LARGE_CHUNK_FACTOR,
    StoredBody,
)
from tests.support.cluster import TestCluster, body_of


def stored_body(cluster: TestCluster, key: str) -> StoredBody:
    """Return the content of a file as the body of a copy."""
    found = cluster.get("n1", key)
    version = found.record.siblings()[0]
    return StoredBody(
        size=version.size,
        etag=version.etag,
        chunk_size=version.chunk_size,
        chunks=version.chunks,
        holders=found.replicas,
    )


def begin_copy(body: bytes) -> tuple[TestCluster, str, Deferred[Any]]:
    """Begin to copy the file "source" to other owners, which takes about 15 seconds. Return the
    name of the copy, too."""
    cluster = TestCluster(6)
    owners = {*cluster.ranking("source")[:3]}
    names = [f"copy{i}" for i in range(1000)]
    target = next(name for name in names if owners.isdisjoint(cluster.ranking(name)[:3]))
    cluster.put("n1", "source", body)
    cluster.pass_time(2)
    for here in cluster.names:
        for there in {*cluster.names} - {here}:
            cluster.link(here, there).chunk_delay = 0.25 * LARGE_CHUNK_FACTOR
    source = stored_body(cluster, "source")
    copied = cluster.begin(cluster.put_later("n1", target, upload={"body": source}))
    cluster.pass_time(3)
    return cluster, target, copied


@pytest.mark.long
@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_copy_to_other_owners_may_take_longer_than_other_requests(is_deleted: bool) -> None:
    """It only has to make progress. It also succeeds if its source is deleted meanwhile."""
    body = body_of(60 * CHUNK_BYTES)
    cluster, target, copied = begin_copy(body)
    began = cluster.clock.seconds()
    if is_deleted:
        cluster.delete("n2", "source")
    cluster.wait(copied)
    assert cluster.clock.seconds() - began > cluster.defaults.timeout
    assert cluster.stream("n2", target) == body


@pytest.mark.long
def test_copy_is_cancelled_when_its_client_disconnects() -> None:
    cluster, target, copied = begin_copy(body_of(60 * CHUNK_BYTES))
    copied.addErrback(lambda _: None).cancel()
    cluster.pass_time(2)
    assert all(not cluster.nodes[name].chunks.stored for name in cluster.ranking(target)[:3])


def test_a_copy_fails_in_time_if_its_targets_hang() -> None:
    cluster = TestCluster(3)
    cluster.put("n1", "source", body_of(3 * CHUNK_BYTES))
    cluster.pass_time(2)
    source = stored_body(cluster, "source")
    for name in ("n2", "n3"):
        cluster.link("n1", name).hang = True
    began = cluster.clock.seconds()
    with pytest.raises(QuorumNotMet):
        cluster.put("n1", "copy", upload={"body": source})
    assert cluster.clock.seconds() - began < 2 * cluster.defaults.timeout + 1
