"""A shared limit on the memory held by request and response bodies.

The number of requests is unbounded, so a per-request limit would not protect the node.

- A stream, such as a large upload, reserves memory (`take`) before reading each chunk, and waits if
  none is available. The chunks it already holds are in flight to other nodes or reclaimable, so
  streams cannot deadlock.
- Data already received, such as a small body, is charged without waiting (`add`). Part of the
  budget is reserved for it. When that is exhausted too, new requests are rejected.

While streams wait, the budget reclaims chunks buffered for slow clients (`register_evictable`,
`watch`). Only if that does not help are stalled clients disconnected, and never those that
progress. After a timeout, a new stream fails with the retryable `Overloaded`.
"""

from collections import OrderedDict
from collections.abc import Callable

import attrs
from twisted.internet.defer import Deferred, TimeoutError
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from dynamo.errors import DynamoError, Overloaded
from dynamo.runtime.locks import Trampoline
from dynamo.runtime.timeline import MEMORY, is_transferring, track_wait

DEFAULT_LIMIT_BYTES = 192 * 1024 * 1024
"""Default budget size."""
WAIT_TIMEOUT_S = 10.0
"""Seconds that a new stream waits for memory before it fails."""
RUNNING_TIMEOUT_FACTOR = 6
"""A transfer that is under way waits this many times longer."""
WAITING_MAX = 4096
"""New streams are refused while this many wait for memory."""
STREAMS_FRACTION = 0.75
"""Fraction of the budget available to streams. The rest is for data already received."""

GUARANTEED_FRACTION = 0.125
"""Streams may lease this much beyond their fraction if the buffers of connections fill it. Those
buffers are freed only when their streams advance."""

CROWDED_FRACTION = 0.625
"""Stalled clients are disconnected while the buffers of connections exceed this fraction."""

SPARE_FRACTION = 0.5
"""Optional work may borrow memory while usage is below this fraction of the budget."""

FREE_EVERY_S = 0.02
"""Seconds between two attempts to free memory while streams wait."""

RECLAIM_GRACE_S = 0.05
"""Grace period before a buffered chunk is reclaimed, since its client may need it soon."""

EVICT_AFTER_S = 1.0
"""Seconds that a stream waits before stalled clients are disconnected for it."""

STALL_S = 0.5
"""Time without progress after which a client counts as stalled."""

WATCHED_MIN = 4
"""Stalled streams keep memory that nobody needs, unless more than this many wait for clients."""


def clear_tracebacks(error: BaseException | None) -> None:
    """Clear the tracebacks of an expected error and its causes.

    Their frames may reference a chunk, which a reference cycle would retain until the next GC.
    """
    causes: list[BaseException | None] = [error] if isinstance(error, DynamoError) else []
    for cause in causes:
        if cause is not None:
            cause.__traceback__ = None
            causes += {cause.__cause__, cause.__context__}.difference(causes)


@attrs.define(eq=False, repr=False)
class MemoryLease:
    """Bytes reserved from a budget. `free` is idempotent."""

    _budget: MemoryBudget
    _size: int

    def __enter__(self) -> None:
        """Hold the lease for the duration of a `with` block."""

    def __exit__(self, error_type: object, error: BaseException | None, traceback: object) -> None:
        clear_tracebacks(error)
        self.free()

    def free(self) -> None:
        size, self._size = self._size, 0
        if size:
            self._budget.end_lease(size)


