"""A node frees a chunk only if the nodes that take over have verified their own."""

from itertools import permutations
from unittest.mock import Mock, patch

import pytest
from twisted.internet.defer import Deferred, fail

from dynamo.errors import (
    Corrupt,
    MissingChunks,
    NotReady,
    PeerRefused,
    PeerUnreachable,
    StorageFault,
)
from dynamo.kernel.coordinator.bodies import uploads
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.kernel.handover.verification import CONFIRMED_AT_ONCE
from dynamo.kernel.replica.chunk_verification import VERIFY_BATCH, handle_verify
from dynamo.kernel.replica.transfer import ChunkUnavailable, fetch_chunk
from dynamo.kernel.wire.peer_messages import ChunksVerify
from tests.kernel.rebalance.test_cleanup import clear
from tests.support.cluster import TestCluster, body_of
from tests.support.disk import now
from tests.support.links import FarPeer
from tests.support.transfers import cluster_of, transfer

BODY = body_of(CHUNK_BYTES + 70_000)


def spoil(cluster: TestCluster, *names: str) -> None:
    """Flip a bit in each chunk of these nodes."""
    for name in names:
        stored = cluster.nodes[name].chunks.stored
        assert stored
        stored.update({digest: bytes([data[0] ^ 1]) + data[1:] for digest, data in stored.items()})


def hand_off(cluster: TestCluster) -> None:
    """Deliver all hints, and wait until unused chunks are freed."""
    cluster.hand_off()
    cluster.pass_time(1)


def refuse_requests(monkeypatch, kind: type) -> None:
    """Let the peers refuse this kind of request."""
    call = FarPeer.call

    def call_or_refuse(peer, op):
        if type(op) is kind:
            return fail(PeerRefused(peer.name, "returned HTTP 413"))
        return call(peer, op)

    monkeypatch.setattr(FarPeer, "call", call_or_refuse)


def held_for_an_owner(body: bytes, *, has_record: bool) -> tuple[TestCluster, str, str]:
    """Return a cluster, the only owner of "k", and a fallback. Both have the file's chunks."""
    cluster = cluster_of(3, 3, n=1)
    owner, fallback, _ = cluster.ranking("k")
    twin = next(key for key in map(str, range(99)) if cluster.ranking(key)[0] == owner)
    cluster.put(owner, twin, body)
    cluster.cut(owner)
    cluster.put(fallback, "k", body)
    cluster.heal()
    if has_record:
        bucket_id = cluster.nodes[owner].buckets.get("b").bucket_id
        record = cluster.nodes[fallback].records.read(bucket_id, b"k")
        cluster.wait(cluster.nodes[owner].records.merge(bucket_id, b"k", record))
    return cluster, owner, fallback


@pytest.mark.parametrize("has_record", [False, True])
def test_a_handoff_replaces_the_corrupt_chunks_of_its_target(has_record) -> None:
    cluster, owner, fallback = held_for_an_owner(BODY, has_record=has_record)
    spoil(cluster, owner)
    hand_off(cluster)
    assert cluster.nodes[fallback].chunks.stored == {}
    assert cluster.stream(owner, "k") == BODY


def test_a_fallback_keeps_its_chunks_while_the_owner_cannot_read_new_copies():
    cluster, owner, fallback = held_for_an_owner(BODY, has_record=True)
    held = dict(cluster.nodes[fallback].chunks.stored)
    with patch.object(cluster.nodes[owner].chunks, "_read", side_effect=Corrupt("Misread.")):
        hand_off(cluster)
    assert cluster.nodes[fallback].chunks.stored == held != {}


def test_a_large_file_is_verified_in_pieces_to_its_end(monkeypatch) -> None:
    monkeypatch.setattr(uploads, "CHUNK_BYTES", 70_000)
    body = body_of(70_000 * (2 * CONFIRMED_AT_ONCE + 1))
    cluster, owner, fallback = held_for_an_owner(body, has_record=False)
    assert len(cluster.nodes[fallback].chunks.stored) > 2 * CONFIRMED_AT_ONCE
    spoil(cluster, owner)
    assert cluster.run(cluster.nodes[fallback].hinted_handoff.step())
    assert cluster.hints() == {fallback: {owner: 1}}
    hand_off(cluster)
    assert cluster.hints() == {}
    assert cluster.stream(owner, "k") == body


def test_a_fallback_keeps_its_chunks_while_the_target_has_no_space_for_them() -> None:
    cluster, owner, fallback = held_for_an_owner(BODY, has_record=True)
    spoil(cluster, owner)
    cluster.nodes[owner].chunks.bytes_max = 0
    cluster.run(cluster.nodes[fallback].hinted_handoff.step())
    assert len(cluster.nodes[fallback].chunks.stored) == 2
    cluster.nodes[owner].chunks.bytes_max = None
    hand_off(cluster)
    assert cluster.stream(owner, "k") == BODY


def test_a_target_that_has_replaced_the_file_gets_none_of_its_chunks() -> None:
    cluster = cluster_of(3, 3, n=1)
    owner, fallback, _ = cluster.ranking("k")
    cluster.cut(owner)
    seen = cluster.put(fallback, "k", BODY).context
    cluster.heal()
    cluster.put(owner, "k", b"small", context=seen)
    hand_off(cluster)
    assert cluster.hints() == {}
    assert cluster.nodes[owner].chunks.stored == cluster.nodes[fallback].chunks.stored == {}


