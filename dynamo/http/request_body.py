"""The body of a request, as a `ByteSource`.

- `BufferedBody` is a small body that is complete before the handler runs.
- `StreamingBody` is a large body that arrives while the handler reads it. The client is paused if
  it sends much more than the handler has asked for.

Only if many clients pause in the middle of large bodies, their bytes wait on the disk
(`dynamo.http.spool`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable
from typing import Protocol

from twisted.internet.defer import Deferred

from dynamo.errors import BadRequest, TooLarge
from dynamo.http.spool import SLOT_BYTES, Slot, Spool
from dynamo.runtime.byte_source import ByteSource
from dynamo.runtime.memory_budget import MemoryBudget, MemoryLease
from dynamo.runtime.timeline import CLIENT, waiting_for

UNREAD_MAX = 64 * 1024
"""Bytes that may arrive beyond what the handler has asked for."""
SMALL_READ = 2 * UNREAD_MAX
"""A read of more bytes than this must first take room in the port's memory budget."""


class Sender(Protocol):
    """The connection that a body arrives on, as far as the body controls it."""

    def pause_sender(self) -> None:
        """Stop reading from the client."""

    def resume_sender(self) -> None:
        """Read from the client again."""

    def invite_sender(self) -> None:
        """Tell a client that waits for "100 Continue" to send the body."""

    def expect(self, size: int) -> None:
        """Receive about `size` bytes at once, because a reader waits for them. 0 if none does."""


class BufferedBody:
    """A body that has arrived completely."""

    __slots__ = ("_at", "data", "length")
    is_arriving = False

    def __init__(self, data: bytes) -> None:
        self.length: int | None = len(data)
        self.data = data
        self._at = 0

    async def read(self, size: int) -> bytes:
        """Return the next `size` bytes, or fewer at the end of the body."""
        start = self._at
        self._at = stop = start + size
        return self.data if start == 0 and stop >= len(self.data) else self.data[start:stop]


