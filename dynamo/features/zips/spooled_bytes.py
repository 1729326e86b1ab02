"""Bytes that belong at the end of a zip file, and grow with the number of its files."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import attrs

from dynamo.errors import Overloaded, TooLarge
from dynamo.http.spool import SLOT_BYTES, Slot, Spool

BLOCKS_MAX = 512
"""Blocks of `SLOT_BYTES` in all. The directory of four million files fits into them."""

IN_MEMORY_MAX = 8
"""Blocks that stay in memory if the spool has no room."""


@attrs.define(eq=False)
class SpooledBytes:
    """Bytes that wait in the node's spool, except for the last ones. Call `free` in the end."""

    spool: Spool | None
    size: int = 0
    _blocks: list[Slot | bytes] = attrs.field(factory=list)
    _rest: bytearray = attrs.field(factory=bytearray)

    async def add(self, data: bytes) -> None:
        """Add a few bytes. Raise `TooLarge` or `Overloaded` if there is no room for them."""
        if len(self._rest) + len(data) > SLOT_BYTES:
            if len(self._blocks) >= BLOCKS_MAX:
                raise TooLarge("list of the files in this zip file", BLOCKS_MAX * SLOT_BYTES)
            block, self._rest = bytes(self._rest), bytearray()
            slot = None if self.spool is None else await self.spool.put([block])
            self._blocks.append(slot or block)
            if sum(isinstance(each, bytes) for each in self._blocks) > IN_MEMORY_MAX:
                raise Overloaded("space for temporary files")
        self._rest += data
        self.size += len(data)

    async def pass_to(self, write: Callable[[bytes], Awaitable[None]]) -> None:
        """Write all bytes in their order."""
        for block in self._blocks:
            if isinstance(block, bytes):
                await write(block)
            elif self.spool is not None:
                await write(await self.spool.read(block))
        await write(bytes(self._rest))

    def free(self) -> None:
        """Give the room in the spool back."""
        while self._blocks:
            if isinstance(block := self._blocks.pop(), Slot) and self.spool is not None:
                self.spool.free(block)
