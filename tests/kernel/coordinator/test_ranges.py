"""A range costs what it reads: neither whole chunks nor the list of all chunks."""

import random
from typing import Any

import pytest
from msgspec.structs import replace

from dynamo.errors import MissingChunks, QuorumNotMet
from dynamo.kernel.coordinator.bodies.chunk_lists import CACHED_DIGESTS_MAX, ChunkListCache
from dynamo.kernel.coordinator.bodies.parts_cache import PARTS_MAX, PartsCache
from dynamo.kernel.coordinator.bodies.uploads import StoredBody
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.kernel.model.chunk_spans import ChunkList
from dynamo.kernel.model.formats.parts import Part
from dynamo.kernel.model.record import make_draft
from dynamo.kernel.storage.disk.chunks import digest_of
from dynamo.kernel.storage.records import row_keys
from dynamo.kernel.storage.row_codec import RECORD_ROWS
from dynamo.kernel.storage.row_summaries import PAGE_CHUNKS
from dynamo.kernel.wire.peer_messages import ChunkListRead
from tests.support.cluster import GossipCluster, TestCluster

CHUNK = 100
BODY = random.Random(0).randbytes(3 * PAGE_CHUNKS * CHUNK - 7)


def cluster_with_a_long_list(*, without: int | None = None) -> TestCluster:
    """Return a cluster with the file "k" in many tiny chunks. The owner `without` misses it."""
    cluster = TestCluster(5)
    pieces = [BODY[at : at + CHUNK] for at in range(0, len(BODY), CHUNK)]
    owners = cluster.ranking("k")
    cluster.nodes[owners[0]].chunks.stored.update({digest_of(each): each for each in pieces})
    chunks = tuple(map(digest_of, pieces))
    body = StoredBody(size=len(BODY), etag="e", chunk_size=CHUNK, chunks=chunks, holders=owners[:1])
    if without is not None:
        cluster.cut(owners[without])
    cluster.put(owners[0], "k", upload={"body": body}, options={"quorum": "strict"})
    cluster.pass_time(1)
    cluster.heal()
    return cluster


def look(cluster: TestCluster, at: str, **options: Any) -> Any:
    coordinator = cluster.nodes[at].coordinator
    return cluster.run(coordinator.get("b", "k", options=RequestOptions(brief=True, **options)))


def read(cluster: TestCluster, at: str, found: Any, start: int, stop: int) -> bytes:
    async def pieces() -> bytes:
        stream = cluster.nodes[at].coordinator.stream(found, found.record.versions[0], start, stop)
        return b"".join([piece async for piece in stream])

    return cluster.run(pieces())


@pytest.mark.long
def test_ranges_are_read_without_the_whole_list_at_owners_and_others() -> None:
    cluster, edge = cluster_with_a_long_list(), PAGE_CHUNKS * CHUNK
    for at in cluster.ranking("k")[::4]:
        found = look(cluster, at)
        version = found.record.versions[0]
        assert version.stripped
        assert not version.chunks
        contents = cluster.nodes[at].coordinator.contents
        assert len(cluster.run(contents.chunk_list(found, version, 5, 9)).digests) == PAGE_CHUNKS
        for start, stop in [(0, 1), (edge - 1, edge + 1), (edge, edge + 250), (0, len(BODY))]:
            assert read(cluster, at, found, start, stop) == BODY[start:stop]


def test_chunk_digests_are_cached_for_ranges_until_the_file_is_replaced() -> None:
    cluster = cluster_with_a_long_list()
    at = cluster.ranking("k")[4]
    found = look(cluster, at)
    assert read(cluster, at, found, 20_000, 20_010) == BODY[20_000:20_010]
    for node in cluster.nodes.values():
        del node.local.handlers[ChunkListRead]
    assert read(cluster, at, look(cluster, at), 13_000, 14_000) == BODY[13_000:14_000]
    newer = replace(found.record.versions[0], counter=99)
    with pytest.raises(QuorumNotMet):
        cluster.run(cluster.nodes[at].coordinator.contents.chunk_list(found, newer, 13_000, 14_000))


