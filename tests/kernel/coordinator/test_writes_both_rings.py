"""Writes while the ring changes: they need W acknowledgements from each ring, and reach the owners
of both."""

from collections import Counter
from typing import Any

import pytest

from dynamo.errors import QuorumNotMet
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.kernel.coordinator.requests import PutRequest, RequestOptions, Upload
from dynamo.kernel.model.actors import node_of
from dynamo.kernel.model.record import Record
from dynamo.kernel.wire.peer_messages import Merge, Reserve
from tests.support.cluster import Body, TestCluster, body_of

BIG = bytes(range(256)) * 8192
OLD, NEW = ("n1", "n2", "n3"), ("n4", "n5", "n6")


def changing(before: tuple[str, ...], after: tuple[str, ...], **more: Any) -> TestCluster:
    """Return a cluster whose ring changes from `before` to `after`."""
    cluster = TestCluster(7, **more)
    cluster.found(*before)
    cluster.change(*after)
    return cluster


def owners(cluster: TestCluster, key: str, n: int = 3) -> tuple[set[str], set[str]]:
    """Return the owners of a key in the ring and in the second ring."""
    view = cluster.nodes["n1"].view
    assert view.second_ring is not None
    bucket_id = cluster.nodes["n1"].buckets.get("b").bucket_id
    partition = view.ring.partition(bucket_id, key.encode())
    return set(view.ring.ranking(partition)[:n]), set(view.second_ring.ranking(partition)[:n])


def a_key(cluster: TestCluster, fits: Any) -> str:
    """Return a key whose owners in the two rings satisfy `fits`."""
    return next(k for i in range(2000) if fits(*owners(cluster, k := f"k{i}")))


def holders(cluster: TestCluster, key: str = "k") -> set[str]:
    """Return the nodes that have the key as owners."""
    return {name for name, node in cluster.nodes.items() if node.owned(key).siblings()}


def merges(cluster: TestCluster) -> Counter[str]:
    return Counter(there for _, there, op in cluster.sent if isinstance(op, Merge))


@pytest.mark.parametrize("switched", [False, True])
@pytest.mark.parametrize("at", ["n1", "n4", "n7"])
def test_a_write_reaches_the_owners_of_both_rings(switched: bool, at: str) -> None:
    """An owner in the ring that reads use coordinates it, whichever node was asked."""
    cluster = changing(OLD, NEW)
    if switched:
        cluster.switch()
    written = cluster.put(at, "k", b"hello")
    reads = NEW if switched else OLD
    assert written.coordinator in reads
    signed = {node_of(actor) for actor in written.context}
    assert signed <= set(reads), "an owner in the other ring only issues no dots"
    assert len({*written.replicas} & {*OLD}) >= 2
    assert len({*written.replicas} & {*NEW}) >= 2
    cluster.pass_time(1)
    assert holders(cluster) == {*OLD, *NEW}
    assert cluster.hints() == {}


@pytest.mark.parametrize("lost", [OLD[1:], NEW[1:]])
def test_a_write_needs_w_acknowledgements_from_each_ring(lost: tuple[str, ...]) -> None:
    """The error says how many owners of the ring without a quorum have answered."""
    for name in (*OLD[1:], *NEW):
        cluster = changing(OLD, NEW)
        cluster.cut(name, known=False)
        assert len(cluster.put("n1", "k").replicas) >= 4
    for known in (True, False):
        cluster = changing(OLD, NEW)
        for name in lost:
            cluster.cut(name, known=known)
        with pytest.raises(QuorumNotMet) as raised:
            cluster.put("n1", "k")
        assert raised.value.needed == 2
        if not known:
            assert all(f"{name}: refused the connection" in raised.value.reason for name in lost)


def test_a_write_waits_for_w_owners_of_the_slower_ring() -> None:
    """It does not wait for the third owner of either ring."""
    cluster = changing(OLD, NEW)
    for name in ("n5", "n6"):
        cluster.link("n1", name).delay = 0.05
    cluster.link("n1", "n3").hang = True
    before = cluster.clock.seconds()
    cluster.put("n1", "k")
    assert 0.1 <= cluster.clock.seconds() - before < 0.2