class StreamingBody:
    """A body that is still arriving. Only one `read` may wait at a time."""

    after_wait: Callable[[], Awaitable[None]] | None = None
    """Checks that the request may go on, each time that it has waited for its client."""

    def __init__(
        self, length: int | None, sender: Sender, budget: MemoryBudget, spool: Spool | None
    ) -> None:
        self.length = length
        self._sender, self._budget, self._spool = sender, budget, spool
        self._seen = 0
        """Bytes that were here when this body last looked if its client pauses."""
        self._pieces: deque[bytes] = deque()
        self._held = 0
        self._ended = False
        self._error: BaseException | None = None
        self._paused = False
        self._waiter: Deferred[None] | None = None
        self._wanted = 0

    async def read(self, size: int) -> bytes:
        """Return the next `size` bytes, or fewer at the end of the body.

        Raise `Overloaded` if there is no room in memory, and `BadRequest` if the client stops
        sending.
        """
        if self._held < size and not self._ended and self._error is None:
            if size > SMALL_READ:
                await self._arrive_in_room(size)
            else:
                await self._arrive(size)
            if self.after_wait is not None:
                await self.after_wait()
        if self._error is not None:
            raise self._error
        data = self._take(size)
        if self._held <= UNREAD_MAX // 2:
            self._resume()
        return data

    @property
    def is_arriving(self) -> bool:
        """Return True until the whole body is here."""
        return not self._ended

    @property
    def is_awaited(self) -> bool:
        """Return True while a reader waits for bytes from the client."""
        return self._waiter is not None

    async def make_room(self, size: int) -> MemoryLease:
        """Wait until the memory budget has room for `size` bytes of this body."""
        return await self._budget.take(min(size, self.length or size))

    async def _arrive_in_room(self, size: int) -> None:
        """Take room in the memory budget, and wait for `size` bytes. Then free the room again.

        While the client pauses, the bytes wait in the spool, and need no room.
        """
        spool = self._spool if size <= SLOT_BYTES else None
        room = await self.make_room(size)
        try:
            while not await self._arrive_or_pause(size, may_pause=spool is not None):
                assert spool is not None
                slot = await self._put_aside(spool)
                if slot is None:
                    spool = None
                    continue
                try:
                    room.free()
                    await self._arrive(UNREAD_MAX)
                    if self._error is None:
                        room = await self.make_room(size)
                        self._pieces.appendleft(await spool.read(slot))
                        self._held += slot.size
                finally:
                    spool.free(slot)
        finally:
            room.free()

    async def _arrive_or_pause(self, size: int, *, may_pause: bool) -> bool:
        """Wait like `_arrive`. Return False if the client pauses instead."""
        if may_pause:
            self._watch()
        try:
            await self._arrive(size)
        finally:
            self._budget.unwatch(self._look_for_pause)
        return self._held >= size or self._ended or self._error is not None

    def _watch(self) -> None:
        self._seen = self._held
        self._budget.watch(self._look_for_pause)

    def _look_for_pause(self) -> bool:
        if self._held != self._seen:
            self._watch()
            return False
        self._wake()
        return True

    async def _put_aside(self, spool: Spool) -> Slot | None:
        """Move the bytes that are here into the spool. Return None if they stay."""
        slot = await spool.put(list(self._pieces))
        if slot is not None:
            self._take(slot.size)
        return slot

    async def _arrive(self, size: int) -> None:
        """Wait until `size` bytes or the end of the body have arrived."""
        if self._held >= size or self._ended or self._error is not None:
            return
        assert self._waiter is None, "one reader at a time"
        self._waiter, self._wanted = Deferred(self._forget), size
        waiter = self._waiter
        self._sender.expect(size - self._held)
        self._sender.invite_sender()
        self._resume()
        await waiting_for(CLIENT, waiter)

    def feed(self, data: bytes) -> None:
        """Add bytes from the connection. Pause the client if nobody reads them."""
        if self._ended or self._error is not None:
            return
        self._pieces.append(data)
        self._held += len(data)
        if self._waiter is not None and self._held >= self._wanted:
            self._wake()
        elif self._waiter is not None:
            self._sender.expect(self._wanted - self._held)
        if self._held > max(UNREAD_MAX, self._wanted) and not self._paused:
            self._paused = True
            self._sender.pause_sender()

    def end(self) -> None:
        """Mark the body as complete."""
        self._ended = True
        self._wake()

    def fail(self, error: BaseException) -> None:
        """Make `read` raise `error`, unless the body is complete."""
        if self._ended or self._error is not None:
            return
        self._error = error
        self._pieces.clear()
        self._held = 0
        self._wake()

    def _take(self, size: int) -> bytes:
        """Remove up to `size` bytes from those that have arrived, and return them."""
        pieces = self._pieces
        if pieces and len(pieces[0]) == size:
            self._held -= size
            return pieces.popleft()
        taken: list[bytes | memoryview] = []
        while size and pieces:
            piece = pieces.popleft()
            if len(piece) > size:
                pieces.appendleft(piece[size:])
            taken.append(memoryview(piece)[:size] if len(piece) > size else piece)
            size -= len(taken[-1])
            self._held -= len(taken[-1])
        return b"".join(taken)

    def _wake(self) -> None:
        waiter = self._waiter
        if waiter is not None:
            self._forget(waiter)
            waiter.callback(None)

    def _forget(self, _: Deferred[None]) -> None:
        self._waiter = None
        self._wanted = 0
        self._sender.expect(0)

    def _resume(self) -> None:
        if self._paused:
            self._paused = False
            self._sender.resume_sender()


def incomplete() -> BadRequest:
    """Return the error for a client that stopped sending before the end of the body."""
    return BadRequest("incomplete_body", "The body ended before all announced bytes had arrived.")


async def read_all(body: ByteSource, limit: int, what: str = "body") -> bytes:
    """Read a whole body. Raise `TooLarge` if it has more than `limit` bytes.

    `what` names the body in the text of the error.
    """
    if body.length is not None and body.length > limit:
        raise TooLarge(what, limit)
    data = await body.read(limit + 1)
    if len(data) > limit:
        raise TooLarge(what, limit)
    return data
