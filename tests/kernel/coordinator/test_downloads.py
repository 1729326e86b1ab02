"""A download takes each chunk from a node that has it."""

from typing import Any

import pytest
from blake3 import blake3

from dynamo.errors import MissingChunks, QuorumNotMet
from dynamo.kernel.coordinator.bodies.downloads import CHUNK_HEDGE_DELAY_S
from dynamo.kernel.coordinator.bodies.uploads import (
    CHUNK_BYTES,
)
from dynamo.kernel.coordinator.requests import RequestOptions
from dynamo.runtime.memory_budget import MemoryBudget
from tests.kernel.coordinator.large_bodies import BIG, LARGE
from tests.support.cluster import TestCluster


@pytest.mark.parametrize(
    ("start", "stop"),
    [
        (0, 0),
        (5, 5),
        (0, 1),
        (CHUNK_BYTES - 1, CHUNK_BYTES + 1),
        (CHUNK_BYTES, 2 * CHUNK_BYTES),
        (3, len(BIG)),
        (len(BIG) - 1, len(BIG)),
        (len(BIG), len(BIG)),
    ],
)
def test_any_range_of_a_body_can_be_read(start: int, stop: int) -> None:
    cluster = TestCluster(3)
    cluster.put("n1", "k", BIG)
    assert part(cluster, "n2", start, stop) == BIG[start:stop]


def part(cluster: TestCluster, at: str, start: int, stop: int) -> bytes:
    async def read() -> bytes:
        coordinator = cluster.nodes[at].coordinator
        found = await coordinator.get("b", "k", options=RequestOptions())
        pieces = coordinator.stream(found, found.record.siblings()[0], start, stop)
        return b"".join([piece async for piece in pieces])

    return cluster.run(read())


@pytest.mark.parametrize("damage", [None, b"flipped"])
def test_a_missing_or_corrupt_chunk_is_read_from_another_replica(damage: bytes | None) -> None:
    """The client notices nothing (invariant I13)."""
    cluster = TestCluster(3)
    cluster.put("n1", "k", BIG)
    cluster.pass_time(2)
    for name in ("n1", "n2"):
        kept = cluster.nodes[name].chunks.stored
        for digest in list(kept)[::2]:
            if damage is None:
                del kept[digest]
            else:
                kept[digest] = damage
    assert cluster.stream("n1", "k") == BIG


def test_a_chunk_that_is_corrupt_on_all_replicas_ends_the_stream() -> None:
    """The client gets an error, and never wrong bytes."""
    cluster = TestCluster(3)
    cluster.put("n1", "k", BIG)
    cluster.pass_time(2)
    for node in cluster.nodes.values():
        node.chunks.stored[blake3(BIG[CHUNK_BYTES : 2 * CHUNK_BYTES]).digest()] = b"bad"
    with pytest.raises((QuorumNotMet, MissingChunks)):
        cluster.stream("n1", "k")


@pytest.mark.parametrize("fault", ["down", "hang"])
def test_a_replica_that_fails_during_a_download_is_replaced(fault: str) -> None:
    """The entry node has no copy itself."""
    cluster = TestCluster(5)
    *owners, outsider, _ = cluster.ranking("k")
    cluster.put(owners[0], "k", BIG)
    cluster.pass_time(2)

    async def read() -> bytes:
        coordinator = cluster.nodes[outsider].coordinator
        found = await coordinator.get("b", "k", options=RequestOptions())
        pieces = []
        async for piece in coordinator.stream(found, found.record.siblings()[0], 0, len(BIG)):
            pieces.append(piece)
            setattr(cluster.link(outsider, owners[0]), fault, True)
        return b"".join(pieces)

    assert cluster.run(read(), seconds=CHUNK_HEDGE_DELAY_S + 1) == BIG


def test_a_download_that_is_closed_early_leaves_nothing_running() -> None:
    """The next chunk was already being fetched."""
    cluster = TestCluster(5)
    outsider = cluster.ranking("k")[-1]
    cluster.put("n1", "k", BIG)
    cluster.pass_time(2)

    async def read() -> bytes:
        coordinator = cluster.nodes[outsider].coordinator
        found = await coordinator.get("b", "k", options=RequestOptions())
        pieces: Any = coordinator.stream(found, found.record.siblings()[0], 0, len(BIG))
        first: bytes = await anext(pieces)
        await pieces.aclose()
        return first

    assert BIG.startswith(cluster.run(read()))
    asked = len(cluster.sent)
    cluster.pass_time(20)
    assert len(cluster.sent) == asked
    assert cluster.schedule.pending_names(cluster.nodes["n1"].reactor) == []


@pytest.mark.parametrize("at", ["owner", "outsider"])
def test_stalled_downloads_do_not_delay_others(at: str) -> None:
    """Their chunks are dropped when others need the memory, and fetched again later."""
    cluster = TestCluster(5)
    name = cluster.ranking("k")[-1 if at == "outsider" else 0]
    cluster.put("n1", "k", BIG)
    cluster.pass_time(2)
    coordinator = cluster.nodes[name].coordinator
    coordinator.bodies.budget = budget = MemoryBudget(cluster.clock, 8 * CHUNK_BYTES)
    streams: list[Any] = []

    async def begin() -> bytes:
        found = await coordinator.get("b", "k", options=RequestOptions())
        streams.append(coordinator.stream(found, found.record.siblings()[0], 0, len(BIG)))
        return await anext(streams[-1])

    async def rest(stream: Any) -> bytes:
        return b"".join([piece async for piece in stream])

    first = [cluster.run(begin()) for _ in range(50)]
    assert budget.used <= budget.limit
    before = cluster.clock.seconds()
    assert cluster.stream(name, "k") == BIG
    assert cluster.clock.seconds() - before < 1
    assert first[0] + cluster.run(rest(streams[0])) == BIG
    for stream in streams[1:]:
        cluster.run(stream.aclose())
    assert budget.used == 0


def test_a_suspect_replica_is_asked_for_a_chunk_if_no_other_has_it() -> None:
    cluster = TestCluster(5)
    ranking = cluster.ranking("k")
    cluster.put(ranking[0], "k", LARGE)
    cluster.pass_time(1)
    reader, *others = ranking[3], *ranking[:2]
    found = cluster.get(reader, "k", r=3)
    cluster.told(reader, ranking[2], "suspect")
    pieces = cluster.nodes[reader].coordinator.stream(
        found, found.record.siblings()[0], 0, len(LARGE)
    )
    for name in others:
        cluster.cut(name)

    async def whole() -> bytes:
        return b"".join([piece async for piece in pieces])

    assert cluster.run(whole()) == LARGE
