"""The names of the chunks that a download needs, if its read has left out the list of all.

A read for a download is *brief*: replicas leave out long lists of chunks
(`dynamo.kernel.storage.row_outlines`). So it costs the same for a file of any size.
"""

from __future__ import annotations

from collections.abc import Sequence

from twisted.internet.defer import Deferred

from dynamo.errors import MissingChunks, PeerRefused, QuorumNotMet
from dynamo.kernel.coordinator.replication import ReplicationContext
from dynamo.kernel.interfaces import Replica
from dynamo.kernel.model.chunk_spans import ChunkList, chunks_in
from dynamo.kernel.quorum.poll import Inquiry
from dynamo.kernel.wire.peer_messages import ChunkListRead, ChunkListReply, Read, ReadReply


async def fetch_chunk_list(
    replication: ReplicationContext, names: Sequence[str], op: ChunkListRead, timeout: float
) -> ChunkList:
    """Return the answer of the first of the nodes `names` that has the version.

    Raises `MissingChunks` if it was replaced since it was read, and `QuorumNotMet`.
    """

    def ask(name: str) -> Deferred[ChunkList]:
        return Deferred.fromCoroutine(_ask(replication.view.replica(name), op))

    inquiry = Inquiry(ask, names, 1, replication.pace)
    await inquiry.start(timeout)
    for chunks in inquiry.answers.values():
        return chunks
    if any(isinstance(error, MissingChunks) for error in inquiry.errors.values()):
        raise MissingChunks(())
    raise QuorumNotMet("read", 0, 1, inquiry.missing_answers())


async def _ask(replica: Replica, op: ChunkListRead) -> ChunkList:
    try:
        reply = await replica.call(op)
    except PeerRefused:  # An older release sends only whole records.
        reply = await replica.call(Read(op.bucket_id, op.key, True))
        assert isinstance(reply, ReadReply)
        return chunks_in(reply.record, op.version)
    assert isinstance(reply, ChunkListReply)
    return reply.chunks
