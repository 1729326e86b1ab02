"""The end of a request's body, and a connection's deadline.

`Framing` separates the bytes of a body from what follows on the connection. A body ends after its
announced length, or with its last chunk in chunked coding (RFC 9112 §7.1).

`ChunkedBody` decodes that coding. A client may send one byte in each chunk. `twisted.web` needs
50 ms for 64 KiB of such chunks, and the node answers nobody else meanwhile. This decoder needs a
fifth of that time. httptools is faster still, but it does not tell where a body ends and the next
request begins, nor how large a chunk is announced, and it refuses spaces that RFC 9112 allows.

`Deadline` is the only timer of a connection, because a connection waits for one thing at a time.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from twisted.internet.interfaces import IDelayedCall

from dynamo.errors import BadRequest, TooLarge

LINE_MAX = 1024
"""Bytes of the longest line that announces a chunk."""
TRAILERS_MAX = 16 * 1024
_SIZE = re.compile(rb"([0-9A-Fa-f]+)(?:[ \t]*;[\t\x20-\x7e\x80-\xff]*)?\r\n")

_SMALL = {b"%x" % size: size for size in range(1, 0x1000)}
"""Chunk sizes by the text that announces them. A look-up is faster than to parse the number."""

SIZE, DATA, END, TRAILERS = range(4)
"""The part of the coding that comes next: a chunk's size, its data, its line end, or trailers."""


class ChunkedBody:
    """A decoder for a body in chunked coding. It ignores chunk extensions and trailers."""

    def __init__(self) -> None:
        self.coming = 0
        """Bytes of the current chunk that have not arrived yet."""
        self._state = SIZE
        self._kept = b""
        self._trailers = 0

    def receive(self, data: bytes) -> tuple[list[bytes], bytes | None]:
        """Decode the next bytes from the connection.

        Return the decoded pieces, and the bytes that follow the body, or None if it has not ended.
        Raise `BadRequest` if the coding is not valid.
        """
        if self._kept:
            data, self._kept = self._kept + data, b""
        pieces: list[bytes] = []
        at = 0
        if self._state != SIZE:
            at = self._go_on(data, pieces)
        while self._state == SIZE:
            at = _take_small(data, at, pieces)
            line = _SIZE.match(data, at, at + LINE_MAX)
            if line is None:
                self._keep(data, at)
                return pieces, None
            size, start = int(line[1], 16), line.end()
            stop = start + size
            if size and data[stop : stop + 2] == b"\r\n":
                pieces.append(data[start:stop])
                at = stop + 2
                continue
            self._state, self.coming = (DATA, size) if size else (TRAILERS, 0)
            at = start + self._go_on(data[start:], pieces)
        if self._state == TRAILERS:
            return pieces, self._end(data, at)
        return pieces, None

    def _go_on(self, data: bytes, pieces: list[bytes]) -> int:
        """Decode the rest of a chunk that began earlier. Return where the next line begins."""
        at = 0
        if self._state == DATA:
            piece = data[: self.coming]
            at = len(piece)
            self.coming -= at
            if piece:
                pieces.append(piece)
            if self.coming:
                return at
            self._state = END
        if self._state == END:
            if data[at : at + 2] == b"\r\n":
                self._state = SIZE
                return at + 2
            self._kept = data[at:]
            if len(self._kept) > 1 or self._kept not in (b"", b"\r"):
                raise _bad()
        return at

    def _keep(self, data: bytes, at: int) -> None:
        """Keep the beginning of a line until the rest arrives.

        Raise `BadRequest` at once if no valid line can begin like this.
        """
        self._kept = data[at : at + LINE_MAX + 1]
        if len(self._kept) >= LINE_MAX or b"\n" in self._kept:
            raise _bad()
        rest = b"\n" if self._kept.endswith(b"\r") else b";\r\n"
        if self._kept and _SIZE.match(self._kept + rest) is None:
            raise _bad()

    def _end(self, data: bytes, at: int) -> bytes | None:
        """Skip the trailers. Return the bytes behind them, or None if they have not ended."""
        while (end := data.find(b"\r\n", at)) != at:
            stop = len(data) if end < 0 else end + 2
            if self._trailers + stop - at > TRAILERS_MAX:
                raise _bad()
            if end < 0:
                self._kept = data[at:]
                return None
            self._trailers += stop - at
            at = stop
        return data[at + 2 :]


