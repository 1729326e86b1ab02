"""Verifies a peer's chunks before this node drops its own copies.

A merge only checks that chunk files exist. If one is corrupt, the sender may hold the last intact
copy.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

from dynamo.errors import Corrupt, MissingChunks, PeerRefused, StorageFault
from dynamo.kernel.interfaces import ClusterView, Replica
from dynamo.kernel.model.record import RecordId
from dynamo.kernel.wire import peer_messages
from dynamo.kernel.wire.message import PeerReply
from dynamo.runtime.byte_source import LARGE_READ

VERIFY_BATCH = 8
"""The limit on chunks per verification request."""

FragmentVerifier = Callable[[RecordId, bytes], Awaitable[None]]
"""Extension point. Raises `StorageFault` unless the file with this chunk has enough fragments."""


async def find_unverified(target: Replica, digests: Sequence[bytes]) -> list[bytes]:
    """Make `target` read chunks. Return those that it lacks, cannot read, or finds corrupt."""
    bad_digests: list[bytes] = []
    for offset in range(0, len(digests), VERIFY_BATCH):
        batch = tuple(digests[offset : offset + VERIFY_BATCH])
        try:
            reply = await target.call(peer_messages.ChunksVerify(batch))
        except PeerRefused:  # An older release verifies only the chunks that it sends.
            reply = peer_messages.ChunksReply(tuple(await find_unreadable(target, batch)))
        bad_digests += reply.digests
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


async def confirm_chunks(
    view: ClusterView,
    target: Replica,
    record_id: RecordId,
    digests: Sequence[bytes],
    *,
    is_leaving: bool = False,
    require_fragments: FragmentVerifier | None = None,
) -> None:
    """Verify and repair the chunks on `target`, so that this node can drop its copies.

    `target` must have merged the record. Only chunks that it still references are sent. Those that
    it has replaced by fragments must pass `require_fragments`. Raises the errors of that check, of
    `target` and of the local disk. That includes `Corrupt` for a quarantined chunk, which may yet
    prove intact, unless this member `is_leaving` and so keeps its quarantine anyway.
    """
    if target.name == view.name:
        return
    bad_digests = await find_unverified(target, digests)
    if not bad_digests:
        return
    reply = await target.call(peer_messages.Read(*record_id, True))
    for version in reply.record.versions:
        coded_digests = set(bad_digests).intersection(version.chunks if version.coded else ())
        if coded_digests and require_fragments is not None:
            await require_fragments(record_id, min(coded_digests))
    for digest in sorted(reply.record.chunk_digests().intersection(bad_digests)):
        with await view.transfers.take(LARGE_READ):
            try:
                data = await view.replica(view.name).read_chunk(digest)
            except MissingChunks:
                continue  # There is no local copy to lose. The target repairs from other nodes.
            except Corrupt:
                if is_leaving:
                    continue
                raise
            await target.write_chunk(digest, data)
        if await find_unverified(target, [digest]):
            raise StorageFault(f"{target.name} cannot read a chunk that it has just stored.")
