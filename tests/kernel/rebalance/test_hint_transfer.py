"""Tests of hints during a ring change: their records also reach the future owners."""

import pytest

from dynamo.api.model import Liveness
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.kernel.rebalance.partition_pull import RETRY_S
from dynamo.kernel.ring.ring import Ring, RingMember
from tests.support.cluster import TestCluster, body_of
from tests.support.disk import record
from tests.support.transfers import (
    cluster_of,
    count,
    owners_to_be,
    transfer,
)


def test_records_of_hints_are_sent_to_the_future_owners() -> None:
    """The target of the hint is gone for good. Otherwise only the node that holds the hint would
    have the record."""
    cluster = cluster_of(5, 6)
    key = next(f"k{i}" for i in range(1000) if moves(cluster, f"k{i}"))
    a, b, c, d, e = cluster.ranking(key)
    cluster.put_without((a, b, c, e), d, key, b"x" * 100, options={"w": 1})
    for name in (b, c, e):
        cluster.heal(name)
        cluster.told(name, a, "dead")
    assert cluster.hints() == {d: {a: 1, b: 1, c: 1}}
    cluster.change(*[n for n in cluster.names if n != a])
    coming = owners_to_be(cluster, key)
    assert "n6" in coming
    up = [n for n in cluster.names if n != a]
    cluster.nodes[d].transfer.hint_transfer.member_appeared()
    assert transfer(cluster, *up) == up
    for name in coming:
        assert cluster.nodes[name].owned(key).siblings(), name
    assert cluster.nodes[d].transfer.hint_transfer.hints_sent >= 1
    assert cluster.hints()[d][a] == 1, "the hints stay"


def test_records_of_all_hints_are_sent_whatever_their_target() -> None:
    cluster = cluster_of(4, 5)
    for name in ("n3", "n4"):
        cluster.cut(name)
    for i in range(100):
        cluster.put("n1", f"k{i}", options={"w": 1})
    cluster.pass_time(1)
    held = cluster.hints()
    assert {target for kept in held.values() for target in kept} == {"n3", "n4"}
    cluster.change(*cluster.names)
    view = cluster.nodes["n1"].view
    transfer(cluster, "n1", "n2")
    passed = sum(cluster.nodes[name].transfer.hint_transfer.hints_sent for name in ("n1", "n2"))
    assert passed == sum(count for kept in held.values() for count in kept.values())
    assert view.second_ring is not None
    for i in range(100):
        if "n5" in owners_to_be(cluster, f"k{i}"):
            assert cluster.nodes["n5"].owned(f"k{i}").siblings(), i


def test_large_bodies_of_hints_are_sent_a_few_at_a_time() -> None:
    cluster = cluster_of(3, 4)
    cluster.cut("n3")
    for i in range(4):
        cluster.put("n1", f"k{i}", body_of(5 * CHUNK_BYTES + i))
    cluster.pass_time(1)
    assert cluster.hints() == {"n1": {"n3": 4}}
    cluster.change("n1", "n2", "n4")
    count(cluster)
    hint_transfer = cluster.nodes["n1"].transfer.hint_transfer
    for _ in range(50):
        cluster.run(cluster.nodes["n1"].transfer.step())
        if hint_transfer.hints_sent:
            break
    assert hint_transfer.hints_sent == 2, "with the second it is more than eight MiB"
    transfer(cluster, "n1")
    assert hint_transfer.hints_sent == 4


def moves(cluster: TestCluster, key: str) -> bool:
    """Return True if n6 owns the key once its first owner is removed, and the fallback does not."""
    a, _, _, d, _ = cluster.ranking(key)
    coming = Ring([RingMember(n) for n in cluster.names if n != a], 64, 3)
    partition = coming.partition(cluster.nodes["n1"].buckets.get("b").bucket_id, key.encode())
    owners = coming.owners(partition, 3)
    return "n6" in owners and d not in owners


def test_a_fallback_that_will_own_a_key_turns_its_replica_into_an_owned_one() -> None:
    cluster = cluster_of(4, 4)
    a, b, c, d = cluster.ranking("k")
    cluster.put_without((a, b, c), d, "k", body_of(CHUNK_BYTES + 1), options={"w": 1})
    for name in (b, c):
        cluster.heal(name)
        cluster.told(name, a, "dead")
        cluster.told(d, name, "dead")
    assert not cluster.nodes[d].owned("k").has_history()
    cluster.change(*sorted((b, c, d)))
    for name in (b, c):
        cluster.told(d, name, "alive")
    assert transfer(cluster, b, c, d) == [b, c, d]
    assert cluster.nodes[d].owned("k").siblings()


