"""Ensures that an owner has a record before this node deletes its own replica."""

from __future__ import annotations

from contextlib import suppress

from dynamo.errors import Corrupt, MissingChunks, NotReady
from dynamo.kernel.model.formats.versions import NULL, version_id_of
from dynamo.kernel.model.record import RecordId
from dynamo.kernel.repair.partition_sync import RepairContext
from dynamo.kernel.replica.transfer import TransferThrottle, deliver_record, send_surviving_chunks
from dynamo.kernel.wire.peer_messages import Merge, MergeDamaged, Read
from dynamo.kernel.wire.protocol import FIRST_RELEASE

BLOCKED_ADVICE = (
    "The transfer resumes once that is fixed. If the file is permanently unreadable, "
    "restore it from a backup, store it again or delete it. To abandon a failed disk or node, "
    "take it offline and then remove it."
)


def describe_file(context: RepairContext, record_id: RecordId) -> str:
    """Return the name of a record's file for a message, with its version if it has one."""
    bucket = context.records.buckets.by_id.get(record_id[0])
    key = record_id[1].decode(errors="replace")
    name = key.partition("\0")[0]
    version = version_id_of(key)
    path = repr(name if bucket is None else f"{bucket.name}/{name}")
    return path if version in ("", NULL) else f"{path} (version {version})"


async def confirm_record(
    context: RepairContext, owner: str, merge: Merge, pace: TransferThrottle
) -> None:
    """Have `owner` read this record or a newer one from disk, sending it first if necessary.

    Raises `DynamoError`.
    """
    with suppress(Corrupt):
        if await _has_record(context, owner, merge):
            return
    await deliver_damaged_record(context, owner, merge, pace)
    if not await _has_record(context, owner, merge):
        raise NotReady(f"{owner} has not stored the record.")


async def _has_record(context: RepairContext, owner: str, merge: Merge) -> bool:
    read = Read(merge.bucket_id, merge.key, True, is_background=True)
    reply = await context.send(owner, read)
    record = merge.record
    if context.view.protocol.version_of(owner) == FIRST_RELEASE:
        record = record.as_unsettled()  # That release stores the tombstone, but drops the flag.
    return reply.record.covers(record, latest=merge.latest)


async def deliver_damaged_record(
    context: RepairContext, owner: str, merge: Merge, pace: TransferThrottle | None
) -> None:
    """Deliver a record of this node with every chunk that still exists.

    Raises `ChunkUnavailable` if a member cannot tell whether it has a chunk.
    """
    view = context.view
    target = context.view.replica(owner)
    with suppress(MissingChunks):
        await deliver_record(view, target, merge, pace)
        return
    lost_chunks = await send_surviving_chunks(
        view, target, sorted(merge.record.chunk_digests()), pace
    )
    if not context.records.read(merge.bucket_id, merge.key).chunk_digests().issuperset(lost_chunks):
        raise NotReady("The file changed while it was being copied.")
    await target.call(
        MergeDamaged(merge.bucket_id, merge.key, merge.record, merge.latest, tuple(lost_chunks))
    )
