"""Every client operation works through any node."""

from contextlib import ExitStack
from typing import Any

import pytest

from dynamo.errors import (
    BadRequest,
    FileExists,
    NoSuchBucket,
    NoSuchFile,
    NotReady,
    QuorumNotMet,
    StorageFull,
)
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.kernel.coordinator.inspection import inspect_key
from dynamo.kernel.coordinator.quorum_options import Defaults, QuorumOptions, resolve_options
from dynamo.kernel.coordinator.requests import PutRequest, RequestOptions, Upload
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.wire.peer_messages import InspectReply
from tests.kernel.coordinator.large_bodies import stored
from tests.support.cluster import Body, TestCluster, body_of

BIG = body_of(3 * CHUNK_BYTES + 5)
ANY = RequestOptions()


def test_a_node_that_has_not_joined_rejects_every_operation() -> None:
    cluster = TestCluster(3)
    cluster.nodes["n1"].view.joined = False
    coordinator = cluster.nodes["n1"].coordinator
    upload = Upload(body=Body(b"x"))
    operations: list[Any] = [
        coordinator.create_bucket("c", BucketProperties()),
        coordinator.put_bucket("c", BucketProperties()),
        coordinator.delete_bucket("b"),
        coordinator.find_bucket("b"),
        coordinator.list_buckets(),
        coordinator.put(PutRequest("b", "k", upload, options=ANY)),
        coordinator.stage(upload, ExitStack()),
        coordinator.delete("b", "k", options=ANY),
        coordinator.get("b", "k", options=ANY),
        inspect_key(coordinator, "b", "k"),
    ]
    for operation in operations:
        with pytest.raises(NotReady, match="Waiting for the seeds"):
            cluster.run(operation)


def test_operations_in_a_missing_bucket_fail_on_every_node() -> None:
    cluster = TestCluster(3)
    for at in cluster.names:
        coordinator = cluster.nodes[at].coordinator
        upload = Upload(body=Body(b"x"))
        for work in (
            coordinator.put(PutRequest("none", "k", upload, options=ANY)),
            coordinator.get("none", "k", options=ANY),
            coordinator.delete("none", "k", options=ANY),
        ):
            with pytest.raises(NoSuchBucket):
                cluster.run(work)


def test_a_create_fails_if_the_file_exists_and_an_update_if_it_does_not() -> None:
    """This holds on any node. A deleted file does not exist."""
    cluster = TestCluster(5)
    for at in cluster.names:
        with pytest.raises(NoSuchFile):
            cluster.put(at, "k", expect="present")
    cluster.put("n1", "k", expect="absent", context={})
    for at in cluster.names:
        with pytest.raises(FileExists):
            cluster.put(at, "k", expect="absent", context={})
        cluster.put(at, "k", expect="present")
    cluster.delete("n2", "k", expect="present")
    for at in cluster.names:
        with pytest.raises(NoSuchFile):
            cluster.delete(at, "k", expect="present")
    cluster.put("n3", "k", expect="absent", context={})


def test_racing_creates_lose_nothing() -> None:
    """Either one of them is refused, or both versions are kept as siblings."""
    for seed in range(10):
        cluster = TestCluster(5, seed=seed)
        for here in cluster.names:
            for there in cluster.names:
                cluster.link(here, there).jitter = 0.02
        racing = {
            at: cluster.begin(cluster.put_later(at, "k", at.encode(), expect="absent", context={}))
            for at in cluster.names[:3]
        }
        made = set()
        for at, race in racing.items():
            try:
                cluster.wait(race)
                made.add(at.encode())
            except FileExists:
                pass
        cluster.pass_time(1)
        assert made
        assert set(cluster.bodies("n5", "k", r=3)) == made


def test_a_delete_removes_only_the_versions_in_its_context() -> None:
    """Without a context, it removes all versions that its coordinator holds."""
    cluster = TestCluster(3)
    seen = cluster.put("n1", "k", b"one", context={}).context
    cluster.put("n2", "k", b"two", context={})
    cluster.pass_time(1)
    cluster.delete("n3", "k", context=seen)
    assert cluster.bodies("n1", "k", r=3) == [b"two"]
    cluster.delete("n3", "k")
    assert cluster.bodies("n1", "k", r=3) == []


@pytest.mark.long
def test_a_staged_body_is_stored_like_any_other() -> None:
    """The entry node need not be an owner. In that case none of the chunks stay on it."""
    cluster = TestCluster(5)
    for at in cluster.names:
        key = f"of {at}"
        put_staged(cluster, at, key, BIG)
        cluster.pass_time(5)
        assert cluster.stream("n1", key) == BIG
        cluster.delete("n1", key)
        cluster.pass_time(1)
        assert stored(cluster) == [0] * 5


def put_staged(cluster: TestCluster, at: str, key: str, body: bytes, **more: Any) -> Any:
    async def both() -> Any:
        coordinator = cluster.nodes[at].coordinator
        with ExitStack() as scope:
            staged = await coordinator.stage(Upload(body=Body(body), content_type="a/b"), scope)
            return await coordinator.put(PutRequest("b", key, staged, options=ANY, **more))

    return cluster.run(both())


@pytest.mark.parametrize("fault", ["down", "hang"])
@pytest.mark.parametrize("body", [b"small", BIG], ids=["inline", "chunks"])
def test_a_staged_body_can_be_stored_with_one_node_silent(body: bytes, fault: str) -> None:
    """The put does not wait for the silent node. Hinted handoff brings it the record later."""
    cluster = TestCluster(3)
    setattr(cluster.link("n1", "n2"), fault, True)
    before = cluster.clock.seconds()
    put_staged(cluster, "n1", "k", body)
    assert cluster.clock.seconds() - before < 2
    cluster.pass_time(15)
    cluster.heal("n2")
    cluster.hand_off()
    assert cluster.nodes["n2"].owned("k") == cluster.nodes["n1"].owned("k")
    assert cluster.stream("n2", "k", r=1) == body


