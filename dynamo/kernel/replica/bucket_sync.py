"""Anti-entropy for the bucket table, on the side that asks and on the side that answers.

A table that fits into one message is simply listed. Larger ones are compared range by range, so the
cost depends on their differences. Listing all pages remains for members without an index.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from hashlib import blake2b
from itertools import islice

import attrs
from twisted.internet.defer import TimeoutError
from twisted.internet.interfaces import IReactorTime

from dynamo.errors import Corrupt, Overloaded, PeerProtocolError, StorageFault
from dynamo.kernel.interfaces import Replica
from dynamo.kernel.model.bucket import PAGE_BUCKETS_MAX, Bucket, fit_into_message
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.storage.buckets import index
from dynamo.kernel.storage.buckets.index import BY_NAME
from dynamo.kernel.storage.disk.engine import View
from dynamo.kernel.wire.peer_messages import (
    BucketDifference,
    BucketDifferenceReply,
    BucketList,
    BucketMerge,
    BucketsReply,
)
from dynamo.runtime.steps import yield_to_reactor

RANGE_STATES_MAX = 1500
"""A range with more states is split before its states are compared."""

STORE_TIMEOUT_S = 0.3
"""Seconds after which new bucket metadata takes effect even if it is not persisted yet."""

BULK_STATES = 100
BULK_STORE_TIMEOUT_S = 5.0
"""The same for more than `BULK_STATES` changes, so that a long transfer waits for the disk."""


def handle_bucket_list(table: BucketTable, after: str) -> BucketsReply:
    """Answer `BucketList`."""
    states = list(islice(table.scan(table.engine.view(), after), PAGE_BUCKETS_MAX + 1))
    page = fit_into_message(states)
    return BucketsReply(page, len(page) == len(states))


def handle_bucket_difference(table: BucketTable, op: BucketDifference) -> BucketDifferenceReply:
    """Answer `BucketDifference`."""
    try:
        if table.is_indexed:
            return _compare_range(table, table.engine.view(), op)
    except Corrupt as error:
        table.drop_index(error)
    return BucketDifferenceReply(is_indexed=False)


def _compare_range(table: BucketTable, view: View, op: BucketDifference) -> BucketDifferenceReply:
    if op.digests is None or not (op.start or _is_listable(view, op.prefix)):
        ranges = BY_NAME.split_range(view, op.prefix)
        return BucketDifferenceReply(tuple((prefix, ranges[prefix].digest) for prefix in ranges))
    peer_digests = set(op.digests)

    def scan_missing() -> Iterator[tuple[bytes, Bucket]]:
        for position, entry in index.scan_by_name(view, op.prefix, op.start):
            if entry.digest not in peer_digests and (state := table.read(view, entry.name)):
                yield position, state

    missing_states = list(islice(scan_missing(), PAGE_BUCKETS_MAX + 1))
    page = fit_into_message(state for _, state in missing_states)
    next_position = missing_states[len(page)][0] if len(missing_states) > len(page) else b""
    return BucketDifferenceReply(buckets=page, following=next_position)


def _is_listable(view: View, prefix: str) -> bool:
    return len(prefix) >= BY_NAME.depth or BY_NAME.read_sum(view, prefix).items <= RANGE_STATES_MAX


@attrs.define(eq=False, repr=False)
class BucketSync:
    """One exchange of bucket states with a member. Its methods raise `DynamoError`."""

    _table: BucketTable
    _peer: Replica
    _clock: IReactorTime
    _on_update: Callable[[], object] = lambda: None
    """Called whenever the peer turns out to have a newer state."""

    _peer_states: dict[str, Bucket] | None = attrs.field(default=None, init=False)
    """The peer's whole table, if it was listed."""

    async def pull(self) -> None:
        """Merge all states that the peer had when this was called."""
        is_large = self._table.engine.count("buckets") > PAGE_BUCKETS_MAX
        if is_large and await self._pull_range(""):
            return
        peer_states: dict[str, Bucket] = {}
        after = ""
        while True:
            reply = await self._peer.call(BucketList(after))
            if reply.buckets and reply.buckets[-1].name <= after:
                raise PeerProtocolError(
                    self._peer.name, "lists the same buckets and keys again and again"
                )
            await self.merge(reply.buckets)
            peer_states.update((state.name, state) for state in reply.buckets)
            if reply.done or not reply.buckets:
                self._peer_states = peer_states
                return
            if not after and not is_large and await self._pull_range(""):
                return
            after = reply.buckets[-1].name

    async def push(self) -> None:
        """Send the states that the peer's listing lacked, ignoring its storage errors.

        After a comparison of ranges, that is left to the peer's own handshake.
        """
        after = ""
        with suppress(StorageFault):
            while self._peer_states is not None:
                page = handle_bucket_list(self._table, after)
                missing_states = [
                    state for state in page.buckets if self._peer_states.get(state.name) != state
                ]
                if missing_states:
                    await self._peer.call(BucketMerge(tuple(missing_states)))
                if page.done:
                    return
                after = page.buckets[-1].name
                await yield_to_reactor(self._clock)

    async def _pull_range(self, prefix: str, digest: int | None = None) -> bool:
        """Merge a range, unless it has the peer's `digest`. Return False without an index."""
        try:
            if not self._table.is_indexed:
                return False
            request = self._make_request(prefix, digest)
        except Corrupt as error:
            self._table.drop_index(error)
            return False
        if request is None:
            return True
        while True:
            reply = await self._peer.call(request)
            await self.merge(reply.buckets)
            if reply.following <= request.start:
                break
            request = BucketDifference(prefix, request.digests, reply.following)
        if reply.following or not all(_is_child(prefix, child) for child, _ in reply.ranges):
            raise PeerProtocolError(
                self._peer.name, "lists the same buckets and keys again and again"
            )
        # Concurrent exchanges with several members take the ranges in different orders, and thus
        # share the work.
        for child, child_digest in sorted(
            reply.ranges, key=lambda pair: self._prefix_shuffle_key(pair[0])
        ):
            if not await self._pull_range(child, child_digest):
                return False
        return reply.is_indexed

    def _make_request(self, prefix: str, digest: int | None) -> BucketDifference | None:
        """Return the request for a range, or None if it has this digest. Raises `Corrupt`."""
        view = self._table.engine.view()
        if BY_NAME.read_sum(view, prefix).digest == digest:
            return None
        if not _is_listable(view, prefix):
            return BucketDifference(prefix, None)
        entries = index.scan_by_name(view, prefix)
        return BucketDifference(prefix, tuple(entry.digest for _, entry in entries))

    def _prefix_shuffle_key(self, prefix: str) -> bytes:
        return blake2b(f"{self._peer.name}/{prefix}".encode(), digest_size=8).digest()

    async def merge(self, states: Sequence[Bucket]) -> None:
        await merge_states(self._table, self._clock, states, self._on_update)


