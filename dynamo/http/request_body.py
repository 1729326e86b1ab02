"""Request bodies, as `ByteSource`s: buffered if small, streamed with backpressure if large.

The buffers of slow uploads spill to disk if memory is short (`dynamo.http.read_reservation`).
"""

from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import closing
from typing import Protocol

from twisted.internet.defer import Deferred

from dynamo.errors import BadRequest, TooLarge
from dynamo.http.read_reservation import ReadReservation
from dynamo.http.spool import SLOT_BYTES, Spool
from dynamo.runtime.byte_source import ByteSource
from dynamo.runtime.memory_budget import MemoryBudget
from dynamo.runtime.timeline import CLIENT, track_wait

UNREAD_MAX = 64 * 1024
"""Read-ahead limit: bytes buffered beyond what the handler has requested."""
SMALL_READ = 2 * UNREAD_MAX
"""Reads larger than this require a lease from the port's memory budget."""


class BodySender(Protocol):
    """Flow control for the connection on which a body arrives."""

    def pause_sender(self) -> None:
        """Stop reading from the client."""

    def resume_sender(self) -> None:
        """Resume reading from the client."""

    def send_continue(self) -> None:
        """Send "100 Continue" if the client expects it."""

    def expect_bytes(self, size: int) -> None:
        """Adapt the socket read size to the number of bytes that the handler is waiting for."""


class BufferedBody:
    """A body that has arrived completely."""

    __slots__ = ("_offset", "data", "length")
    is_arriving = False

    def __init__(self, data: bytes) -> None:
        self.length: int | None = len(data)
        self.data = data
        self._offset = 0

    async def read(self, size: int) -> bytes:
        start = self._offset
        self._offset = stop = start + size
        return self.data if start == 0 and stop >= len(self.data) else self.data[start:stop]


