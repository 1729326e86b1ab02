"""Chunks that a node copies wait for memory, of which clients cannot take the last."""

from collections.abc import Callable
from typing import Any

import pytest
from twisted.internet.defer import Deferred

from dynamo.kernel.coordinator.bodies import uploads
from dynamo.kernel.wire.chunk_batches import CHUNK_BYTES_MAX
from tests.kernel.background.test_full_speed import (
    Damage,
    lose_disk,
    miss_write,
    miss_write_and_hint,
    start,
)
from tests.support.cluster import TestCluster, body_of


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(uploads, "CHUNK_BYTES", 4096)


def leave_room(cluster: TestCluster, name: str, chunks: int) -> Callable[[], None]:
    """Let clients take all their memory, and other transfers all but that of so many chunks.

    Return a function that ends those transfers.
    """
    memory = cluster.nodes[name].kernel.cluster.memory
    memory.clients.hold(memory.clients.limit)
    return memory.transfers.hold(memory.transfers.limit - chunks * CHUNK_BYTES_MAX).free


def count_copies(cluster: TestCluster) -> list[int]:
    """Return a list that gets the number of chunks that were read and are not stored on n3 yet."""
    under_way, read = list[int](), set[bytes]()

    def watched(original: Callable[..., Deferred[bytes]]) -> Callable[..., Deferred[bytes]]:
        def read_chunk(digest: bytes, *span: Any) -> Deferred[bytes]:
            read.add(digest)
            under_way.append(len(read.difference(cluster.nodes["n3"].chunks.stored)))
            return original(digest, *span)

        return read_chunk

    for node in cluster.nodes.values():
        node.local.read_chunk = watched(node.local.read_chunk)  # type: ignore[method-assign]
    return under_way


@pytest.mark.parametrize("damage", [lose_disk, miss_write, miss_write_and_hint])
def test_repair_holds_only_the_chunks_for_which_it_has_memory(damage: Damage) -> None:
    cluster = TestCluster(3, partitions=8)
    name = start(cluster, damage)
    free, under_way = leave_room(cluster, name, 2), count_copies(cluster)
    cluster.until(lambda: cluster.nodes["n3"].owned("k").has_history(), "the file has come")
    assert max(under_way) == 2
    free()
    assert cluster.nodes[name].view.transfers.used == 0


def test_handoff_resumes_after_a_long_memory_shortage() -> None:
    cluster = TestCluster(3, partitions=8)
    cluster.put_without("n3", "n1", "k", body_of(100_000))
    cluster.heal("n3")
    free, node = leave_room(cluster, "n1", 0), cluster.nodes["n1"]
    node.background.runner.add(node.hinted_handoff)
    cluster.until(lambda: node.view.transfers.refused > 0, "it has given up")
    assert not cluster.nodes["n3"].chunks.stored
    free()
    cluster.until(lambda: cluster.nodes["n3"].owned("k").has_history(), "the file has come")
