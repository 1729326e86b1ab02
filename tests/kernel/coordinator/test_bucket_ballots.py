"""No acknowledged change of a bucket is undone by another one that is made at the same moment."""

from collections.abc import Coroutine
from typing import Any

import pytest
from msgspec.structs import replace
from twisted.internet.defer import Deferred, DeferredList

from dynamo.errors import BadRequest, NotReady, PeerUnreachable
from dynamo.kernel.coordinator.buckets.bucket_ballots import CLAIM_S
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.wire.peer_messages import BucketClaim
from tests.support.cluster import TestCluster

CHANGES = {"r": 1, "w": 3, "quorum": "strict", "public": "read", "max_bytes": 7}


def set_property(cluster: TestCluster, at: str, **named: Any) -> Coroutine[Any, Any, Any]:
    return cluster.nodes[at].coordinator.put_bucket(
        "b", BucketProperties(), edit=lambda known: replace(known, **named)
    )


def add_word(cluster: TestCluster, at: str, word: str) -> Coroutine[Any, Any, Any]:
    """Add a word to a document, as a request adds a mirror. Change nothing if it is there."""

    def edit(known: BucketProperties) -> dict[str, str]:
        words = known.document("list").split()
        return {} if word in words else {"list": " ".join([*words, word])}

    return cluster.nodes[at].coordinator.change_documents("b", edit)


def run_together(cluster: TestCluster, works: list[Any]) -> list[tuple[bool, Any]]:
    outcomes = cluster.wait(DeferredList(map(Deferred.fromCoroutine, works), consumeErrors=True))
    cluster.pass_time(1)
    return outcomes


def settled(cluster: TestCluster) -> BucketProperties:
    (properties,) = {node.buckets.get("b").properties for node in cluster.up}
    return properties


@pytest.mark.parametrize("claims_work", [True, False])
@pytest.mark.parametrize("seed", range(10))
def test_concurrent_changes_are_all_kept(seed: int, claims_work: bool) -> None:
    """If no claim reaches another node, each node grants its own, and requests overtake others."""
    cluster = TestCluster(3, seed=seed)
    for name in cluster.names:
        for link in cluster.around(name):
            link.jitter = 0.02
            if not claims_work:
                lost = PeerUnreachable(name, "is cut off")
                link.refuse = lambda op, e=lost: e if isinstance(op, BucketClaim) else None
    pick = cluster.rng.choice
    works = [set_property(cluster, pick(cluster.names), **{k: v}) for k, v in CHANGES.items()]
    works += [add_word(cluster, pick(cluster.names), word) for word in "abcde"]
    assert all(is_done for is_done, _ in run_together(cluster, works))
    found = settled(cluster)
    assert {name: getattr(found, name) for name in CHANGES} == CHANGES
    assert sorted(found.document("list").split()) == list("abcde")


@pytest.mark.long
def test_fifty_changes_through_the_processes_of_hosts_are_all_made() -> None:
    cluster = TestCluster(3, processes=2)
    works = [add_word(cluster, cluster.names[i % 6], f"w{i}") for i in range(50)]
    assert all(is_done for is_done, _ in run_together(cluster, works))
    assert len(settled(cluster).document("list").split()) == 50


def test_one_of_two_conflicting_changes_is_rejected() -> None:
    """Versioning and siblings are such a pair."""
    cluster = TestCluster(3)

    def set_alone(at: str, mine: str, other: str) -> Coroutine[Any, Any, Any]:
        def edit(known: BucketProperties) -> dict[str, str]:
            if known.document(other):
                raise BadRequest("excluded", "The other one is set.")
            return {mine: "on"}

        return cluster.nodes[at].coordinator.change_documents("b", edit)

    outcomes = run_together(cluster, [set_alone("n1", "x", "y"), set_alone("n2", "y", "x")])
    is_set = [bool(settled(cluster).document(name)) for name in "xy"]
    assert [is_done for is_done, _ in outcomes] == is_set
    assert sorted(is_set) == [False, True]


def test_a_rejected_or_empty_change_blocks_no_other() -> None:
    cluster = TestCluster(3)
    start = cluster.clock.seconds()
    cluster.run(set_property(cluster, "n1", r=None))
    with pytest.raises(ZeroDivisionError):
        cluster.run(cluster.nodes["n2"].coordinator.change_documents("b", lambda _: 1 / 0))
    cluster.run(set_property(cluster, "n3", r=1))
    cluster.run(set_property(cluster, "n1", w=1))
    assert cluster.clock.seconds() - start < CLAIM_S / 10


def test_a_change_that_gets_no_claim_says_that_it_was_not_made() -> None:
    cluster = TestCluster(3)
    for node in cluster.up:
        node.coordinator.buckets.ballots.claims.grant("\0turn/b", 2**62, "other", now=1e12)
    with pytest.raises(NotReady, match="this change was not made"):
        cluster.run(set_property(cluster, "n1", r=1))
    assert settled(cluster).r is None
