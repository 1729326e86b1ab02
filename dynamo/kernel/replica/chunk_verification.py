"""Has a member read chunks against their digests. A merge only checks that their files exist."""

from collections.abc import Sequence

from dynamo.errors import StorageFault
from dynamo.kernel.interfaces import Replica
from dynamo.kernel.wire import peer_messages
from dynamo.kernel.wire.message import PeerReply

VERIFY_BATCH = 8
"""The limit on chunks per verification request."""


async def find_unverified(target: Replica, digests: Sequence[bytes]) -> list[bytes]:
    """Make `target` read chunks. Return those that it lacks, cannot read, or finds corrupt."""
    bad_digests: list[bytes] = []
    for offset in range(0, len(digests), VERIFY_BATCH):
        batch = tuple(digests[offset : offset + VERIFY_BATCH])
        bad_digests += (await target.call(peer_messages.ChunksVerify(batch))).digests
    return bad_digests


async def handle_verify(holder: Replica, op: peer_messages.ChunksVerify) -> PeerReply:
    """Answer a request to verify chunks. Those beyond the limit count as not verified."""
    bad_digests = await find_unreadable(holder, op.digests[:VERIFY_BATCH])
    return peer_messages.ChunksReply((*bad_digests, *op.digests[VERIFY_BATCH:]))


async def find_unreadable(holder: Replica, digests: Sequence[bytes]) -> list[bytes]:
    """Read chunks one after another. Return those that `holder` does not have intact."""
    bad_digests = []
    for digest in digests:
        try:
            await holder.read_chunk(digest)
        except StorageFault:
            bad_digests.append(digest)
    return bad_digests
