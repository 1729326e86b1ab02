"""A download gets the whole version that it began with, however slow its client is."""

from collections.abc import AsyncIterator
from typing import Any

import pytest
from twisted.internet.defer import CancelledError, Deferred

from dynamo.errors import MissingChunks
from dynamo.kernel.coordinator.bodies.downloads import PIECE_BYTES
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.kernel.coordinator.requests import PutRequest, RequestOptions, Upload
from dynamo.kernel.storage.records.chunk_pins import ChunkPinTracker
from dynamo.runtime.memory_budget import MemoryBudget
from dynamo.runtime.timeline import RequestTimeline, current
from tests.support.cluster import Body, TestCluster, body_of

OLD, NEW = body_of(6 * CHUNK_BYTES), body_of(3 * CHUNK_BYTES + 1)


def begin(cluster: TestCluster, at: str) -> AsyncIterator[bytes]:
    """Start a download, and read its first piece."""
    found = cluster.get(at, "k")
    version = found.record.siblings()[0]
    pieces = cluster.nodes[at].coordinator.stream(found, version, 0, version.size)
    assert cluster.run(anext(pieces)) == OLD[:PIECE_BYTES]  # type: ignore[arg-type]
    return pieces


def rest(cluster: TestCluster, pieces: AsyncIterator[bytes], pause: float = 0.0) -> bytes:
    async def read() -> bytes:
        return await anext(pieces, b"")

    got = b""
    while piece := cluster.run(read()):
        cluster.pass_time(pause)
        got += piece
    return got


def stored(cluster: TestCluster) -> int:
    return sum(len(node.chunks.stored) for node in cluster.nodes.values())


@pytest.mark.parametrize("place", [0, 2, 4])
@pytest.mark.parametrize("how", ["replace", "delete"])
def test_an_object_can_be_replaced_or_deleted_during_its_download(place: int, how: str) -> None:
    """The entry node may be an owner, or have no copy. The client takes hours."""
    cluster = TestCluster(5)
    cluster.put("n1", "k", OLD)
    cluster.pass_time(1)
    pieces = begin(cluster, cluster.ranking("k")[place])
    if how == "replace":
        cluster.put("n2", "k", NEW)
    else:
        cluster.delete("n2", "k")
    assert rest(cluster, pieces, pause=500) == OLD[PIECE_BYTES:]
    cluster.run(pieces.aclose())  # type: ignore[attr-defined]
    cluster.pass_time(1)
    assert stored(cluster) == (12 if how == "replace" else 0), "nothing is kept afterwards"


@pytest.mark.parametrize("is_late", [False, True])
def test_a_small_object_can_be_replaced_while_others_need_the_memory(is_late: bool) -> None:
    """An object of one chunk is kept only if its memory is needed before the client has it all."""
    cluster = TestCluster(5)
    cluster.put("n1", "k", OLD[:CHUNK_BYTES])
    cluster.pass_time(1)
    at = cluster.ranking("k")[4]
    bodies = cluster.nodes[at].coordinator.bodies
    bodies.budget = MemoryBudget(cluster.clock, 2 * CHUNK_BYTES)
    pieces = begin(cluster, at)
    if is_late:
        cluster.delete("n1", "k")
        cluster.pass_time(1)
    other = cluster.begin(bodies.budget.take(CHUNK_BYTES))
    cluster.pass_time(1)
    assert other.called is not is_late, "the only copy stays in memory"
    cluster.delete("n1", "k")
    cluster.pass_time(1)
    if not is_late:
        cluster.wait(other).free()
    assert rest(cluster, pieces) == OLD[PIECE_BYTES:CHUNK_BYTES]
    cluster.pass_time(1)
    assert stored(cluster) == 0


def test_download_of_a_replaced_object_survives_source_failure() -> None:
    """All owners keep the old chunks."""
    cluster = TestCluster(5)
    cluster.put("n1", "k", OLD)
    cluster.pass_time(1)
    ranking = cluster.ranking("k")
    pieces = begin(cluster, ranking[4])
    cluster.put(ranking[1], "k", NEW)
    cluster.cut(ranking[0])
    cluster.cut(ranking[2])
    assert rest(cluster, pieces) == OLD[PIECE_BYTES:]


def test_chunks_kept_for_a_download_are_deleted_after_its_coordinator_died() -> None:
    cluster = TestCluster(5)
    cluster.put("n1", "k", OLD)
    cluster.pass_time(1)
    at = cluster.ranking("k")[4]
    pieces = begin(cluster, at)
    cluster.delete("n1", "k")
    cluster.cut(at)
    cluster.pass_time(1)
    assert stored(cluster) > 0
    cluster.pass_time(400)
    assert stored(cluster) == 0
    del pieces  # The dead node has kept the download open until here.


