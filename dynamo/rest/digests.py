"""The check of a body against the digests that its client has sent.

Each API reads its own headers into `Claim`s. The check fails while the last bytes are read, so the
reader stores nothing.
"""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Protocol

import msgspec
from twisted.internet.defer import Deferred

from dynamo.runtime.byte_source import ByteSource
from dynamo.runtime.worker_threads import Run

LARGE_BYTES = 128 * 1024
"""The digests of a piece with at least this many bytes are worth another thread."""


class Checksum(Protocol):
    """A checksum over bytes that arrive in pieces."""

    def update(self, data: bytes, /) -> None: ...

    def digest(self) -> bytes: ...


class Claim(msgspec.Struct, frozen=True):
    """A digest that a client expects of its body."""

    algorithm: str
    digest: bytes
    refusal: Callable[[Claim, bytes], Exception]
    """Returns the error for a body that has another digest. It gets this claim and that digest."""


class CheckedBody:
    """A body whose digests are computed while it passes, as a `ByteSource`."""

    def __init__(
        self,
        source: ByteSource,
        claims: Sequence[Claim],
        checksums: Mapping[str, Checksum] = {},
        in_thread: Run | None = None,
    ) -> None:
        """`checksums` are computed too, by algorithm. A claim that none of them serves must have an
        algorithm of `hashlib`. `in_thread` runs long computations in another thread."""
        self.length = source.length
        self._source, self._claims, self._in_thread = source, claims, in_thread
        self._running = dict(checksums)
        for claim in claims:
            if claim.algorithm not in self._running:
                self._running[claim.algorithm] = hashlib.new(claim.algorithm, usedforsecurity=False)
        self._pending: Deferred[None] | None = None
        """The result of a computation in another thread."""

    async def read(self, size: int) -> bytes:
        """Return the next `size` bytes, fewer at the end.

        Raise the refusal of the first claim that does not fit the body.
        """
        data = await self._source.read(size)
        if self._pending is not None:
            await self._wait_for_thread()
        if self._in_thread is not None and len(data) >= LARGE_BYTES:
            # The caller works on this piece meanwhile.
            self._pending = self._in_thread(lambda: self._update(data))
        else:
            self._update(data)
        if len(data) < size:
            if self._pending is not None:
                await self._wait_for_thread()
            for claim in self.claims():
                found = self._running[claim.algorithm].digest()
                if found != claim.digest:
                    raise claim.refusal(claim, found)
        return data

    def claims(self) -> Iterable[Claim]:
        """Return the claims to check, once the body was read."""
        return self._claims

    async def _wait_for_thread(self) -> None:
        pending, self._pending = self._pending, None
        assert pending is not None
        await pending

    def _update(self, data: bytes) -> None:
        for checksum in self._running.values():
            checksum.update(data)


def decode_digest(text: bytes | str, size: int, *, is_hex: bool = False) -> bytes | None:
    """Return a digest of `size` bytes from its text in base64, or None if the text is not one."""
    try:
        plain = text.decode("ascii") if isinstance(text, bytes) else text
        digest = bytes.fromhex(plain) if is_hex else base64.b64decode(plain, validate=True)
    except ValueError:
        return None
    return digest if len(digest) == size else None