def test_an_owner_in_both_rings_gets_the_record_once() -> None:
    """It counts in each ring."""
    cluster = changing(OLD, ("n2", "n3", "n4"))
    cluster.cut("n4", known=False)
    written = cluster.put("n1", "k", options={"w": 2})
    assert set(written.replicas) == {"n1", "n2", "n3"}
    cluster = changing(OLD, ("n1", "n2", "n4"))
    cluster.put("n1", "k")
    cluster.pass_time(1)
    assert merges(cluster) == {"n2": 1, "n3": 1, "n4": 1}
    assert holders(cluster) == {"n1", "n2", "n3", "n4"}


def test_the_coordinator_counts_only_in_rings_where_it_is_an_owner() -> None:
    cluster = changing(OLD, NEW)
    cluster.cut("n5", known=False)
    cluster.cut("n6", known=False)
    with pytest.raises(QuorumNotMet):
        cluster.put("n1", "k")


def test_an_owner_in_the_ring_that_is_a_fallback_in_the_next_stores_as_owner() -> None:
    """It gets the record once. The coordinator keeps the hint for the owner that is down."""
    cluster = changing(OLD, ("n2", "n3", "n4", "n5"))
    key = a_key(cluster, lambda old, new: "n2" not in new)
    cluster.put_without("n5", "n1", key)
    assert merges(cluster) == {"n2": 1, "n3": 1, "n4": 1}
    assert holders(cluster, key) == {"n1", "n2", "n3", "n4"}
    assert cluster.hints() == {"n1": {"n5": 1}}
    cluster.heal("n5")
    cluster.hand_off()
    assert cluster.nodes["n5"].owned(key) == cluster.nodes["n1"].owned(key)


def test_a_fallback_in_the_ring_that_is_an_owner_in_the_next_stores_as_owner() -> None:
    cluster = changing(("n1", "n2", "n3", "n4"), NEW)
    key = a_key(cluster, lambda old, new: old == {*OLD})
    cluster.put_without("n3", "n1", key)
    assert merges(cluster) == {"n2": 1, "n4": 1, "n5": 1, "n6": 1}
    assert holders(cluster, key) == {"n1", "n2", *NEW}
    assert cluster.hints() == {"n1": {"n3": 1}}


@pytest.mark.parametrize("known", [True, False])
def test_owners_of_either_ring_that_are_down_get_hints(known: bool) -> None:
    """This holds whether or not it was known before that they are down."""
    cluster = changing(OLD, NEW)
    for name in ("n3", "n6"):
        cluster.cut(name, known=known)
    cluster.put("n1", "k")
    cluster.pass_time(15)
    assert {t for kept in cluster.hints().values() for t in kept} == {"n3", "n6"}
    for name in ("n3", "n6"):
        cluster.heal(name)
    cluster.hand_off()
    assert cluster.hints() == {}
    assert holders(cluster) == {*OLD, *NEW}


def test_fallbacks_take_hints_for_owners_of_both_rings() -> None:
    cluster = changing(("n1", "n2", "n3", "n7"), ("n4", "n5", "n6", "n7"))
    key = a_key(cluster, lambda old, new: old == {*OLD} and new == {*NEW})
    for name in ("n3", "n6"):
        cluster.cut(name)
    written = cluster.put("n1", key, options={"w": 3})
    assert "n7" in written.replicas
    cluster.pass_time(15)
    kept = cluster.hints()
    assert {t for targets in kept.values() for t in targets} == {"n3", "n6"}
    for name in ("n3", "n6"):
        cluster.heal(name)
    cluster.hand_off()
    assert holders(cluster, key) == {*OLD, *NEW}
    assert not cluster.nodes["n7"].held(key).has_history()


def test_an_owner_in_the_second_ring_only_does_not_coordinate() -> None:
    """Its copy may lack versions that the write has to replace. So it asks an owner in the ring for
    a dot."""
    cluster = changing(OLD, NEW)
    before = len(cluster.sent)
    cluster.put("n4", "k")
    handed = [there for _, there, op in cluster.sent[before:] if isinstance(op, Reserve)]
    assert len(handed) == 1
    assert handed[0] in OLD


class Late(Body):
    """A body during whose last piece the ring starts to change."""

    def __init__(self, data: bytes, cluster: TestCluster) -> None:
        super().__init__(data)
        self._cluster: TestCluster | None = cluster

    async def read(self, size: int) -> bytes:
        piece = await super().read(size)
        if self._cluster is not None and self._at == self.length:
            self._cluster.change(*NEW)
            self._cluster = None
        return piece


