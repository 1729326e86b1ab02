"""Checks that an erasure-coded file is readable, before a member drops a full copy of it.

An owner's flag `coded` shows only that the fragments once existed. After the restore of several
members, a fallback replica may be all that is left.
"""

from __future__ import annotations

from twisted.internet.interfaces import IReactorTime

from dynamo.features.erasure_coding.messages import FindChunks
from dynamo.features.erasure_coding.plans import CodePlanRegistry
from dynamo.kernel.model.record import RecordId
from dynamo.kernel.redundancy.locator import REPLY_TIMEOUT_S
from dynamo.kernel.redundancy.rules.shards import count_tolerable_failures, group_shards
from dynamo.kernel.replica.fan_out import query_members


async def count_spare_hosts(
    plans: CodePlanRegistry, clock: IReactorTime, record_id: RecordId, digest: bytes
) -> int:
    """Return how many hosts the file with this chunk can lose. Negative if it is unreadable.

    Full copies count only on other members that remain owners. The rest are about to drop theirs.
    """
    view = plans.view
    copies = plans.records.buckets.copies_of(record_id[0], view.ring.copies)
    owners = set(plans.all_members()) - {view.name}
    for ring in filter(None, (view.ring, view.second_ring)):
        owners.intersection_update(ring.owners(ring.partition(*record_id), copies))
    request = FindChunks(*record_id, digest)
    for names in (plans.likely_holders(*record_id), plans.all_members()):
        live_members = filter(view.is_healthy, names)
        replies, _ = await query_members(view, clock, live_members, request, REPLY_TIMEOUT_S)
        shards = [
            (name, k, index)
            for name, reply in replies.items()
            for k, index in reply.fragments
            if k > 1 or name in owners
        ]
        if (spare := count_tolerable_failures(group_shards(shards), replies)) >= 0:
            break
    return spare
