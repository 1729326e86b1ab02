"""Requests to members that speak an older version of the protocol (`dynamo.kernel.wire.protocol`).

Such a member refuses a whole batch if it does not know one request in it. So a newer request is
replaced by an older one that gives the same answer, or it fails here without being sent.
"""

from __future__ import annotations

from collections.abc import Callable

from twisted.internet.defer import Deferred, fail

from dynamo.errors import PeerRefused
from dynamo.features.conditions.messages import Accept, Prepare, TakeOver
from dynamo.features.deliveries.messages import DeliveriesRead
from dynamo.features.feed.messages import FeedLook, FeedRead, FeedWake
from dynamo.features.multicore.messages import HostQuestion
from dynamo.kernel.wire.peer_messages import (
    BucketClaim,
    BucketForward,
    BucketSizes,
    ChunksKeep,
    ChunksMissing,
    ChunksVerify,
    PeerReply,
    PeerRequest,
    Read,
    ReadReply,
    Reserve,
    StampRead,
    StampReply,
)
from dynamo.kernel.wire.protocol import (
    CONDITIONAL_WRITES,
    HOSTS_AND_FEEDS,
    RESERVED_DOTS,
    VERIFIED_CHUNKS,
)

SINCE: dict[type[PeerRequest], int] = {
    Reserve: RESERVED_DOTS,
    BucketClaim: RESERVED_DOTS,
    BucketForward: RESERVED_DOTS,
    BucketSizes: RESERVED_DOTS,
    ChunksKeep: RESERVED_DOTS,
    StampRead: RESERVED_DOTS,
    Prepare: CONDITIONAL_WRITES,
    Accept: CONDITIONAL_WRITES,
    TakeOver: CONDITIONAL_WRITES,
    FeedRead: HOSTS_AND_FEEDS,
    FeedLook: HOSTS_AND_FEEDS,
    FeedWake: HOSTS_AND_FEEDS,
    DeliveriesRead: HOSTS_AND_FEEDS,
    HostQuestion: HOSTS_AND_FEEDS,
    ChunksVerify: VERIFIED_CHUNKS,
}
"""The version that introduced each request that the first one does not have."""


def call_older(
    peer: str, op: PeerRequest, call: Callable[[PeerRequest], Deferred[PeerReply]]
) -> Deferred[PeerReply]:
    """Get the reply to a request that `peer` does not know. `call` sends one that it knows."""
    if isinstance(op, StampRead):
        return call(Read(op.bucket_id, op.key, False)).addCallback(_stamp_reply, op.write)
    if isinstance(op, ChunksKeep):
        return call(ChunksMissing(op.digests))
    return fail(PeerRefused(peer, "runs an older release, which cannot do this"))


def _stamp_reply(reply: PeerReply, write: bytes) -> PeerReply:
    """Answer a `StampRead` from the record that the peer has sent."""
    assert isinstance(reply, ReadReply)
    stamp = max((version.stamp for version in reply.record.versions), default=0)
    return StampReply(stamp, bool(write) and reply.record.has_write(write))
