"""The part of a handshake in which two members learn all bucket states that either of them knows.

A disk that is full or hangs does not stop it. A node keeps in memory what it cannot store, so it
refuses a revoked key all the same.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from twisted.internet.defer import TimeoutError
from twisted.internet.interfaces import IReactorTime

from dynamo.errors import Overloaded, PeerBroke, StorageFault
from dynamo.kernel.interfaces import Replica
from dynamo.kernel.model.bucket import Bucket, first_page
from dynamo.kernel.storage.state.node_state import BucketTable
from dynamo.kernel.wire.peer_messages import BucketList, BucketMerge, BucketsReply

STORE_S = 0.3
"""Seconds after which states are used although they are not on disk yet."""


async def fetch_buckets(
    replica: Replica, buckets: BucketTable, clock: IReactorTime
) -> list[Bucket]:
    """Take over the states that a member knows. Return those of this node that the member lacks."""
    after, done, theirs = "", False, dict[str, Bucket]()
    while not done:
        reply = await replica.call(BucketList(after))
        if not isinstance(reply, BucketsReply):
            raise PeerBroke(
                replica.name, "gave an unexpected answer when asked for its buckets and keys"
            )
        if reply.buckets:
            if reply.buckets[-1].name <= after:
                raise PeerBroke(replica.name, "lists the same buckets and keys again and again")
            await _take(reply.buckets, buckets, clock)
            theirs.update((state.name, state) for state in reply.buckets)
            after = reply.buckets[-1].name
        done = reply.done or not reply.buckets
    return [ours for name, ours in sorted(buckets.states.items()) if theirs.get(name) != ours]


async def send_buckets(replica: Replica, states: list[Bucket]) -> None:
    """Give a member these states, as far as its disk takes them."""
    with suppress(StorageFault):
        while states:
            page = first_page(states)
            await replica.call(BucketMerge(page))
            states = states[len(page) :]


async def _take(states: Sequence[Bucket], buckets: BucketTable, clock: IReactorTime) -> None:
    pairs = ((state, buckets.stored(state.name)) for state in states)
    news = [state for state, held in pairs if state != held and held.merge(state) != held]
    try:
        if news:
            await buckets.merge(news).addTimeout(STORE_S, clock)
    except (StorageFault, Overloaded, TimeoutError):
        buckets.hold(news)
