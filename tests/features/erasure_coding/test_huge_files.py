"""Erasure coding of files with large chunks or with very many, scaled down."""

from unittest.mock import AsyncMock, Mock, patch

import pytest

from dynamo.features.erasure_coding import (
    chunk_lookup,
    downloads,
    fragment_check,
    reader,
    rebalance,
)
from dynamo.features.erasure_coding.chunk_lookup import ChunkLookup
from dynamo.features.erasure_coding.fragment_builder import FragmentBuild
from dynamo.features.erasure_coding.stripes import StripeChunk
from dynamo.kernel.model.formats.fragments import Fragment
from tests.features.erasure_coding.cluster import CHUNK, CodedCluster, content


def spy_on(owner, method):
    return patch.object(owner, method, autospec=True, side_effect=getattr(owner, method))


def store_large_chunks(monkeypatch, body) -> CodedCluster:
    for module in (downloads, reader):
        monkeypatch.setattr(module, "CHUNK_BYTES", CHUNK)
    cluster = CodedCluster(4, "2+2")
    for node in cluster.up:
        node.coordinator.bodies.large_body_bytes = 8 * CHUNK
    cluster.store(body=body)
    assert cluster.marks() == [True] * 3
    return cluster


@pytest.mark.parametrize("size", [16 * CHUNK, 17 * CHUNK + 1])
def test_large_chunks_survive_the_loss_of_two_holders(monkeypatch, size):
    body = content(size)
    cluster = store_large_chunks(monkeypatch, body)
    holders = cluster.holders()
    assert {f.chunk_bytes for name in holders for f in cluster.fragments(name)} == {4 * CHUNK}
    for lost in ([], holders[:1], holders[:2]):
        assert cluster.read_without(lost) == [body]


def test_a_range_in_a_whole_last_stripe_needs_no_search(monkeypatch):
    cluster = store_large_chunks(monkeypatch, content(16 * CHUNK))
    node = cluster.nodes["n1"]
    found = cluster.get("n1", "k")
    pieces = node.coordinator.stream(found, found.record.versions[0], 15 * CHUNK, 15 * CHUNK + 9)
    with spy_on(ChunkLookup, "_find_chunks") as searches:
        assert cluster.run(anext(pieces)) == content(16 * CHUNK)[15 * CHUNK :][:9]
    assert not searches.called


def test_the_space_for_a_fragment_depends_on_its_chunk_size():
    capacity = CodedCluster(3, "2+1").nodes["n1"].erasure_coding.holder.capacity
    for chunk_bytes, fits in ((0, True), (CHUNK, True), (4 * CHUNK, False)):
        fragment = Fragment(b"k", (b"",) * 10, 2, 0, chunk_bytes=chunk_bytes)
        assert capacity.has_ample_space(fragment, 20 * CHUNK) == fits


def test_a_longer_file_needs_few_more_searches(monkeypatch):
    """Each search decodes the whole chunk list."""
    for module in (chunk_lookup, reader):
        monkeypatch.setattr(module, "WINDOW", 8)
    counts = []
    for chunks in (40, 320):
        with spy_on(ChunkLookup, "_find_chunks") as searches:
            cluster = CodedCluster(3, "2+1")
            cluster.store(body=content(chunks * CHUNK))
        assert cluster.marks() == [True] * 3
        counts.append(searches.call_count)
    assert counts[1] <= 2.5 * counts[0]


@pytest.mark.parametrize(("peer_window", "spare"), [(16, 1), (2, -1)])
def test_a_check_counts_only_replies_that_cover_its_window(monkeypatch, peer_window, spare):
    cluster = CodedCluster(3, "2+1")
    cluster.store(body=content(40 * CHUNK))
    monkeypatch.setattr(fragment_check, "WINDOW_MAX", 16)
    monkeypatch.setattr(chunk_lookup, "WINDOW_MAX", peer_window)
    node = cluster.nodes["n1"]
    plans = node.erasure_coding.plans
    record_id = node.buckets.get("b").bucket_id, b"k"
    chunks = node.owned("k").versions[0].chunks
    meter = AsyncMock(chunks_read=0)
    check = fragment_check.count_spare_hosts(plans, cluster.clock, record_id, chunks, meter)
    assert cluster.run(check) == spare


def test_the_repair_of_a_long_fragment_takes_a_limited_number_of_steps(monkeypatch):
    monkeypatch.setattr(rebalance, "REPAIRS_PER_STEP", 1)
    monkeypatch.setattr(rebalance, "REPAIR_STEPS_MAX", 4)
    cluster = CodedCluster(3, "2+1")
    cluster.store(body=content(80 * CHUNK))
    node = cluster.nodes["n1"]
    stored_bytes = cluster.stored_bytes()
    for digest in cluster.fragments("n1")[0].own_chunks:
        node.chunks.delete(digest)
        node.erasure_coding.rebalance.chunk_lost(digest)
    with spy_on(rebalance.FragmentRebalance, "_reconstruct_chunks") as steps:
        cluster.work("rebalance", at=["n1"])
    assert cluster.stored_bytes() == stored_bytes
    assert steps.call_count == 4


@pytest.mark.parametrize(("stripes", "idle_s"), [(1, 60), (900, 900), (90_000, 3000)])
def test_a_long_build_waits_longer_for_its_next_request(stripes, idle_s):
    build = FragmentBuild(*[Mock()] * 5, stripe_chunks=[StripeChunk()] * stripes)
    assert build.expires_at == idle_s
