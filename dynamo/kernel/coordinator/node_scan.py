"""One node's part of a quorum scan: its rows in key order, fetched as they are needed.

The node skips what a listing probably does not need, and reports these gaps
(`dynamo.kernel.replica.page_reader`). A gap is fetched unless the listing skips it too.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Sequence
from operator import itemgetter

import attrs
import msgspec
from twisted.internet.defer import TimeoutError
from twisted.internet.interfaces import IReactorTime

from dynamo.errors import DynamoError
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.folders import AFTER_ALL
from dynamo.kernel.storage.row_codec import ScannedRow
from dynamo.kernel.wire import peer_messages
from dynamo.kernel.wire.message import PeerRequest
from dynamo.runtime.steps import yield_to_reactor

FETCH_KEYS = 128
"""Keys fetched from a node at a time, after those of the first request."""

SAMPLE_ROWS = 64
"""The rows of a reply from which its number of files is estimated."""


_KEY = itemgetter(0)


@attrs.define
class NodeUnusable(Exception):
    """Raised if a node fails during a listing, which then restarts without it."""

    node: str
    is_slow: bool


@attrs.define
class HintsPending(Exception):
    """Raised if a scanned node has pending hints on members that the scan does not include."""

    node: str
    names: frozenset[str]
    long_down: frozenset[str]
    """The members on which the node depends although it knows that they are down."""


Entries = list[tuple[bytes, ScannedRow]]


def count_through(entries: Entries, last_key: bytes) -> int:
    """Return the number of entries whose key is at most `last_key`."""
    return bisect_right(entries, last_key, key=_KEY)


def _estimate_progress(op: peer_messages.Scan, entries: Sequence[tuple[bytes, ScannedRow]]) -> int:
    """Return how much of `op.limit` a reply has used. That of a page counts files, not rows."""
    if not op.page or op.all_versions or not entries:
        return len(entries)
    sample = entries[-SAMPLE_ROWS:]
    files = {key.partition(b"\0")[0] for key, _ in sample}
    return len(entries) * len(files) // len(sample)


@attrs.define(eq=False, repr=False)
class NodeScan:
    """The keys of one node in order, fetched as they are needed."""

    _view: ClusterView
    _clock: IReactorTime
    node: str
    nodes: frozenset[str] | None
    """All nodes in the listing's scan, or None if this node is scanned only for its hints."""
    unfetched: deque[tuple[peer_messages.Scan, Entries]]
    """Pending requests, each paired with the already fetched entries that follow its range."""
    _timeout: float
    first_exchange: tuple[peer_messages.Scan, peer_messages.ScanReply] | None = None
    """The node's first request and its reply, which a hedge need not repeat."""
    _has_fetched: bool = False
    entries: Entries = attrs.field(factory=list)
    corrupt_keys: set[bytes] = attrs.field(factory=set)
    """The fetched keys whose records are corrupt on the node."""
    lost_keys: set[bytes] = attrs.field(factory=set)
    """The files of which the node has found a version to be lost."""

    @property
    def is_local(self) -> bool:
        return self.node == self._view.name

    def take_through(self, last_key: bytes | None) -> Entries:
        """Remove and return the fetched entries up to `last_key`, or all of them."""
        entries = self.entries
        count = len(entries) if last_key is None else count_through(entries, last_key)
        taken_entries = entries[:count]
        del entries[:count]  # Beside a node with many gaps, copying the rest would be quadratic.
        return taken_entries

    async def fetch(self) -> tuple[bytes, ...]:
        """Fetch the next keys, and return the corrupt ones. Raises as `send` does."""
        if self._has_fetched:
            await yield_to_reactor(self._clock)
            op = self.unfetched[0][0]
            reply = await self.send(op, is_long=op.page > 0)
        else:
            reply = await self.prefetch()
        self._has_fetched = True
        op, following_entries = self.unfetched.popleft()
        self.corrupt_keys.update(reply.corrupt)
        self.lost_keys.update(reply.lost)
        self._buffer_reply(op, reply, following_entries)
        return reply.corrupt

    async def prefetch(self) -> peer_messages.ScanReply:
        """Return the reply for the first `fetch`, which is requested once. Raises like `send`."""
        op = self.unfetched[0][0]
        if self.first_exchange is None or self.first_exchange[0] != op:
            self.first_exchange = op, await self.send(op, is_long=op.page > 0)
            return self.first_exchange[1]
        return self._require_hint_holders(self.first_exchange[1])

    async def send[Reply: (peer_messages.ScanReply, peer_messages.DeadRangeReply)](
        self, op: PeerRequest[Reply], *, is_long: bool
    ) -> Reply:
        """Send a request to the node. Raises `NodeUnusable` or `HintsPending`."""
        if is_long and self.is_local:
            # Let the requests to peers go out first, so that all nodes read concurrently.
            await yield_to_reactor(self._clock)
        deferred = self._view.replica(self.node).call(op)
        try:
            reply = await deferred.addTimeout(self._timeout, self._clock)
        except (DynamoError, TimeoutError) as error:
            raise NodeUnusable(self.node, isinstance(error, TimeoutError)) from None
        return self._require_hint_holders(reply)

    def _require_hint_holders[Reply: (peer_messages.ScanReply, peer_messages.DeadRangeReply)](
        self, reply: Reply
    ) -> Reply:
        unscanned_holders = frozenset(reply.awaiting) - (self.nodes or frozenset(reply.awaiting))
        if unscanned_holders:
            long_down = reply.long_down if isinstance(reply, peer_messages.ScanReply) else ()
            raise HintsPending(self.node, unscanned_holders, frozenset(long_down))
        return reply

    def _buffer_reply(
        self, op: peer_messages.Scan, reply: peer_messages.ScanReply, following_entries: Entries
    ) -> None:
        """Buffer a scan reply's entries, and queue requests for the key ranges that it omitted."""
        replace = msgspec.structs.replace
        entries = reply.rows or reply.entries
        requests: list[tuple[peer_messages.Scan, Entries]] = []
        buffer = self.entries
        start = 0
        after = op.after
        for index, length in reply.gaps:
            buffer.extend(entries[start : index + 1])
            key = entries[index][0]
            buffer = []
            start = index + 1
            requests.append(
                (replace(op, after=key, prefix=key[:length], limit=FETCH_KEYS, page=0), buffer)
            )
            after = key[:length] + AFTER_ALL
        buffer.extend(entries[start:])
        if reply.done:
            buffer.extend(following_entries)
        else:
            # A search for the newest version of a file begins with few records. If these versions
            # were deleted, many more may be, so fetch many at a time, and without contents.
            after = buffer[-1][0] if buffer else after
            # The node may have run out of time or space before it reached the limit.
            limit = max(FETCH_KEYS, op.limit - _estimate_progress(op, entries))
            next_request = replace(op, after=after, limit=limit, full=False, unlisted_max=0)
            requests.append((next_request, following_entries))
        self.unfetched.extendleft(reversed(requests))

    def skip_through(self, last_key: bytes, unlisted_max: int) -> bool:
        """Skip all keys up to `last_key`. Return True if that advanced the next fetch.

        That fetch then uses `unlisted_max`.
        """
        while True:
            if self.entries and self.entries[0][0] <= last_key:
                del self.entries[: count_through(self.entries, last_key)]
            if self.entries or not self.unfetched:
                return False
            op, following_entries = self.unfetched[0]
            if last_key < op.prefix + AFTER_ALL:
                break
            self.unfetched.popleft()
            self.entries = following_entries
        if op.after < last_key:
            next_request = msgspec.structs.replace(op, after=last_key, unlisted_max=unlisted_max)
            self.unfetched[0] = next_request, following_entries
        return op.after < last_key