def test_the_chunks_of_an_unused_staged_body_are_freed() -> None:
    """The put may have failed, or it may never have come."""
    cluster = TestCluster(3)
    with pytest.raises(NoSuchFile):
        put_staged(cluster, "n1", "k", BIG, expect="present")
    with ExitStack() as scope:
        cluster.run(cluster.nodes["n2"].coordinator.stage(Upload(body=Body(BIG)), scope))
        cluster.pass_time(1)
        assert stored(cluster) == [0, 4, 0]
    cluster.pass_time(1)
    assert stored(cluster) == [0, 0, 0]
    for node in cluster.nodes.values():
        node.engine.bytes_max = 0
    with pytest.raises(StorageFull):
        put_staged(cluster, "n1", "k", BIG)
    cluster.pass_time(20)
    assert stored(cluster) == [0, 0, 0]


def test_inspect_shows_what_each_node_holds() -> None:
    """It separates owned copies from copies kept for other nodes, and tells which nodes
    did not answer."""
    cluster = TestCluster(4)
    a, b, c, d = cluster.ranking("k")
    cluster.put_without(c, a, "k", b"x")
    record_id, preference, replies = cluster.run(
        inspect_key(cluster.nodes[a].coordinator, "b", "k")
    )
    assert cluster.ring.ranking(cluster.ring.partition(*record_id)) == (a, b, c, d)
    assert preference.target(d) is not None
    assert list(replies) == [a, b, c, d]
    assert isinstance(replies[c], Exception)
    owner, holder = replies[a], replies[d]
    assert isinstance(owner, InspectReply)
    assert isinstance(holder, InspectReply)
    assert owner.owned.siblings()[0].stripped
    assert (holder.owned.siblings(), holder.hint_for) == ((), (c,))
    assert holder.held.siblings()[0].id == owner.owned.siblings()[0].id


DEFAULTS = Defaults(n=3, r="quorum", w="quorum", quorum="sloppy", timeout=10.0)


@pytest.mark.parametrize(
    ("options", "properties", "members", "expected"),
    [
        ({}, {}, 5, (3, 2, 2, False, False, 10.0)),
        ({}, {}, 1, (1, 1, 1, False, False, 10.0)),
        ({}, {"n": 5}, 5, (5, 3, 3, False, False, 10.0)),
        ({}, {"n": 9, "w": 9}, 4, (4, 3, 4, False, False, 10.0)),
        ({}, {"r": 1, "w": 3}, 5, (3, 1, 3, False, False, 10.0)),
        ({"r": 3, "w": 1}, {"r": 1, "w": 3}, 5, (3, 3, 1, False, False, 10.0)),
        ({"n": 1}, {"w": 2}, 5, (1, 1, 1, False, False, 10.0)),
        ({"r": "quorum"}, {"r": 3}, 5, (3, 2, 2, False, False, 10.0)),
        ({"quorum": "strict", "timeout": 1.5}, {}, 5, (3, 2, 2, True, False, 1.5)),
        ({"quorum": "sloppy"}, {"quorum": "strict"}, 5, (3, 2, 2, False, False, 10.0)),
        ({"timeout": 99.0}, {"conflicts": "latest"}, 5, (3, 2, 2, False, True, 10.0)),
    ],
)
def test_request_options_override_the_bucket_and_the_defaults(
    options: Any, properties: Any, members: int, expected: Any
) -> None:
    """Numbers from the bucket or the defaults are lowered to what the cluster can fulfil. Those of
    the request are not."""
    n, r, w, strict, latest, timeout = expected
    found = resolve_options(
        RequestOptions(**options), BucketProperties(**properties), DEFAULTS, members, "write"
    )
    assert found == QuorumOptions(
        n=n,
        permanent_n=min(n, properties.get("n") or DEFAULTS.n),
        r=r,
        w=w,
        strict=strict,
        copies=properties.get("n") or DEFAULTS.n,
        keeps_latest=latest,
        timeout=timeout,
    )


@pytest.mark.parametrize("options", [{"n": 4}, {"r": 4}, {"w": 4}])
def test_a_request_for_more_nodes_than_there_are_fails_immediately(options: Any) -> None:
    """The error contains the number that the request asked for."""
    with pytest.raises(QuorumNotMet) as caught:
        resolve_options(RequestOptions(**options), BucketProperties(), DEFAULTS, 3, "write")
    assert caught.value.needed == max(options.values())
    assert caught.value.responded == 0


@pytest.mark.parametrize(
    ("options", "properties", "members"),
    [
        ({"n": 1, "w": 2}, {}, 1),
        ({"n": 2, "r": 3}, {"n": 5}, 5),
        ({"w": 3}, {"n": 2}, 2),
        ({"w": 4}, {}, 5),
    ],
)
def test_quorum_above_the_replication_factor_is_a_bad_request(
    options: Any, properties: Any, members: int
) -> None:
    """No retry can succeed, so the client is told what to change."""
    with pytest.raises(BadRequest, match="Use at most") as caught:
        resolve_options(
            RequestOptions(**options), BucketProperties(**properties), DEFAULTS, members, "write"
        )
    assert caught.value.code == "bad_parameter"