def test_many_downloads_get_smaller_buffers_rather_than_displace_each_other() -> None:
    cluster = TestCluster(1)
    cluster.put("n1", "k", NEW)
    coordinator, found = cluster.nodes["n1"].coordinator, cluster.get("n1", "k")
    coordinator.bodies.budget = budget = MemoryBudget(cluster.clock, 4 * CHUNK_BYTES)
    streams = [coordinator.stream(found, found.record.siblings()[0], 7, len(NEW)) for _ in range(9)]
    first_pieces = [cluster.run(anext(stream)) for stream in streams]
    assert len(first_pieces[-1]) == PIECE_BYTES // 8
    for first_piece, stream in zip(first_pieces, streams, strict=True):
        assert first_piece + rest(cluster, stream) == NEW[7:]
    assert (budget.used, budget.download_count) == (0, 0)


class ScriptedAllowance:
    """Another download waits too. The test ends each wait."""

    is_contended = True

    def __init__(self):
        self.bytes_left = CHUNK_BYTES
        self.turn = None

    async def renew(self):
        self.turn = Deferred()
        await self.turn
        self.bytes_left = CHUNK_BYTES


def test_downloads_that_wait_for_a_turn_leave_their_memory_to_the_one_that_has_it():
    cluster = TestCluster(1)
    cluster.put("n1", "k", NEW)
    coordinator, found = cluster.nodes["n1"].coordinator, cluster.get("n1", "k")
    coordinator.bodies.budget = budget = MemoryBudget(cluster.clock, 4 * CHUNK_BYTES)
    buffered = []

    async def download(allowance):
        timeline = RequestTimeline(cluster.clock.seconds, 0)
        timeline.allowance = allowance
        current.set(timeline)
        body = b""
        async for piece in coordinator.stream(found, found.record.siblings()[0], 0, len(NEW)):
            buffered.append((budget.used, len(piece)))
            allowance.bytes_left -= len(piece)
            body += piece
        return body

    allowances = [ScriptedAllowance() for _ in range(9)]
    downloads = []
    for allowance in allowances:
        downloads.append(cluster.begin(download(allowance)))
        cluster.pass_time(0.01)
    assert (budget.used, budget.paused_download_count) == (0, 9)
    buffered.clear()
    allowances[0].turn.callback(None)
    cluster.pass_time(0.01)
    assert (buffered[0], buffered[-1]) == ((CHUNK_BYTES, PIECE_BYTES), (0, PIECE_BYTES // 8))
    downloads.pop().addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    while budget.paused_download_count:
        next(each for each in allowances if not each.turn.called).turn.callback(None)
        cluster.pass_time(0.01)
    assert [cluster.wait(each) for each in downloads] == [NEW] * 8
    assert (budget.used, budget.download_count) == (0, 0)


def test_slow_clients_cannot_fill_a_disk() -> None:
    """Above the limit their downloads break off, and the chunks are deleted."""
    cluster = TestCluster(3)
    for node in cluster.nodes.values():
        node.records.pins = ChunkPinTracker(retained_max=2)
    cluster.put("n1", "k", OLD)
    cluster.pass_time(1)
    pieces = begin(cluster, "n1")
    cluster.delete("n1", "k")
    cluster.pass_time(1)
    assert stored(cluster) == 6
    with pytest.raises(MissingChunks):
        rest(cluster, pieces)


class Slow(Body):
    """A body that calls `meanwhile` while it is being read."""

    def __init__(self, data: bytes, meanwhile: Any) -> None:
        super().__init__(data)
        self._meanwhile = meanwhile
        self._reads = 0

    async def read(self, size: int) -> bytes:
        self._reads += 1
        if self._reads == 6:
            await self._meanwhile()
        return await super().read(size)


@pytest.mark.parametrize("entry", [0, 4])
@pytest.mark.parametrize("is_new", [True, False])
def test_an_upload_keeps_chunks_that_another_object_shares_and_loses(
    entry: int, is_new: bool
) -> None:
    """Another object with the same bytes is deleted during the upload. It may also be stored during
    the upload."""
    cluster = TestCluster(5)
    at = cluster.ranking("k")[entry]
    options = RequestOptions(n=5, r=5, w=5)
    coordinator = cluster.nodes[at].coordinator

    def store_other() -> Any:
        return coordinator.put(PutRequest("b", "other", Upload(body=Body(OLD)), options=options))

    if not is_new:
        cluster.run(store_other())

    async def meanwhile() -> None:
        if is_new:
            await store_other()
        await coordinator.delete("b", "other", options=options)

    upload = Upload(body=Slow(OLD, meanwhile))
    cluster.run(coordinator.put(PutRequest("b", "k", upload, options=options)))
    cluster.pass_time(1)
    assert cluster.bodies("n2", "k") == [OLD]
    cluster.run(coordinator.delete("b", "k", options=options))
    cluster.pass_time(1)
    assert stored(cluster) == 0
