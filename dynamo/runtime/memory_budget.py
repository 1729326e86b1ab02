"""A limit on the memory that request and response bodies take, shared by all requests.

The number of requests has no limit, so a limit for each of them would not protect the node. Memory
is accounted for in two ways:

- A stream, such as a large upload, *takes* memory for its next chunk before it reads or fetches the
  chunk. If there is none, the stream waits. The chunks that it still holds are on their way to
  other nodes, or can be taken back. So two streams never wait for each other.
- Bytes that have already arrived, such as small bodies, are *added* without waiting. A part of the
  budget is reserved for them. If that is used up too, new requests are refused.

While streams wait, the budget takes back chunks that were *lent* because their client is slow. It
also asks its owner to disconnect clients that stall. A stream that has waited for `patience_s`
seconds fails with `Overloaded`, which tells the client to try again.

If many streams wait for their clients, those whose clients pause give their memory back before it
runs short (`watch`).
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable

from twisted.internet.defer import Deferred, TimeoutError
from twisted.internet.interfaces import IDelayedCall, IReactorTime

from dynamo.errors import DynamoError, Overloaded
from dynamo.runtime.timeline import MEMORY, waiting_for

BYTES = 192 * 1024 * 1024
"""Size of the budget, unless its owner chooses another."""
PATIENCE_S = 10.0
"""Seconds that a stream waits for memory before it fails."""
WAITING_MAX = 4096
"""Streams that may wait for memory at the same time."""
STREAMS_PART = 0.75
"""The part of the budget that streams may take. The rest is for bytes that cannot wait."""

SPARE_PART = 0.5
"""Other work may use the memory of a budget until this part of it is in use."""

FREE_EVERY_S = 0.02
"""Seconds between two attempts to free memory while streams wait."""

LENT_S = 0.05
"""Seconds for which a lent chunk is not taken back, because its client will soon need it again."""

HARSH_S = 1.0
"""Seconds of waiting after which slow clients are disconnected too, not only stalled ones."""


PAUSE_S = 0.5
"""Seconds without progress after which a client counts as pausing."""

WATCHED_MIN = 4
"""Streams that keep their memory while their clients pause. Only with more it is worth the work."""


def drop_frames(error: BaseException | None) -> None:
    """Remove the tracebacks of an expected error and of its causes.

    Their frames may hold a chunk. It would stay in memory as long as the error, which is often
    part of a cycle, and so waits for the garbage collector.
    """
    causes: list[BaseException | None] = [error] if isinstance(error, DynamoError) else []
    for cause in causes:
        if cause is not None:
            cause.__traceback__ = None
            causes += {cause.__cause__, cause.__context__}.difference(causes)


class MemoryLease:
    """A number of bytes taken from a budget. Calling `free` again has no effect."""

    __slots__ = ("_budget", "_size")

    def __init__(self, budget: MemoryBudget, size: int) -> None:
        self._budget = budget
        self._size = size

    @property
    def is_wanted(self) -> bool:
        """True while streams wait for memory of the same budget."""
        return self._budget.streams_waiting > 0

    def __enter__(self) -> None:
        """Keep the bytes until the end of a `with` block."""

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        drop_frames(error)
        self.free()

    def free(self) -> None:
        """Give the bytes back to the budget."""
        size, self._size = self._size, 0
        if size:
            self._budget.add(-size)


class MemoryBudget:
    """A budget of `limit` bytes that many requests share."""

    def __init__(
        self, clock: IReactorTime, limit: int = BYTES, patience_s: float = PATIENCE_S
    ) -> None:
        self.limit = limit
        self.used = 0
        self.refused = 0
        self.after_pauses: Callable[[], object] = lambda: None
        """Called a moment after streams have given memory back because their clients pause."""
        self._for_streams = int(limit * STREAMS_PART)
        self._clock = clock
        self._patience_s = patience_s
        self._waiting: OrderedDict[Deferred[None], int] = OrderedDict()
        """The streams that wait for memory, the oldest first, and how many bytes each wants."""
        self._wanted = 0
        """The sum of these bytes. Thousands of streams may wait, so it is not computed anew."""
        self._freeing: IDelayedCall | None = None
        self._relievers: list[Callable[[int, bool], None]] = []
        self._lent: dict[Callable[[], None], float] = {}
        self._watched: dict[Callable[[], bool], float] = {}
        """The callbacks of `watch`, and the time at which each is due."""
        self._looking: IDelayedCall | None = None
        self._freeing_since = 0.0
        self._last_first = False

    @property
    def is_full(self) -> bool:
        """Return True if even small bodies have to be refused."""
        return self.used > self.limit

    @property
    def streams_waiting(self) -> int:
        """Return the number of streams that wait for memory."""
        return len(self._waiting)

    def add_reliever(self, relieve: Callable[[int, bool], None]) -> None:
        """Call `relieve(size, harsh)` whenever `size` more bytes are needed.

        It should disconnect clients that stall, and if `harsh` is true also those that are slow.
        """
        self._relievers.append(relieve)

    def add(self, size: int) -> None:
        """Count bytes that have already arrived. A negative `size` gives bytes back."""
        self.used += size
        if size < 0:
            if self._waiting:
                self._admit()
        elif self.used > self.limit:
            self._free_memory_soon(0.0)

    def hold(self, size: int) -> MemoryLease:
        """Count bytes that have already arrived, and return a lease that gives them back."""
        self.add(size)
        return MemoryLease(self, size)

    def lend(self, drop: Callable[[], None]) -> None:
        """Allow the budget to take memory back by calling `drop`, until `recall(drop)`."""
        self._lent[drop] = self._clock.seconds()

    def recall(self, drop: Callable[[], None]) -> None:
        """Stop lending. If `drop` was called already, this has no effect."""
        self._lent.pop(drop, None)

    def watch(self, paused: Callable[[], bool], seconds: float = PAUSE_S) -> None:
        """Call `paused` once if a stream waits so long for its client, and many others wait too.

        It returns True if it gives memory back.
        """
        self._watched[paused] = self._clock.seconds() + seconds
        if self._looking is None and len(self._watched) > WATCHED_MIN:
            self._looking = self._clock.callLater(PAUSE_S, self._look_for_pauses)

    def unwatch(self, paused: Callable[[], bool]) -> None:
        """End a `watch`, because the client has gone on."""
        self._watched.pop(paused, None)

    def _look_for_pauses(self) -> None:
        now, is_freed = self._clock.seconds(), False
        for paused in list(self._watched):
            if self._watched.get(paused, now + 1) <= now:
                del self._watched[paused]
                is_freed |= paused()
        if is_freed:
            self._clock.callLater(PAUSE_S / 2, self.after_pauses)
        self._looking = None
        if len(self._watched) > WATCHED_MIN:
            self._looking = self._clock.callLater(PAUSE_S, self._look_for_pauses)

    def try_take(self, size: int) -> MemoryLease | None:
        """Take memory for a stream. Return None if there is none, or if other streams wait for
        it."""
        size = min(size, self._for_streams)
        if self._waiting or self.used + size > self._for_streams:
            return None
        self.used += size
        return MemoryLease(self, size)

    def try_spare(self, size: int) -> MemoryLease | None:
        """Take memory for work that can do without it. Return None unless plenty is left."""
        return self.try_take(size) if self.used + size <= self.limit * SPARE_PART else None

    async def take(self, size: int) -> MemoryLease:
        """Take memory for a stream, and wait for it if necessary. Raises `Overloaded` in the
        end."""
        room = self.try_take(size)
        if room is not None:
            return room
        if len(self._waiting) >= WAITING_MAX:
            self.refused += 1
            raise Overloaded("memory for bodies")
        size = min(size, self._for_streams)
        admitted: Deferred[None] = Deferred()
        self._waiting[admitted] = size
        self._wanted += size
        self._free_memory_soon(0.0)
        admitted.addTimeout(self._patience_s, self._clock)
        try:
            await waiting_for(MEMORY, admitted)
        except TimeoutError:
            self.refused += 1
            raise Overloaded("memory for bodies") from None
        finally:
            if self._waiting.pop(admitted, None) is not None:
                self._wanted -= size
                self._admit()
        return MemoryLease(self, size)

    def _admit(self) -> None:
        """Let waiting streams go on as far as there is memory.

        The oldest and the newest take turns. So a long queue of clients that never send anything
        does not keep a new client waiting.
        """
        while self._waiting:
            line = reversed(self._waiting) if self._last_first else iter(self._waiting)
            admitted = next(line)
            size = self._waiting[admitted]
            if self.used + size > self._for_streams:
                return
            del self._waiting[admitted]
            self._last_first = not self._last_first
            self._wanted -= size
            self.used += size
            admitted.callback(None)

    def _free_memory_soon(self, seconds: float) -> None:
        """Start to free memory in so many seconds, unless that is under way."""
        if self._freeing is None:
            self._freeing_since = self._clock.seconds()
            self._freeing = self._clock.callLater(seconds, self._free_memory)

    def _missing(self) -> int:
        """Return the bytes that waiting streams lack. If none waits, return those above the
        limit."""
        return self._wanted + self.used - (self._for_streams if self._wanted else self.limit)

    def _free_memory(self) -> None:
        """Free memory, and repeat that as long as some is missing."""
        now = self._clock.seconds()
        for drop, since in list(self._lent.items()):
            if since > now - LENT_S or self._missing() <= 0:
                break
            drop()
        missing = self._missing()
        if missing > 0:
            harsh = now - self._freeing_since >= HARSH_S
            for relieve in self._relievers:
                relieve(missing, harsh)
        self._freeing = None
        if missing > 0:
            self._freeing = self._clock.callLater(FREE_EVERY_S, self._free_memory)


class ReservedBudget(MemoryBudget):
    """Memory for work that no client may hold up. It also uses what `neighbour` can spare.

    Only streams use it. Take all that a step needs at once, and nothing more until it is freed. A
    step that needs more than `limit` bytes runs alone.
    """

    def __init__(
        self, clock: IReactorTime, limit: int, patience_s: float, neighbour: MemoryBudget
    ) -> None:
        super().__init__(clock, limit, patience_s)
        self._for_streams, self._neighbour = limit, neighbour

    def try_take(self, size: int) -> MemoryLease | None:
        if size > self.limit:
            return self._neighbour.try_spare(size) or super().try_take(size)
        return super().try_take(size) or self._neighbour.try_spare(size)