async def merge_states(
    table: BucketTable,
    clock: IReactorTime,
    states: Sequence[Bucket],
    on_update: Callable[[], object] = lambda: None,
) -> None:
    """Let states take effect together, in memory if the disk fails."""
    updates = _select_updates(table, states)
    if any(table.uncommitted.get(state.name) != state for state in updates):
        on_update()
    if len(updates) <= BULK_STATES:
        await _store(table, clock, updates, STORE_TIMEOUT_S)
        return
    is_contended = table.bulk_merges.locked
    async with table.bulk_merges:
        updates = _select_updates(table, updates) if is_contended else updates
        await _store(table, clock, updates, BULK_STORE_TIMEOUT_S)


def _select_updates(table: BucketTable, states: Sequence[Bucket]) -> list[Bucket]:
    pairs = ((state, table.get_committed(state.name)) for state in states)
    return [
        state
        for state, local_state in pairs
        if state != local_state
        and (state.generation > local_state.generation or local_state.merge(state) != local_state)
    ]


async def _store(
    table: BucketTable, clock: IReactorTime, updates: Sequence[Bucket], timeout_s: float
) -> None:
    try:
        if updates:
            await table.merge(updates).addTimeout(timeout_s, clock)
    except StorageFault, Overloaded, TimeoutError:
        table.apply_uncommitted(updates)


def _is_child(prefix: str, child: str) -> bool:
    is_hex = child[-1:] in set("0123456789abcdef")
    return is_hex and child[:-1] == prefix and len(child) <= BY_NAME.depth
