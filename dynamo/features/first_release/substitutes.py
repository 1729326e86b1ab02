"""Emulates newer peer requests with ones that the first release supports."""

from __future__ import annotations

from twisted.internet.defer import Deferred

from dynamo.kernel.interfaces import Replica
from dynamo.kernel.peers.message_table import Substitute
from dynamo.kernel.wire.message import AnyRequest
from dynamo.kernel.wire.peer_messages import (
    ChunksKeep,
    ChunksMissing,
    ChunksReply,
    Read,
    ReadReply,
    StampRead,
    StampReply,
)


def _read_stamp(peer: Replica, op: StampRead) -> Deferred[StampReply]:
    def highest_stamp(reply: ReadReply) -> StampReply:
        stamp = max((version.stamp for version in reply.record.versions), default=0)
        return StampReply(stamp, bool(op.write) and reply.record.has_write(op.write))

    return peer.call(Read(op.bucket_id, op.key, False)).addCallback(highest_stamp)


def _find_missing_chunks(peer: Replica, op: ChunksKeep) -> Deferred[ChunksReply]:
    return peer.call(ChunksMissing(op.digests))


SUBSTITUTES: dict[type[AnyRequest], Substitute] = {
    StampRead: _read_stamp,
    ChunksKeep: _find_missing_chunks,
}