def test_owners_of_a_ring_that_appears_during_an_upload_get_the_chunks() -> None:
    """The chunks went to the earlier owners, and the coordinator sends them on."""
    cluster = TestCluster(7)
    cluster.found(*OLD)
    upload = Upload(body=Late(BIG, cluster))
    coordinator = cluster.nodes["n1"].coordinator
    written = cluster.run(coordinator.put(PutRequest("b", "k", upload, options=RequestOptions())))
    assert len({*written.replicas} & {*NEW}) >= 2
    cluster.pass_time(2)
    assert holders(cluster) == {*OLD, *NEW}
    for name in NEW:
        assert cluster.nodes[name].chunks.stored == cluster.nodes["n1"].chunks.stored
    assert cluster.hints() == {}
    cluster.switch()
    assert cluster.stream("n5", "k") == BIG


@pytest.mark.parametrize("fault", ["down", "suspect", "full", "slow"])
def test_a_large_body_is_stored_though_an_owner_in_both_rings_fails(fault: str) -> None:
    """It is sent to all owners in the second ring and not just to W, because any of them may
    fail."""
    cluster = changing(OLD, ("n1", "n2", "n4"))
    if fault in ("down", "suspect"):
        cluster.cut("n2", known=False)
    if fault == "suspect":
        cluster.believe("n2", "suspect")
    if fault == "full":
        cluster.nodes["n2"].chunks.bytes_max = 0
    if fault == "slow":
        cluster.link("n1", "n2").chunk_delay = 1.0
    before = cluster.clock.seconds()
    large = body_of(12 * CHUNK_BYTES)
    written = cluster.put("n1", "k", large)
    assert {"n1", "n3", "n4"} <= {*written.replicas}
    assert cluster.clock.seconds() - before < 2.0
    assert cluster.stream("n3", "k") == large


@pytest.mark.parametrize("members", [OLD[:1], OLD[:2]])
def test_a_larger_ring_that_appears_during_an_upload_gets_all_its_replicas(
    members: tuple[str, ...],
) -> None:
    """When the upload began, the ring had fewer owners than copies."""
    cluster = TestCluster(7)
    cluster.found(*members)
    upload = Upload(body=Late(BIG, cluster))
    coordinator = cluster.nodes["n1"].coordinator
    written = cluster.run(coordinator.put(PutRequest("b", "k", upload, options=RequestOptions())))
    assert len({*written.replicas} & {*NEW}) >= 2
    cluster.pass_time(2)
    assert holders(cluster) == {*members, *NEW}


@pytest.mark.parametrize(("before", "after"), [(OLD[:1], OLD), (OLD[:1], NEW)])
def test_a_write_needs_a_quorum_of_three_when_one_member_becomes_three(
    before: tuple[str, ...], after: tuple[str, ...]
) -> None:
    cluster = changing(before, after)
    for name in after:
        cluster.link("n1", name).delay = 0.02
    written = cluster.put("n1", "k")
    assert len({*written.replicas} & {*after}) >= 2
    cluster.pass_time(1)
    cluster.switch()
    cluster.end()
    for name in after:
        for other in after:
            cluster.link(name, other).delay = 0.001
    lost = next(name for name in reversed(written.replicas) if name in after[1:])
    cluster.cut(lost)
    assert cluster.bodies(next(n for n in after if n != lost), "k") == [b"x"]


def test_a_write_needs_the_last_owner_when_three_members_become_one() -> None:
    """It also needs two of the three present owners."""
    cluster = changing(OLD, ("n3",))
    cluster.cut("n3", known=False)
    with pytest.raises(QuorumNotMet):
        cluster.put("n1", "k")
    cluster = changing(OLD, ("n3",))
    cluster.link("n1", "n3").delay = 0.05
    assert "n3" in cluster.put("n1", "k").replicas
    cluster = changing(OLD, ("n3",))
    cluster.cut("n1", known=False)
    cluster.cut("n2", known=False)
    with pytest.raises(QuorumNotMet):
        cluster.put("n3", "k")


def test_all_owners_of_both_rings_have_equal_records() -> None:
    cluster = changing(OLD, NEW)
    cluster.put("n2", "k", b"one")
    cluster.put("n5", "k", b"two")
    cluster.delete("n7", "k")
    cluster.pass_time(2)
    held: list[Record] = [cluster.nodes[name].owned("k") for name in (*OLD, *NEW)]
    assert all(record == held[0] for record in held)
    assert held[0].siblings() == ()