class MemoryBudget:
    """A budget of `limit` bytes that many requests share."""

    def __init__(
        self,
        clock: IReactorTime,
        limit: int = DEFAULT_LIMIT_BYTES,
        timeout_s: float = WAIT_TIMEOUT_S,
    ) -> None:
        self.limit = limit
        self.used = 0
        self.refused = 0
        self.download_count = 0
        """The running downloads, which size their buffers by `share_bytes`."""
        self.paused_download_count = 0
        """Those of them that wait for a turn, and meanwhile have no buffer."""
        self._leased_bytes = 0
        """The part of `used` that has leases. The rest is mostly the buffers of connections."""
        self.after_stalls: Callable[[], object] = lambda: None
        """Called shortly after stalled streams have released memory."""
        self._stream_limit = int(limit * STREAMS_FRACTION)
        self._crowded_bytes = int(limit * CROWDED_FRACTION)
        self._clock = clock
        self._timeout_s = timeout_s
        self._waiting: OrderedDict[Deferred[None], tuple[int, float]] = OrderedDict()
        """Waiting streams, oldest first, with the bytes that each requested, and when."""
        self._requested_bytes = 0
        """Total bytes requested by waiting streams, cached because there may be thousands."""
        self._reclaim_timer: IDelayedCall | None = None
        self._reclaimers: list[Callable[[int], None]] = []
        self._reclaimable: dict[Callable[[], None], float] = {}
        self._watched: dict[Callable[[], bool], float] = {}
        """The callbacks of `watch`, and the time at which each is due."""
        self._stall_timer: IDelayedCall | None = None
        self._is_newest_next = False
        self._trampoline = Trampoline()

    @property
    def is_full(self) -> bool:
        """True if the budget is exceeded, so that even small requests must be rejected."""
        return self.used > self.limit

    @property
    def has_room_for_uploads(self) -> bool:
        """False if the buffers of more connections would halt the running transfers."""
        return self.used - self._leased_bytes <= self._stream_limit

    def share_bytes(self, download_count: int) -> int:
        """Return the bytes that each of so many downloads may buffer without displacing another."""
        return int(self.limit * SPARE_FRACTION) // max(1, download_count)

    @property
    def streams_waiting(self) -> int:
        return len(self._waiting)

    def add_reclaimer(self, reclaim: Callable[[int], None]) -> None:
        """Call `reclaim(size)` when stalled clients must be disconnected to free `size` bytes."""
        self._reclaimers.append(reclaim)

    def add(self, size: int) -> None:
        """Charge `size` bytes without waiting, or release them if negative."""
        self.used += size
        if size < 0:
            if self._waiting:
                self._trampoline.call(self._admit_waiters)
        elif self.used > self.limit or self.used - self._leased_bytes > self._crowded_bytes:
            self._free_memory_soon(0.0)

    def hold(self, size: int) -> MemoryLease:
        """Charge `size` bytes without waiting, and return a lease for them."""
        self._leased_bytes += size
        self.add(size)
        return MemoryLease(self, size)

    def end_lease(self, size: int) -> None:
        """Release the bytes of a `MemoryLease`."""
        self._leased_bytes -= size
        self.add(-size)

    def register_evictable(self, drop: Callable[[], None]) -> None:
        """Register `drop` as a callback that reclaims memory under pressure, until
        `unregister_evictable(drop)`."""
        self._reclaimable[drop] = self._clock.seconds()

    def unregister_evictable(self, drop: Callable[[], None]) -> None:
        """Unregister a callback passed to `register_evictable`, if still registered."""
        self._reclaimable.pop(drop, None)

    def watch(self, on_stall: Callable[[], bool], seconds: float = STALL_S) -> None:
        """Call `on_stall` once after `seconds`, if memory is short or many wait for clients.

        The callback returns True if it releases memory.
        """
        self._watched[on_stall] = self._clock.seconds() + seconds
        self._check_stalls_soon()

    def _check_stalls_soon(self) -> None:
        tolerated_count = 0 if self._waiting else WATCHED_MIN
        if self._stall_timer is None and len(self._watched) > tolerated_count:
            self._stall_timer = self._clock.callLater(STALL_S, self._check_stalls)

    def unwatch_stall(self, on_stall: Callable[[], bool]) -> None:
        self._watched.pop(on_stall, None)

    def _check_stalls(self) -> None:
        now = self._clock.seconds()
        is_freed = False
        for on_stall in list(self._watched):
            if self._watched.get(on_stall, now + 1) <= now:
                del self._watched[on_stall]
                is_freed |= on_stall()
        if is_freed:
            self._clock.callLater(STALL_S / 2, self.after_stalls)
        self._stall_timer = None
        self._check_stalls_soon()

    def _can_lease(self, size: int) -> bool:
        if self.used + size <= self._stream_limit:
            return True
        guaranteed_bytes = self.limit * GUARANTEED_FRACTION
        is_guaranteed = not self._leased_bytes or self._leased_bytes + size <= guaranteed_bytes
        return is_guaranteed and self.used + max(size, guaranteed_bytes) <= self.limit

    def try_take(self, size: int) -> MemoryLease | None:
        """Reserve memory without waiting. Return None if unavailable or other streams are
        queued."""
        size = min(size, self._stream_limit)
        if self._waiting or not self._can_lease(size):
            return None
        self.used += size
        self._leased_bytes += size
        return MemoryLease(self, size)

    def try_take_spare(self, size: int) -> MemoryLease | None:
        """Reserve memory for optional work. Return None if usage would exceed `SPARE_FRACTION`."""
        return self.try_take(size) if self.used + size <= self.limit * SPARE_FRACTION else None

    async def take(self, size: int) -> MemoryLease:
        """Reserve memory, waiting if necessary. Raise `Overloaded` on timeout or a full queue."""
        factor = RUNNING_TIMEOUT_FACTOR if is_transferring() else 1
        lease = await self.take_within(size, factor * self._timeout_s)
        if lease is None:
            self.refused += 1
            raise Overloaded("memory for bodies")
        return lease

    async def take_within(self, size: int, timeout_s: float) -> MemoryLease | None:
        """Reserve memory, waiting if necessary. Return None on timeout or a full queue."""
        lease = self.try_take(size)
        if lease is not None:
            return lease
        if len(self._waiting) >= WAITING_MAX and not is_transferring():
            return None
        size = min(size, self._stream_limit)
        waiter: Deferred[None] = Deferred()
        self._waiting[waiter] = (size, self._clock.seconds())
        self._requested_bytes += size
        self._free_memory_soon(0.0)
        self._check_stalls_soon()
        waiter.addTimeout(timeout_s, self._clock)
        try:
            await track_wait(MEMORY, waiter)
        except TimeoutError:
            return None
        finally:
            if self._waiting.pop(waiter, None) is not None:
                self._requested_bytes -= size
                self._trampoline.call(self._admit_waiters)
        return MemoryLease(self, size)

    def _admit_waiters(self) -> None:
        """Grant available memory to waiting streams.

        Alternates between oldest and newest, so a backlog of stalled clients cannot starve new
        ones.
        """
        while self._waiting:
            waiters = reversed(self._waiting) if self._is_newest_next else iter(self._waiting)
            waiter = next(waiters)
            size, _ = self._waiting[waiter]
            if not self._can_lease(size):
                return
            del self._waiting[waiter]
            self._is_newest_next = not self._is_newest_next
            self._requested_bytes -= size
            self.used += size
            self._leased_bytes += size
            waiter.callback(None)

    def _free_memory_soon(self, seconds: float) -> None:
        """Schedule memory reclamation, unless it is already scheduled."""
        if self._reclaim_timer is None:
            self._reclaim_timer = self._clock.callLater(seconds, self._free_memory)

    def _shortfall_bytes(self) -> int:
        """Return the bytes needed to admit all waiting streams or, if none, to get under the
        limit."""
        return (
            self._requested_bytes
            + self.used
            - (self._stream_limit if self._requested_bytes else self.limit)
        )

    def _free_memory(self) -> None:
        """Reclaim memory, and reschedule while there is still a shortfall."""
        now = self._clock.seconds()
        for drop, since in list(self._reclaimable.items()):
            if since > now - RECLAIM_GRACE_S or self._shortfall_bytes() <= 0:
                break
            drop()
        shortfall_bytes = self._shortfall_bytes()
        excess_bytes = self.used - self._leased_bytes - self._crowded_bytes
        _, waiting_since = next(iter(self._waiting.values()), (0, now))
        is_nearly_full = self.used > self.limit * (1 - GUARANTEED_FRACTION)
        if is_nearly_full or now - waiting_since >= EVICT_AFTER_S:
            excess_bytes = max(excess_bytes, shortfall_bytes)
        if excess_bytes > 0:
            for reclaim in self._reclaimers:
                reclaim(excess_bytes)
        self._reclaim_timer = None
        if shortfall_bytes > 0 or excess_bytes > 0:
            self._reclaim_timer = self._clock.callLater(FREE_EVERY_S, self._free_memory)


class ReservedBudget(MemoryBudget):
    """A budget for internal work that clients must not starve. It can borrow from `lender`.

    To avoid deadlock, reserve all memory for a step in one `take`, and free it before the next. A
    step larger than `limit` runs alone.
    """

    def __init__(
        self, clock: IReactorTime, limit: int, timeout_s: float, lender: MemoryBudget
    ) -> None:
        super().__init__(clock, limit, timeout_s)
        self._stream_limit = limit
        self._lender = lender

    def try_take(self, size: int) -> MemoryLease | None:
        if size > self.limit:
            return self._lender.try_take_spare(size) or super().try_take(size)
        return super().try_take(size) or self._lender.try_take_spare(size)
