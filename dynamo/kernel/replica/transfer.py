"""Copies records and chunks to the replicas that lack them.

Background tasks pass themselves as `pace`, which enables concurrent, throttled transfers. Each
chunk reserves memory before it is read.
"""

import math
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Protocol

import msgspec
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from dynamo.errors import Corrupt, MissingChunks, NotReady, PeerFault, PeerUnreachable, StorageFault
from dynamo.kernel.interfaces import ClusterView, Replica
from dynamo.kernel.model.record import Context
from dynamo.kernel.replica.read_dependencies import is_abandoned
from dynamo.kernel.wire import peer_messages
from dynamo.kernel.wire.chunk_batches import CHUNK_BYTES_MAX
from dynamo.kernel.wire.message import AnyRequest
from dynamo.runtime.memory_budget import MemoryBudget
from dynamo.runtime.outcomes import gather_results

QUERY_DIGESTS_MAX = 1000
"""The limit on digests per `ChunksMissing` request."""

SEND_CONCURRENCY = 4
"""Concurrent chunk transfers per file in background work."""

NOTIFY_ATTEMPTS = 60
NOTIFY_RETRY_S = 5.0
"""The number of attempts for a notification, and the delay between them."""

RESENDS_MAX = 8
"""The limit on rounds of sending missing chunks for one record."""

FetchChunk = Callable[[bytes], Awaitable[bytes]]


class ChunkUnavailable(StorageFault):
    """A chunk could not be fetched, but a member that failed may still have an intact copy."""


class TransferThrottle(Protocol):
    """The throttle of the background task that runs a transfer."""

    async def throttle(self) -> None:
        """Pause as long as the task's time budget requires."""


def notify_with_retries(
    view: ClusterView, name: str, op: AnyRequest, clock: IReactorTime, tries: int = NOTIFY_ATTEMPTS
) -> None:
    """Send a fire-and-forget request, and retry while the member `name` is unreachable.

    Each attempt looks the member up again, because it may return at another address.
    """

    def retry(failure: Failure) -> None:
        if tries > 1 and failure.check(PeerUnreachable):
            clock.callLater(NOTIFY_RETRY_S, notify_with_retries, view, name, op, clock, tries - 1)

    view.replica(name).call(op).addErrback(retry)


async def fetch_chunk(digest: bytes, holders: Sequence[Replica]) -> bytes:
    """Return the chunk from the first of `holders` that has it intact.

    Raises `MissingChunks` only if each of them answered that its copy is absent or corrupt.
    After any other error the chunk may still exist, and `ChunkUnavailable` is raised.
    """
    first_error = ""
    for holder in holders:
        try:
            return await holder.read_chunk(digest)
        except MissingChunks, Corrupt:
            continue
        except (StorageFault, PeerFault, NotReady) as error:
            first_error = (
                first_error or f"{holder.name}: {str(error).removeprefix(f'{holder.name}: ')}"
            )
    if first_error:
        raise ChunkUnavailable(first_error)
    raise MissingChunks((digest,))


async def send_missing_chunks(
    target: Replica,
    digests: Sequence[bytes],
    source: FetchChunk,
    upload_id: bytes = b"",
    *,
    memory: MemoryBudget,
    bytes_max: float = math.inf,
    pace: TransferThrottle | None = None,
) -> int:
    """Send `target` its missing chunks from `source`, stopping after `bytes_max` bytes.

    Return how many leading `digests` the target has received. New chunks become durable with their
    record. `upload_id` pins all of them. Raises the errors of the target and the source, or
    `Overloaded` if no memory becomes available.
    """
    sent_bytes = 0
    missing_digests = deque[bytes]()

    async def copy(digest: bytes) -> None:
        nonlocal sent_bytes
        data = await source(digest)
        sent_bytes += len(data)
        await target.write_chunk(digest, data, upload_id)

    async def send() -> None:
        try:
            while missing_digests and sent_bytes < bytes_max:
                digest = missing_digests.popleft()
                if pace is not None:
                    await pace.throttle()
                with await memory.take(CHUNK_BYTES_MAX):
                    await copy(digest)
        except Exception:
            missing_digests.clear()  # Stop the other senders too.
            raise

    for offset in range(0, len(digests), QUERY_DIGESTS_MAX):
        batch = tuple(digests[offset : offset + QUERY_DIGESTS_MAX])
        reply = await target.call(peer_messages.ChunksMissing(batch, upload_id))
        missing_digests.extend(dict.fromkeys(reply.digests))  # A file may repeat a chunk.
        await gather_results(send() for _ in range(1 if pace is None else SEND_CONCURRENCY))
        if missing_digests:
            return offset + batch.index(missing_digests[0])
    return len(digests)


async def send_surviving_chunks(
    view: ClusterView, target: Replica, digests: Sequence[bytes], pace: TransferThrottle | None
) -> list[bytes]:
    """Send `target` the chunks that it lacks, and return those that no member has.

    Raises `ChunkUnavailable` if a member cannot tell whether it has one.
    """
    local_replicas = [] if target.name == view.name else [view.replica(view.name)]
    source = partial(fetch_chunk, holders=local_replicas + other_members(view, target.name))
    lost_digests = []
    for digest in digests:
        try:
            await send_missing_chunks(target, [digest], source, memory=view.transfers, pace=pace)
        except MissingChunks:
            lost_digests.append(digest)
    return lost_digests


async def deliver_record(
    view: ClusterView,
    target: Replica,
    merge: peer_messages.Merge,
    pace: TransferThrottle | None = None,
    source: FetchChunk | None = None,
) -> Context:
    """Merge a record on `target`, sending its missing chunks first.

    Return the target's causal context, which is empty if the bucket is deleted. Raises the errors
    of the target and of `fetch_chunk`.
    """
    if pace is not None:
        merge = msgspec.structs.replace(merge, is_background=True)
    reply = await store_sending_chunks(view, target, lambda: target.call(merge), pace, source)
    return reply.context


async def store_sending_chunks[T](
    view: ClusterView,
    target: Replica,
    store: Callable[[], Awaitable[T]],
    pace: TransferThrottle | None = None,
    source: FetchChunk | None = None,
) -> T:
    """Run an operation that stores a record. If `target` lacks chunks, send them and retry.

    The chunks are read from `source`, or else from any member that has them.
    """
    sent_digests: set[bytes] = set()
    # A restarted target has lost its pins, so its sweep may delete further chunks meanwhile.
    for _ in range(RESENDS_MAX):
        try:
            return await store()
        except MissingChunks as error:
            if sent_digests and sent_digests.issuperset(error.digests):
                raise
            sent_digests.update(error.digests)
            holders = [view.replica(view.name), *other_members(view, target.name)]
            fetch = source or partial(fetch_chunk, holders=holders)
            await send_missing_chunks(
                target, error.digests, fetch, memory=view.transfers, pace=pace
            )
    return await store()


def other_members(view: ClusterView, target: str) -> list[Replica]:
    """Return the members of both rings except this node and `target`, healthy members first.

    Members that the operator has removed while they are down are left out.
    """
    members = [*view.ring.members, *(() if view.second_ring is None else view.second_ring.members)]
    names = list(dict.fromkeys([m.name for m in members]))
    names = [n for n in names if n not in (view.name, target) and not is_abandoned(view, n)]
    names.sort(key=lambda name: not view.is_healthy(name))
    return [view.replica(name) for name in names]