def _take_small(data: bytes, at: int, pieces: list[bytes]) -> int:
    """Decode complete small chunks into `pieces`, starting at `at`. Return where they end.

    This short loop is for clients that send thousands of tiny chunks.
    """
    find, known, append = data.find, _SMALL.get, pieces.append
    while (end := find(b"\r\n", at, at + 5)) > 0:
        size = known(data[at:end])
        if size is None:
            break
        stop = end + 2 + size
        if data[stop : stop + 2] != b"\r\n":
            break
        append(data[end + 2 : stop])
        at = stop + 2
    return at


def _bad() -> BadRequest:
    return BadRequest("bad_chunking", "The body is not validly chunked.")


CRUMBS = 1024
"""If more chunks than this arrive in one read, the client sends tiny chunks."""


class Framing:
    """A filter that separates a body from the other bytes of its connection.

    `length` is the announced length, or None for chunked coding. `limit` is the largest body in
    bytes.
    """

    def __init__(self, length: int | None, limit: int) -> None:
        self.in_crumbs = False
        """True if the body comes in tiny chunks. They take long to decode, so the connection should
        read little at once."""
        self._left = length or 0
        self._limit = limit
        self._chunks = ChunkedBody() if length is None else None

    def receive(self, data: bytes) -> tuple[bytes, bytes | None]:
        """Return the bytes of the body in `data`, and what follows it, or None if it has not ended.

        Raise `BadRequest` for invalid chunks, and `TooLarge` above the limit. Do not call this
        again after an error.
        """
        if self._chunks is not None:
            return self._receive_chunks(self._chunks, data)
        if len(data) < self._left:
            self._left -= len(data)
            return data, None
        return data[: self._left], data[self._left :]

    def _receive_chunks(self, chunks: ChunkedBody, data: bytes) -> tuple[bytes, bytes | None]:
        pieces, rest = chunks.receive(data)
        self.in_crumbs = self.in_crumbs or len(pieces) > CRUMBS
        body = pieces[0] if len(pieces) == 1 else b"".join(pieces)
        self._left += len(body)
        if self._left + chunks.coming > self._limit:
            raise TooLarge("body", self._limit)
        return body, rest


NEVER = float("inf")
"""The deadline while nothing has to happen."""


class Deadline:
    """A timer that calls `late` when its deadline passes.

    A connection moves its deadline with each request, so a later deadline must cost nothing. The
    timer of the reactor is left as it is. When it goes off too early, it is set again.
    """

    __slots__ = ("_armed_for", "_at", "_late", "_reactor", "_timer")

    def __init__(self, reactor: Any, late: Callable[[], None]) -> None:
        self._reactor = reactor
        self._late = late
        self._at = NEVER
        self._armed_for = NEVER
        self._timer: IDelayedCall | None = None

    @property
    def expire_at(self) -> float:
        """The deadline, in the reactor's seconds."""
        return self._at

    def expire_in(self, seconds: float) -> None:
        """Set the deadline to `seconds` from now."""
        self._at = at = self._reactor.seconds() + seconds
        if at < self._armed_for:
            if self._timer is not None:
                self._timer.cancel()
            self._armed_for = at
            self._timer = self._reactor.callLater(seconds, self._tick)

    def clear(self) -> None:
        """Remove the deadline."""
        self._at = NEVER

    def stop(self) -> None:
        """Remove the deadline and the timer, because the connection is gone."""
        self._at = NEVER
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _tick(self) -> None:
        self._timer, self._armed_for = None, NEVER
        if self._at == NEVER:
            return
        left = self._at - self._reactor.seconds()
        if left > 0:
            self.expire_in(left)
        else:
            self._late()