def test_records_of_hints_that_could_not_be_sent_are_sent_again() -> None:
    cluster = cluster_of(3, 4)
    cluster.cut("n3")
    for i in range(5):
        cluster.put("n1", f"k{i}")
    cluster.pass_time(1)
    assert cluster.hints() == {"n1": {"n3": 5}}
    cluster.change("n1", "n2", "n3", "n4")
    count(cluster)
    cluster.nodes["n4"].engine.bytes_max = 0
    assert transfer(cluster, "n1") == []
    why = cluster.nodes["n1"].transfer.wait_reason()
    assert why.startswith("Hinted writes could not be sent to their future owners: ")
    cluster.nodes["n4"].engine.bytes_max = None
    assert transfer(cluster, "n1") == []
    cluster.pass_time(RETRY_S)
    assert transfer(cluster, "n1") == ["n1"]
    for i in range(5):
        if "n4" in owners_to_be(cluster, f"k{i}"):
            assert cluster.nodes["n4"].owned(f"k{i}").siblings()


def test_a_future_owner_that_starts_late_also_gets_the_records_of_hints() -> None:
    cluster = cluster_of(3, 4)
    cluster.cut("n3")
    for i in range(20):
        cluster.put("n1", f"k{i}")
    cluster.pass_time(1)
    cluster.cut("n4")
    cluster.change("n1", "n2", "n3", "n4")
    assert transfer(cluster, "n1", "n2") == ["n1", "n2"]
    assert not any(cluster.nodes["n4"].owned(f"k{i}").has_history() for i in range(20))
    cluster.heal("n4")
    cluster.told("n4", "n3", "dead")
    transfer(cluster, "n1")
    for i in range(20):
        if "n4" in owners_to_be(cluster, f"k{i}"):
            assert cluster.nodes["n4"].owned(f"k{i}").siblings()
    assert cluster.nodes["n1"].view.layouts.said == [2], "once"


def single_of(cluster: TestCluster, owner: str, coming: str) -> str:
    """Return a key with one owner, which passes from `owner` to `coming`."""
    return next(
        f"k{i}"
        for i in range(2000)
        if cluster.ranking(f"k{i}")[0] == owner and owners_to_be(cluster, f"k{i}")[0] == coming
    )


def test_a_leaving_node_waits_until_a_future_owner_can_take_over_its_hints() -> None:
    """The key's only owner was down when the key was written, and still is."""
    cluster = cluster_of(4, 4, n=1)
    key = next(f"k{i}" for i in range(2000) if cluster.ranking(f"k{i}")[:2] == ("n3", "n4"))
    cluster.cut("n3")
    cluster.believe("n3", "dead")
    cluster.put("n4", key)
    cluster.pass_time(2)
    assert cluster.hints() == {"n4": {"n3": 1}}
    cluster.change("n1", "n2", "n3")
    assert transfer(cluster, "n1", "n2", "n4") == ["n1", "n2"]
    assert "n3 must be up, to take over hints stored here" in (
        cluster.nodes["n4"].transfer.wait_reason()
    )
    cluster.heal("n3")
    cluster.believe("n3", "alive")
    for node in cluster.nodes.values():
        node.transfer.member_appeared("n3")
    cluster.pass_time(6)
    assert transfer(cluster) == cluster.names
    assert cluster.nodes["n3"].owned(key).siblings()


