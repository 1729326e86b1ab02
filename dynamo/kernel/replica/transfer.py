"""Functions that bring records and chunks to the nodes that lack them."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

import msgspec
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from dynamo.errors import MissingChunks, PeerFault, PeerUnreachable, StorageFault
from dynamo.kernel.interfaces import ClusterView, Replica
from dynamo.kernel.model.record import Context
from dynamo.kernel.replica.chunk_verification import confirm_chunks
from dynamo.kernel.wire import peer_messages
from dynamo.kernel.wire.message import PeerRequest

ASK_MAX = 1000
"""Chunks that one request asks about."""

TELL_TRIES, TELL_AGAIN_S = 60, 5.0
"""Tries to tell a node something that nobody waits for, and the seconds between them."""

T = TypeVar("T")
Fetch = Callable[[bytes], Awaitable[bytes]]


def tell_until_heard(
    target: Replica, op: PeerRequest, clock: IReactorTime, tries: int = TELL_TRIES
) -> None:
    """Send a request whose answer nobody needs. Repeat it while the target is out of reach."""

    def try_again(failure: Failure) -> None:
        if tries > 1 and failure.check(PeerUnreachable):
            clock.callLater(TELL_AGAIN_S, tell_until_heard, target, op, clock, tries - 1)

    target.call(op).addErrback(try_again)


async def fetch_chunk(digest: bytes, holders: Sequence[Replica]) -> bytes:
    """Return the chunk from the first of `holders` that has it intact.

    Raises `MissingChunks` if none of them has it.
    """
    for holder in holders:
        try:
            return await holder.read_chunk(digest)
        except (StorageFault, PeerFault):
            continue
    raise MissingChunks((digest,))


async def send_missing_chunks(
    target: Replica,
    digests: Sequence[bytes],
    source: Fetch,
    upload: bytes = b"",
    *,
    bytes_max: float = math.inf,
) -> int:
    """Send `target` those of the chunks that it lacks, one after another.

    `source(digest)` returns a chunk's bytes. If `upload` is given, the target keeps all of the
    chunks until the upload ends. This stops when it has sent `bytes_max` bytes. Return how many of
    the `digests` the target has now, from the first one on. Errors of the target and of the source
    are raised.
    """
    sent = 0
    for at in range(0, len(digests), ASK_MAX):
        some = tuple(digests[at : at + ASK_MAX])
        reply = await target.call(peer_messages.ChunksMissing(some, upload))
        assert isinstance(reply, peer_messages.ChunksReply)
        for digest in dict.fromkeys(reply.digests):  # Equal pieces of a file are the same chunk.
            if sent >= bytes_max:
                return at + some.index(digest)
            data = await source(digest)
            await target.write_chunk(digest, data, upload)
            sent += len(data)
    return len(digests)


async def deliver_record(view: ClusterView, target: Replica, merge: peer_messages.Merge) -> Context:
    """Make `target` merge a record, and first send it the chunks that it lacks.

    Return what `target` knows of the key now. That is nothing if it knows that the bucket was
    deleted. Raises the errors of the target, or `MissingChunks` if no member has the chunks.
    """
    reply = await with_chunks(view, target, lambda: target.call(merge))
    assert isinstance(reply, peer_messages.MergeReply)
    return reply.context


async def hand_over_record(view: ClusterView, target: Replica, merge: peer_messages.Merge) -> None:
    """Deliver a record, and return when this node may free its chunks as far as `target` goes."""
    await deliver_record(view, target, merge)
    digests = sorted(merge.record.chunk_digests())
    await confirm_chunks(view, target, (merge.bucket_id, merge.key), digests)


async def with_chunks(view: ClusterView, target: Replica, store: Callable[[], Awaitable[T]]) -> T:
    """Return the result of `store`. If `target` lacks chunks for it, bring them and try again."""
    try:
        return await store()
    except MissingChunks as error:
        holders = [view.replica(view.name), *other_members(view, target.name)]
        await send_missing_chunks(
            target, error.digests, lambda digest: fetch_chunk(digest, holders)
        )
    return await store()


async def deliver_to_owners(view: ClusterView, copies: int, merge: peer_messages.Merge) -> None:
    """Store a record on all owners of its key in both rings. `copies` is their number in each.

    For an owner that is down, this node keeps the record with a hint. Raises the errors of the
    owners, or `MissingChunks`.
    """
    owners: dict[str, None] = {}
    for ring in (view.ring, view.second_ring):
        if ring is not None:
            partition = ring.partition(merge.bucket_id, merge.key)
            owners |= dict.fromkeys(ring.owners(partition, copies))
    for owner in owners:
        if owner == view.name or view.is_healthy(owner):
            await hand_over_record(view, view.replica(owner), merge)
        elif merge.record.has_history():
            hinted = msgspec.structs.replace(merge, hint_for=owner)
            await deliver_record(view, view.replica(view.name), hinted)


def other_members(view: ClusterView, target: str) -> list[Replica]:
    """Return the members of both rings except this node and `target`, healthy members first."""
    known = [*view.ring.members, *(() if view.second_ring is None else view.second_ring.members)]
    names = list(dict.fromkeys([m.name for m in known]))
    names = [name for name in names if name not in (view.name, target)]
    names.sort(key=lambda name: not view.is_healthy(name))
    return [view.replica(name) for name in names]
