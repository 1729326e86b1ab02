"""Checks that an erasure-coded file is readable, before a member drops a full copy of it.

An owner's flag `coded` shows only that the fragments once existed. After the restore of several
members, a fallback replica may be all that is left. So the holders read their fragments.
"""

from collections.abc import Sequence, Set
from contextlib import suppress

from twisted.internet.interfaces import IReactorTime

from dynamo.errors import DynamoError
from dynamo.features.erasure_coding.chunk_lookup import WINDOW, WINDOW_MAX
from dynamo.features.erasure_coding.messages import FindChunks, FoundReply, ListFragments
from dynamo.features.erasure_coding.plans import CodePlanRegistry
from dynamo.kernel.coordinator.extension_points import ReadMeter
from dynamo.kernel.interfaces import Replica
from dynamo.kernel.model.formats.fragments import content_id
from dynamo.kernel.model.record import RecordId
from dynamo.kernel.redundancy.locator import REPLY_TIMEOUT_S
from dynamo.kernel.redundancy.rules.shards import count_tolerable_failures, group_shards
from dynamo.kernel.replica.chunk_verification import find_unverified
from dynamo.kernel.replica.fan_out import query_members
from dynamo.runtime.outcomes import gather_results


async def count_spare_hosts(
    plans: CodePlanRegistry,
    clock: IReactorTime,
    record_id: RecordId,
    chunks: Sequence[bytes],
    meter: ReadMeter,
) -> int:
    """Return how many hosts the file with these chunks can lose. Negative if it is unreadable.

    Full copies count only on other members that remain owners. The rest are about to drop theirs.
    """
    view = plans.view
    copies = plans.records.buckets.copies_of(record_id[0], view.ring.copies)
    owners = set(plans.all_members()) - {view.name}
    for ring in filter(None, (view.ring, view.second_ring)):
        owners.intersection_update(ring.owners(ring.partition(*record_id), copies))
    content = content_id(chunks)
    spares = []
    is_wide = len(chunks) > WINDOW_MAX
    window = WINDOW_MAX if is_wide else WINDOW
    for digest in _list_window_starts(chunks, window):
        await meter.throttle()
        request = FindChunks(*record_id, digest, window if is_wide else 0)
        spares.append(await _check_window(plans, clock, request, content, owners))
        meter.chunks_read += min(len(chunks), window)  # An estimate suffices.
        if spares[-1] < 0:
            break
    return min(spares, default=-1)


def _list_window_starts(chunks: Sequence[bytes], window: int) -> list[bytes]:
    """Return chunks whose `FoundReply`s cover the file. A repeated chunk counts only once."""
    first_indexes: dict[bytes, int] = {}
    starts: list[bytes] = []
    for index, digest in enumerate(chunks):
        is_new = first_indexes.setdefault(digest, index) == index
        if is_new and (not starts or index > first_indexes[starts[-1]] + window):
            starts.append(digest)
    return starts


async def _check_window(
    plans: CodePlanRegistry,
    clock: IReactorTime,
    request: FindChunks,
    content: bytes,
    owners: Set[str],
) -> int:
    view = plans.view

    async def read_shards(name: str, reply: FoundReply) -> list[tuple[str, int, int]]:
        holder = view.replica(name)
        shards = {(k, index) for k, index in reply.fragments if k > 1 or name in owners}
        digests = [*reply.chunks, *(stripe.parity for stripe in reply.stripes)]
        with suppress(DynamoError):
            if (
                shards
                and reply.window >= request.window
                and not await find_unverified(holder, digests)
            ):
                shards &= await _list_shards(holder, request, content)
                return [(name, *shard) for shard in shards]
        return []

    intact_shards: list[tuple[str, int, int]] = []
    responders: set[str] = set()
    for names in (plans.likely_holders(request.bucket_id, request.key), plans.all_members()):
        members = [name for name in names if view.is_healthy(name) and name not in responders]
        replies, _ = await query_members(view, clock, members, request, REPLY_TIMEOUT_S)
        responders.update(replies)
        for shards in await gather_results(read_shards(*item) for item in replies.items()):
            intact_shards += shards
        if (spare := count_tolerable_failures(group_shards(intact_shards), responders)) >= 0:
            break
    return spare


async def _list_shards(
    holder: Replica, request: FindChunks, content: bytes
) -> set[tuple[int, int]]:
    """Return k and index of a content's shards. A search also finds versions that share a chunk."""
    reply = await holder.call(ListFragments(request.bucket_id, request.key))
    replicas = [(stored, 1, 0) for _, stored, is_coded in reply.versions if not is_coded]
    return {(k, index) for stored, k, index in (*reply.fragments, *replicas) if stored == content}