@pytest.mark.parametrize("sizes", [(), (5,) * PAGE_CHUNKS], ids=["equal", "sized"])
def test_digest_cache_respects_range_bounds_and_memory_limit(sizes: Any) -> None:
    lists, key, length = ChunkListCache(), (b"b", b"k"), sum(sizes) or 10 * PAGE_CHUNKS
    version = make_draft(write=b"w", size=10**9, etag="e", chunk_size=10)
    pages = [ChunkList((b"d",) * PAGE_CHUNKS, sizes, 0, n * length) for n in range(4)]
    for number in (3, 1, 1):
        lists.add(key, version, pages[number])
    assert lists.get(key, version, length, 2 * length) is pages[1]
    assert lists.get(key, version, 3 * length, 3 * length + 1) is pages[3]
    for start in (0, length - 1, 2 * length - 1, 2 * length, 4 * length):
        assert lists.get(key, version, start, start + 2) is None
    for number in range(CACHED_DIGESTS_MAX // PAGE_CHUNKS - 1):
        lists.add((b"b", b"%d" % number), version, pages[0])
    assert lists.get(key, version, length, 2 * length) is None
    assert lists.get((b"b", b"0"), version, 0, 1) is pages[0]


@pytest.mark.long
def test_a_version_that_is_replaced_after_the_read_gives_no_bytes_of_the_new_one() -> None:
    cluster = cluster_with_a_long_list()
    found = look(cluster, "n1")
    cluster.put("n1", "k", bytes(70_000))
    cluster.pass_time(1)
    with pytest.raises(MissingChunks):
        read(cluster, "n1", found, 0, 10)


@pytest.mark.long
def test_a_metadata_only_read_still_repairs_an_owner() -> None:
    cluster = cluster_with_a_long_list(without=1)
    behind = cluster.ranking("k")[1]
    assert read(cluster, behind, look(cluster, behind, r=3), 150, 160) == BODY[150:160]
    stored = cluster.nodes[behind].chunks.stored
    cluster.until(lambda: len(stored) == 3 * PAGE_CHUNKS, "the read repair")


@pytest.mark.long
def test_the_scrub_adds_the_summary_to_a_row_that_has_none() -> None:
    cluster = cluster_with_a_long_list()
    at, found = cluster.ranking("k")[0], cluster.get("n1", "k")
    row = row_keys.row_key(found.bucket.bucket_id, b"k")
    old = RECORD_ROWS["records"].encode_to_send(row, found.record)
    cluster.wait(cluster.nodes[at].committer.submit(lambda txn: txn.put("records", row, old)))
    assert look(cluster, at, r=1).record == found.record
    cluster.scrub(at)
    assert look(cluster, at, r=1).record == found.record.strip()
    assert cluster.get(at, "k", r=1).record == found.record


def test_lists_of_parts_are_cut_at_their_edges_and_take_limited_memory() -> None:
    cache, parts = PartsCache(), [Part(1, 10), Part(2, 0), Part(3, 5), Part(4, 5)]
    index = cache.add(b"few", parts)
    assert index.parts_between(0, 10) == (parts[:1], 0)
    assert index.parts_between(9, 11) == (parts[:3], 0)
    assert index.parts_between(10, 20) == (parts[2:], 10)
    cache.add(b"many", parts[:1] * (PARTS_MAX - 4))
    assert cache.get(b"few") is index
    cache.add(b"more", parts)
    assert (cache.get(b"few"), cache.get(b"many")) == (index, None)


def test_a_peer_sends_a_range_of_a_chunk_over_http() -> None:
    cluster = GossipCluster(serves=True)
    asker, holder = cluster.form("n1", "n2")
    holder.chunks.stored[digest_of(BODY)] = BODY
    peer = asker.coordinator.view.replica("n2")
    assert cluster.wait(peer.read_chunk(digest_of(BODY), 70, 90)) == BODY[70:90]
    assert cluster.wait(peer.read_chunk(digest_of(BODY))) == BODY