def test_hint_stays_until_its_quarantined_chunks_are_replaced() -> None:
    cluster, owner, fallback = held_for_an_owner(BODY, has_record=True)
    spoil(cluster, owner, fallback)
    hand_off(cluster)
    assert cluster.nodes[fallback].chunks.quarantine, "the drive may only have misread them"
    cluster.put(owner, "k", b"small")
    hand_off(cluster)
    assert cluster.hints() == {}
    assert not cluster.nodes[fallback].chunks.quarantine


def with_a_spare_copy() -> tuple[TestCluster, str, str]:
    """Return a cluster, the only owner of "k", and a node that has the file too."""
    cluster = cluster_of(3, 3, n=1)
    owner, other, _ = cluster.ranking("k")
    cluster.put(owner, "k", BODY, options={"n": 2, "w": 2})
    return cluster, owner, other


def test_a_node_that_drops_a_file_replaces_the_corrupt_chunks_of_its_owner() -> None:
    cluster, owner, other = with_a_spare_copy()
    spoil(cluster, owner)
    assert clear(cluster, other) == 1
    cluster.pass_time(1)
    assert cluster.nodes[other].chunks.stored == {}
    assert cluster.stream(owner, "k") == BODY


def test_a_node_keeps_a_file_while_its_owner_has_no_space_for_the_chunks() -> None:
    cluster, owner, other = with_a_spare_copy()
    spoil(cluster, owner)
    cluster.nodes[owner].chunks.bytes_max = 0
    assert clear(cluster, other) == 0
    assert "could not be copied" in cluster.nodes[other].cleanup.wait_reason
    assert cluster.stream(other, "k") == BODY


def test_a_new_owner_verifies_the_chunks_that_it_has_already() -> None:
    """The old owner leaves, and takes its chunks along."""
    cluster = cluster_of(3, 3, n=1)
    old, new, third = cluster.ranking("k")
    twin = next(key for key in map(str, range(99)) if cluster.ranking(key)[0] == new)
    for key in ("k", twin):
        cluster.put(old, key, BODY)
    spoil(cluster, new)
    cluster.change(new, third)
    transfer(cluster, new)
    assert cluster.nodes[new].owned("k").versions
    assert cluster.nodes[new].chunks.stored == cluster.nodes[old].chunks.stored


def test_one_request_makes_a_node_read_only_a_few_chunks() -> None:
    cluster, owner, _ = with_a_spare_copy()
    digest = next(iter(cluster.nodes[owner].chunks.stored))
    op = ChunksVerify((digest,) * (VERIFY_BATCH + 1))
    assert cluster.run(handle_verify(cluster.nodes[owner].local, op)).digests == (digest,)


@pytest.mark.parametrize(
    "doubt", [StorageFault("I/O error."), NotReady("Starting."), PeerUnreachable("n2", "is down")]
)
def test_a_chunk_is_lost_only_if_every_member_can_tell(doubt: Exception) -> None:
    def fetch(errors):
        holders = [Mock(read_chunk=Mock(side_effect=error)) for error in errors]
        now(Deferred.fromCoroutine(fetch_chunk(b"digest", holders)))

    answers = [MissingChunks((b"digest",)), Corrupt("Wrong digest.")]
    with pytest.raises(MissingChunks):
        fetch(answers)
    for errors in permutations([*answers, doubt]):
        with pytest.raises(ChunkUnavailable):
            fetch(errors)


@pytest.mark.parametrize("lost_index", [0, 1])
def test_a_chunk_that_both_lack_does_not_end_the_repair_of_the_others(lost_index: int) -> None:
    cluster, owner, fallback = held_for_an_owner(BODY, has_record=True)
    stored = cluster.nodes[fallback].chunks.stored
    del stored[sorted(stored)[lost_index]]
    intact_chunks = dict(stored)
    spoil(cluster, owner)
    hand_off(cluster)
    assert intact_chunks.items() <= cluster.nodes[owner].chunks.stored.items()


def test_a_file_that_is_replaced_during_its_verification_is_verified_from_its_start(
    monkeypatch,
) -> None:
    monkeypatch.setattr(uploads, "CHUNK_BYTES", 70_000)
    monkeypatch.setattr("dynamo.kernel.handover.verification.CONFIRMED_AT_ONCE", 1)
    body = body_of(3 * 70_000)
    cluster, owner, fallback = held_for_an_owner(body, has_record=False)
    assert cluster.run(cluster.nodes[fallback].hinted_handoff.step())
    cluster.put_without(owner, fallback, "k", body)
    cluster.heal()
    spoil(cluster, owner)
    hand_off(cluster)
    assert cluster.hints() == {}
    assert set(cluster.bodies(owner, "k")) == {body}


@pytest.mark.parametrize("rank", [0, 1, 2])
def test_every_owner_verifies_every_chunk_before_a_spare_copy_goes(rank, monkeypatch) -> None:
    monkeypatch.setattr("dynamo.kernel.handover.verification.VERIFY_BATCH", 1)
    cluster = cluster_of(4, 4)
    *owners, other = cluster.ranking("k")
    cluster.put(other, "k", BODY, options={"n": 4, "w": 4})
    intact_chunks = dict(cluster.nodes[other].chunks.stored)
    spoil(cluster, owners[rank])
    assert clear(cluster, other) == 1
    assert cluster.nodes[owners[rank]].chunks.stored == intact_chunks
