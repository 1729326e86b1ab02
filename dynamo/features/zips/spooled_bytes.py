"""A disk-backed buffer for a zip archive's central directory and NOTES.txt."""

from collections.abc import Awaitable, Callable

import attrs

from dynamo.errors import Overloaded, TooLarge
from dynamo.http.spool import SLOT_BYTES, Spool, SpoolSlot

BLOCKS_MAX = 512
"""Maximum blocks of `SLOT_BYTES`, enough for a central directory of four million files."""

IN_MEMORY_MAX = 8
"""Maximum blocks held in memory when the spool is full."""


@attrs.define(eq=False, repr=False)
class SpooledBytes:
    """An append-only buffer that spills to the node's spool. Call `free` when done."""

    spool: Spool | None
    size: int = 0
    _blocks: list[SpoolSlot | bytes] = attrs.field(factory=list)
    _tail: bytearray = attrs.field(factory=bytearray)

    async def add(self, data: bytes) -> None:
        """Append a small amount of data. Raise `TooLarge` or `Overloaded` at the limits."""
        if len(self._tail) + len(data) > SLOT_BYTES:
            if len(self._blocks) >= BLOCKS_MAX:
                raise TooLarge("list of the files in this zip file", BLOCKS_MAX * SLOT_BYTES)
            block = bytes(self._tail)
            self._tail = bytearray()
            slot = None if self.spool is None else await self.spool.put([block])
            self._blocks.append(slot or block)
            if sum(isinstance(block, bytes) for block in self._blocks) > IN_MEMORY_MAX:
                raise Overloaded("space for temporary files")
        self._tail += data
        self.size += len(data)

    async def write_to(self, write: Callable[[bytes], Awaitable[None]]) -> None:
        """Pass the buffered data to `write`, in order."""
        for block in self._blocks:
            if isinstance(block, bytes):
                await write(block)
            elif self.spool is not None:
                await write(await self.spool.read(block))
        await write(bytes(self._tail))

    def free(self) -> None:
        while self._blocks:
            if isinstance(block := self._blocks.pop(), SpoolSlot) and self.spool is not None:
                self.spool.free(block)