class StreamingBody:
    """A body that is still arriving. Only one `read` may wait at a time."""

    after_wait: Callable[[], Awaitable[None]] | None = None
    """Called after each wait for the client, to check that the request may continue."""

    def __init__(
        self, length: int | None, sender: BodySender, budget: MemoryBudget, spool: Spool | None
    ) -> None:
        self.length = length
        self._sender = sender
        self._budget = budget
        self._spool = spool
        self._checked_bytes = 0
        """Bytes buffered at the last stall check."""
        self._pieces: deque[bytes] = deque()
        self._buffered_bytes = 0
        self._ended = False
        self._error: BaseException | None = None
        self._paused = False
        self._waiter: Deferred[None] | None = None
        self._requested_bytes = 0

    async def read(self, size: int) -> bytes:
        """Return the next `size` bytes, or fewer at the end of the body.

        Raise `Overloaded` if memory is exhausted, and `BadRequest` if the client stops sending.
        """
        if self._lacks_bytes(size):
            if size > SMALL_READ:
                await self._wait_with_reservation(size)
            else:
                await self._wait_for_bytes(size)
            if self.after_wait is not None:
                await self.after_wait()
        if self._error is not None:
            raise self._error
        data = self._pop_bytes(size)
        if self._buffered_bytes <= UNREAD_MAX // 2:
            self._resume_sender()
        return data

    @property
    def is_arriving(self) -> bool:
        return not self._ended

    @property
    def is_awaited(self) -> bool:
        """Return True while a reader waits for bytes from the client."""
        return self._waiter is not None

    async def gather(self, size: int, read_piece: Callable[[int], Awaitable[bytes]]) -> bytes:
        """Make a large read of decoded content, within the memory budget.

        `read_piece(bytes_max)` decodes small reads of this body, and returns b"" at the end.
        """
        pieces: list[bytes] = []
        with closing(self._make_reservation(size)) as room:
            await room.acquire()
            while size and (piece := await read_piece(size)):
                pieces.append(piece)
                size -= len(piece)
                must_yield = self._budget.streams_waiting or not room.has_memory
                if must_yield and room.can_spill and await room.spill(pieces):
                    pieces = []
            return b"".join([await room.read_spilled(), *pieces])

    def _make_reservation(self, size: int) -> ReadReservation:
        spool = self._spool if size <= SLOT_BYTES else None
        return ReadReservation(self._budget, spool, min(size, self.length or size))

    def _lacks_bytes(self, size: int) -> bool:
        """Return True if a read of `size` bytes would have to wait for the client."""
        return self._buffered_bytes < size and not self._ended and self._error is None

    async def _wait_with_reservation(self, size: int) -> None:
        """Wait for `size` bytes: in memory at first, and in the spool if the client is slow."""
        with closing(self._make_reservation(size)) as room:
            await room.acquire()
            if room.has_memory and room.can_spill:
                await self._wait_unless_stalled(size)
            while room.can_spill and self._lacks_bytes(size - room.spilled_bytes):
                buffered_bytes = self._buffered_bytes
                if await room.spill(list(self._pieces)):
                    self._pop_bytes(buffered_bytes)
                    await self._wait_for_bytes(min(UNREAD_MAX, size - room.spilled_bytes))
            await self._wait_for_bytes(size - room.spilled_bytes)
            if self._error is None and (spilled := await room.read_spilled()):
                self._pieces.appendleft(spilled)
                self._buffered_bytes += len(spilled)

    async def _wait_unless_stalled(self, size: int) -> None:
        """Wait for `size` bytes, until the client stalls, or is slow while memory is short."""
        self._watch_for_stall()
        try:
            await self._wait_for_bytes(size)
        finally:
            self._budget.unwatch_stall(self._check_stall)

    def _watch_for_stall(self) -> None:
        self._checked_bytes = self._buffered_bytes
        self._budget.watch(self._check_stall)

    def _check_stall(self) -> bool:
        if self._buffered_bytes != self._checked_bytes and not self._budget.streams_waiting:
            self._watch_for_stall()
            return False
        self._wake_reader()
        return True

    async def _wait_for_bytes(self, size: int) -> None:
        """Wait until `size` bytes or the end of the body have arrived."""
        if not self._lacks_bytes(size):
            return
        assert self._waiter is None, "one reader at a time"
        self._waiter = Deferred(self._clear_waiter)
        self._requested_bytes = size
        waiter = self._waiter
        self._sender.expect_bytes(size - self._buffered_bytes)
        self._sender.send_continue()
        self._resume_sender()
        await track_wait(CLIENT, waiter)

    def feed(self, data: bytes) -> None:
        """Buffer received bytes, and pause the connection at the read-ahead limit."""
        if self._ended or self._error is not None:
            return
        self._pieces.append(data)
        self._buffered_bytes += len(data)
        if self._waiter is not None and self._buffered_bytes >= self._requested_bytes:
            self._wake_reader()
        elif self._waiter is not None:
            self._sender.expect_bytes(self._requested_bytes - self._buffered_bytes)
        if self._buffered_bytes > max(UNREAD_MAX, self._requested_bytes) and not self._paused:
            self._paused = True
            self._sender.pause_sender()

    def end(self) -> None:
        self._ended = True
        self._wake_reader()

    def fail(self, error: BaseException) -> None:
        """Make `read` raise `error`, unless the body is complete."""
        if self._ended or self._error is not None:
            return
        self._error = error
        self._pieces.clear()
        self._buffered_bytes = 0
        self._wake_reader()

    def _pop_bytes(self, size: int) -> bytes:
        """Remove and return up to `size` buffered bytes."""
        pieces = self._pieces
        if pieces and len(pieces[0]) == size:
            self._buffered_bytes -= size
            return pieces.popleft()
        parts: list[bytes | memoryview] = []
        while size and pieces:
            piece = pieces.popleft()
            if len(piece) > size:
                pieces.appendleft(piece[size:])
            parts.append(memoryview(piece)[:size] if len(piece) > size else piece)
            size -= len(parts[-1])
            self._buffered_bytes -= len(parts[-1])
        return b"".join(parts)

    def _wake_reader(self) -> None:
        waiter = self._waiter
        if waiter is not None:
            self._clear_waiter(waiter)
            waiter.callback(None)

    def _clear_waiter(self, _: Deferred[None]) -> None:
        self._waiter = None
        self._requested_bytes = 0
        self._sender.expect_bytes(0)

    def _resume_sender(self) -> None:
        if self._paused:
            self._paused = False
            self._sender.resume_sender()


class LimitedBody:
    """Raises `error` for a body above `max_bytes`: at once if its length is known."""

    def __init__(self, source: ByteSource, max_bytes: int, error: Exception) -> None:
        if source.length is not None and source.length > max_bytes:
            raise error
        self.length = source.length
        self._source = source
        self._remaining_bytes = max_bytes
        self._error = error

    async def read(self, size: int) -> bytes:
        data = await self._source.read(size)
        self._remaining_bytes -= len(data)
        if self._remaining_bytes < 0:
            raise self._error
        return data


def incomplete_body_error() -> BadRequest:
    """Return the error for a client that stopped sending before the end of the body."""
    return BadRequest("incomplete_body", "The body ended before all announced bytes had arrived.")


async def read_all(body: ByteSource, limit: int, label: str = "body") -> bytes:
    """Read a whole body. Raise `TooLarge`, with `label`, above `limit` bytes."""
    if body.length is not None and body.length > limit:
        raise TooLarge(label, limit)
    data = await body.read(limit + 1)
    if len(data) > limit:
        raise TooLarge(label, limit)
    return data
