"""Large bodies get large chunks, and their uploads need no more memory than others."""

import os

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock

from dynamo.client import upload_limits
from dynamo.features.s3.multipart.stored_parts import join_chunks
from dynamo.http.request_body import BufferedBody
from dynamo.http.spool import SLOTS_MAX, Spool
from dynamo.kernel.coordinator.bodies import uploads
from dynamo.kernel.coordinator.bodies.chunk_buffer import read_chunk
from dynamo.kernel.coordinator.bodies.send_window import GROUP_CHUNKS, NEARBY_CHUNKS_MAX
from dynamo.kernel.model.record import make_draft
from dynamo.kernel.model.size_limits import CHUNKS_MAX
from dynamo.kernel.wire.chunk_batches import CHUNK_BYTES_MAX
from dynamo.runtime.memory_budget import MemoryBudget
from dynamo.runtime.worker_threads import run_inline
from tests.kernel.coordinator.test_send_window import CHUNK, make_cluster, upload
from tests.support.cluster import Body, body_of
from tests.support.disk import now
from tests.support.sources import ROOT

MIB = 1024 * 1024
CONTENT = os.urandom(4 * MIB)


def test_equal_parts_of_any_length_reach_the_largest_file() -> None:
    assert uploads.LARGE_CHUNK_BYTES <= CHUNK_BYTES_MAX
    assert uploads.FILE_BYTES_MAX // uploads.LARGE_CHUNK_BYTES + 10_000 + 32 < CHUNKS_MAX
    assert 10_000 * uploads.LARGE_BODY_BYTES // uploads.CHUNK_BYTES < CHUNKS_MAX


def test_the_client_and_the_console_assume_the_sizes_of_the_node() -> None:
    assert upload_limits.MIB == uploads.CHUNK_BYTES
    assert upload_limits.LARGE_CHUNK_BYTES == uploads.LARGE_CHUNK_BYTES
    assert upload_limits.LARGE_PART_BYTES == uploads.LARGE_BODY_BYTES
    scripts = ROOT / "dynamo/features/console/static"
    upload_script = (scripts / "multipart_upload.js").read_text()
    assert f"const CHUNK_BYTES = {uploads.LARGE_CHUNK_BYTES / MIB:g} * MIB;" in upload_script
    assert f"const PART_BYTES = {uploads.LARGE_BODY_BYTES / MIB:g} * MIB;" in upload_script
    fragments_script = (scripts / "file_fragments.js").read_text()
    assert f"const CHUNK = {uploads.CHUNK_BYTES / 1024:g} * 1024;" in fragments_script


@pytest.mark.parametrize(
    ("size", "is_declared", "chunk_size"),
    [
        (999, True, CHUNK),
        (1000, True, 4 * CHUNK),
        (1000, False, CHUNK),
    ],
)
def test_the_chunk_size_follows_the_length(size, is_declared, chunk_size):
    cluster = make_cluster(0.0)
    node = cluster.nodes["n1"]
    node.coordinator.bodies.large_body_bytes = 1000
    body = Body(body_of(size))
    body.length = size if is_declared else None
    cluster.put("n1", "k", upload={"body": body})
    assert node.owned("k").versions[0].chunk_size == chunk_size
    assert cluster.stream("n2", "k") == body_of(size)


def test_a_window_of_large_chunks_has_no_more_bytes() -> None:
    cluster = make_cluster(0.002)
    cluster.nodes["n1"].coordinator.bodies.large_body_bytes = 1000
    assert 4 <= upload(cluster, 400)[1] <= 2 * (NEARBY_CHUNKS_MAX + GROUP_CHUNKS)


@pytest.mark.parametrize("last_chunk_mib", [1, 4])
def test_parts_with_different_chunks_are_joined(last_chunk_mib) -> None:
    parts = [
        make_draft(
            write=b"", size=8 * MIB, etag="", chunk_size=mib * MIB, chunks=(b"",) * (8 // mib)
        )
        for mib in (4, last_chunk_mib)
    ]
    body = join_chunks(parts, b"list", ())
    assert body.chunk_size == 4 * MIB
    assert body.sizes == (() if last_chunk_mib == 4 else (4 * MIB, 4 * MIB, *[MIB] * 8, 4))


class PausedBody(BufferedBody):
    """Waits for `resumed` before its last MiB."""

    def __init__(self) -> None:
        super().__init__(CONTENT)
        self.resumed = Deferred[None]()
        self._reads = 0

    async def read(self, size: int) -> bytes:
        assert size <= MIB
        self._reads += 1
        if self._reads == 4:
            await self.resumed
        return await super().read(size)


def test_an_unfinished_chunk_uses_only_spare_memory(tmp_path) -> None:
    budget = MemoryBudget(Clock(), 16 * MIB)
    budget.hold(8 * MIB)
    body = PausedBody()
    spool = Spool(tmp_path, run_inline, os.urandom)
    chunk = Deferred.fromCoroutine(read_chunk(body, 4 * MIB, b"", budget, spool))
    assert budget.used == 8 * MIB
    body.resumed.callback(None)
    assert now(chunk) == CONTENT
    assert budget.used == 8 * MIB


@pytest.mark.parametrize("outcome", ["complete", "cancelled", "no spool", "full spool"])
def test_a_waiting_upload_gives_up_the_memory_of_its_unfinished_chunk(tmp_path, outcome) -> None:
    clock = Clock()
    budget = MemoryBudget(clock, 8 * MIB)
    spool = Spool(tmp_path, run_inline, os.urandom, 2**62 if outcome == "full spool" else 0)
    body = PausedBody()
    chunk = Deferred.fromCoroutine(
        read_chunk(body, 4 * MIB, b"", budget, None if outcome == "no spool" else spool)
    )
    assert budget.used == 3 * MIB
    other_request = Deferred.fromCoroutine(budget.take(6 * MIB))
    clock.pump([0.05] * 4)
    assert other_request.called == (outcome in ("complete", "cancelled"))
    if outcome == "cancelled":
        chunk.cancel()
        with pytest.raises(CancelledError):
            now(chunk)
    else:
        body.resumed.callback(None)
    now(other_request).free()
    if outcome != "cancelled":
        assert now(chunk) == CONTENT
    assert budget.used == 0
    assert spool.free_slot_count == SLOTS_MAX
