"""Skips long runs of deleted keys in a listing, without fetching them.

After many unlisted records, the coordinator asks each scanned node how far its keys are dead, and
continues at the nearest of these positions. A key that is live on any node is thus still merged
with the records of all others, so skipping never changes a listing.
"""

from collections.abc import Awaitable, Sequence
from contextlib import suppress

import attrs
from msgspec.structs import replace
from twisted.internet.defer import Deferred, TimeoutError

from dynamo.errors import DynamoError, NotReady
from dynamo.kernel.coordinator.merged_scan import MergedScan
from dynamo.kernel.coordinator.scans import FETCH_TIMEOUT_S
from dynamo.kernel.model.dead_keys import DeadRule
from dynamo.kernel.model.folders import AFTER_ALL, position_before
from dynamo.kernel.model.record import Record
from dynamo.kernel.wire.peer_messages import FindDeadRange
from dynamo.runtime.steps import yield_to_reactor

UNLISTED_MIN = 128
"""Consecutive unlisted records after which the nodes are asked for a dead range. The number doubles
after each request that saves no fetch, up to `UNLISTED_MAX`."""

UNLISTED_MAX = 8192

WARM_UP_SHARE = 0.1
"""The share of the timeout after which nodes outside the scan also search for the range."""

TOMBSTONES = (DeadRule.TOMBSTONE,)
DELETED_FILES = (DeadRule.MARKER_ON_TOP, DeadRule.ONLY_MARKERS, DeadRule.TOMBSTONE)
"""The rules for a listing of current versions. The last is the only one that can end mid-file."""


@attrs.define(eq=False, repr=False)
class DeadKeySkippingScan:
    """A merged scan that may omit keys which are dead by one of `rules`."""

    _scan: MergedScan
    _rules: Sequence[DeadRule]
    _is_bounded: bool
    """True if the scan fails once it has searched for longer than the request's timeout."""

    _current_file: bytes | None = None
    """The file to which the last record belongs, once the threshold is reached."""

    _unlisted_count: int = 0
    _threshold: int = attrs.field(factory=lambda: UNLISTED_MIN)
    _searched_s: float = 0.0

    def note_listed(self) -> None:
        """Record that the page has gained an entry."""
        self._unlisted_count = 0

    def skip(self, prefix: bytes) -> None:
        """Skip all keys that begin with `prefix`."""
        self._scan.skip(prefix)

    def next(self) -> Awaitable[tuple[bytes, Record] | None]:
        """Return the next key and its record, None at the end. Raises `NotReady` on timeout."""
        if self._unlisted_count + 1 < self._threshold:  # Fast path.
            self._unlisted_count += 1
            return self._scan.next()
        return self._next_after_unlisted()

    async def _next_after_unlisted(self) -> tuple[bytes, Record] | None:
        while (entry := await self._scan.next()) is not None:
            key = entry[0]
            file = key.partition(b"\0")[0]
            self._unlisted_count += 1
            position = b""
            if self._unlisted_count > self._threshold and self._current_file not in (None, file):
                position = await self._skip_dead(position_before(file), self._rules)
            elif self._unlisted_count > 2 * self._threshold:
                position = await self._skip_dead(position_before(key), TOMBSTONES)
            self._current_file = file
            if key > position:
                break
        return entry

    async def _skip_dead(self, after: bytes, rules: Sequence[DeadRule]) -> bytes:
        """Skip the dead keys that directly follow `after`. Return the position reached."""
        scan = self._scan
        self._unlisted_count = 0
        first_request = scan.first_request
        end_key = first_request.prefix + AFTER_ALL
        position = after
        for rule in rules:
            if position < end_key:
                op = FindDeadRange(
                    first_request.bucket_id, position, end_key, rule, first_request.strict
                )
                position = await self._find_dead_range_end(op)
        has_saved = scan.skip_dead(position)
        self._threshold = UNLISTED_MIN if has_saved else min(2 * self._threshold, UNLISTED_MAX)
        return position

    async def _find_dead_range_end(self, op: FindDeadRange) -> bytes:
        """Return the position up to which the keys are dead on all scanned nodes.

        Only unfinished searches count toward the timeout. The nodes cache those, so a retry gets
        further, whereas it would have to repeat all other work.
        """
        scan = self._scan
        position = op.after
        needs_warm_up = self._is_bounded
        while True:
            started_at = scan.clock.seconds()
            replies = await scan.query_all(replace(op, after=position))
            position = min(reply.last for reply in replies)
            if any(reply.done and reply.last == position for reply in replies):
                return position
            self._searched_s += scan.clock.seconds() - started_at
            if needs_warm_up and self._searched_s > WARM_UP_SHARE * scan.quorum.timeout:
                needs_warm_up = False
                self._warm_up_others(op)
            if self._is_bounded and self._searched_s > scan.quorum.timeout:
                raise NotReady(
                    "The listing timed out while skipping deleted keys. Repeat the request: the "
                    "nodes continue where they stopped."
                )

    def _warm_up_others(self, op: FindDeadRange) -> None:
        """Let the other nodes search too, because a retry through another node may scan them."""
        view = self._scan.view
        scanned_nodes = self._scan.nodes
        for node in [member.name for member in view.ring.members]:
            if node not in scanned_nodes and view.is_healthy(node):
                Deferred.fromCoroutine(self._warm_up(node, op))

    async def _warm_up(self, node: str, op: FindDeadRange) -> None:
        clock = self._scan.clock
        deadline = clock.seconds() + self._scan.quorum.timeout
        with suppress(DynamoError, TimeoutError):
            while clock.seconds() < deadline:
                await yield_to_reactor(clock)  # The node may be this one.
                deferred = self._scan.view.replica(node).call(op)
                reply = await deferred.addTimeout(FETCH_TIMEOUT_S, clock)
                if reply.done:
                    break
                op = replace(op, after=reply.last)