def test_a_leaving_node_does_not_count_on_an_owner_that_was_only_up_for_a_moment(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The owner came up when the pass through the hints had begun, and is down before the next."""
    monkeypatch.setattr("dynamo.kernel.rebalance.hint_transfer.BATCH", 1)
    cluster = cluster_of(4, 4, n=1)
    for owner in ("n1", "n3"):
        key = next(f"k{i}" for i in range(2000) if cluster.ranking(f"k{i}")[:2] == (owner, "n4"))
        cluster.cut(owner)
        cluster.put("n4", key)
        cluster.pass_time(2)
    cluster.heal("n1")
    assert cluster.hints() == {"n4": {"n1": 1, "n3": 1}}
    cluster.change("n1", "n2", "n3")
    count(cluster)
    leaver = cluster.nodes["n4"].transfer
    while not leaver.hint_transfer.hints_sent:
        cluster.run(leaver.step())
    cluster.heal("n3")
    cluster.run(leaver.step())
    cluster.cut("n3")
    assert transfer(cluster, "n4") == []
    assert "n3 must be up, to take over hints stored here" in leaver.wait_reason()


def moved_and_missed() -> tuple[TestCluster, str, str]:
    """Return a cluster, a key, and the node that holds a hint for it. n2 is passing the key to n4.
    n4 has already copied from n2, but n2 has missed a write of the key."""
    cluster = cluster_of(3, 4, n=1)
    cluster.change("n1", "n3", "n4")
    key = single_of(cluster, "n2", "n4")
    cluster = cluster_of(3, 4, n=1)
    cluster.cut("n2")
    cluster.believe("n2", "dead")
    cluster.put("n1", key)
    cluster.pass_time(2)
    (keeper,) = cluster.hints()
    assert keeper != "n2"
    cluster.heal("n2")
    cluster.believe("n2", "alive")
    cluster.change("n1", "n3", "n4")
    assert "n4" in transfer(cluster, *[n for n in cluster.names if n != keeper])
    assert not cluster.nodes["n4"].owned(key).has_history()
    return cluster, key, keeper


def test_a_hint_delivered_during_a_ring_change_also_reaches_the_future_owners() -> None:
    """They copied from the hint's target before it had the record, and the hint is deleted after
    its delivery."""
    cluster, key, keeper = moved_and_missed()
    cluster.run(cluster.nodes[keeper].hinted_handoff.step())
    assert cluster.hints() == {}
    assert cluster.nodes["n4"].owned(key).siblings()


@pytest.mark.parametrize("switched", [False, True])
@pytest.mark.parametrize("held", ["suspect", "dead"])
def test_a_hint_is_kept_until_the_future_owners_are_up(held: Liveness, switched: bool) -> None:
    """Its target has the record by then, but is about to lose the key."""
    cluster, key, keeper = moved_and_missed()
    cluster.told(keeper, "n4", held)
    if switched:
        cluster.switch()
    cluster.run(cluster.nodes[keeper].hinted_handoff.step())
    assert cluster.nodes["n2"].owned(key).siblings()
    assert cluster.hints() == {keeper: {"n2": 1}}
    cluster.told(keeper, "n4", "alive")
    cluster.run(cluster.nodes[keeper].hinted_handoff.step())
    assert cluster.hints() == {}
    assert cluster.nodes["n4"].owned(key).siblings()


def test_a_hint_is_kept_if_the_old_ring_ends_during_its_delivery() -> None:
    """Its target got the record, but does not own the key any more."""
    cluster, key, keeper = moved_and_missed()
    cluster.switch()
    telling = cluster.begin(cluster.nodes[keeper].hinted_handoff.step())
    while not cluster.nodes["n2"].owned(key).siblings():
        cluster.pass_time(0.0001)
    cluster.end()
    cluster.wait(telling)
    assert cluster.nodes["n2"].owned(key).siblings()
    assert cluster.hints() == {keeper: {"n2": 1}}
    cluster.hand_off()
    assert cluster.hints() == {}
    assert cluster.nodes["n4"].owned(key).siblings()


@pytest.mark.parametrize("batch_bytes", [-1, 10**6])
def test_a_leaving_node_passes_on_each_hint_of_each_target(batch_bytes, monkeypatch) -> None:
    monkeypatch.setattr("dynamo.kernel.rebalance.hint_transfer.BATCH_BYTES", batch_bytes)
    monkeypatch.setattr("dynamo.kernel.rebalance.hint_transfer.BATCH", 2)
    cluster = cluster_of(4, 4)
    node = cluster.nodes["n4"]
    staying = cluster.names[:3]
    keys = [f"{target}/{number}" for target in staying for number in range(3)]
    for key in keys:
        cluster.wait(
            node.records.store_fallback(
                key[:2], node.buckets.get("b").bucket_id, key.encode(), record("1")
            )
        )
    cluster.change(*staying)
    while cluster.run(node.transfer.hint_transfer.step(node.view.second_ring)):
        pass
    assert all(cluster.nodes[name].owned(key).siblings() for name in staying for key in keys)
