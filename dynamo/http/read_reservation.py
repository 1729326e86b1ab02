"""Reserves room for one large read from a client: in memory if possible, or else in the spool.

A spooled read needs memory only once all its bytes have arrived, so slow clients delay nobody.
"""

from collections.abc import Sequence

import attrs

from dynamo.http.spool import Spool, SpoolSlot
from dynamo.runtime.memory_budget import STALL_S, MemoryBudget, MemoryLease
from dynamo.runtime.timeline import begin_transfer

LEASE_WAIT_S = 1.5 * STALL_S
"""Seconds that a read waits for memory before it uses the spool. Slow reads yield theirs sooner."""


@attrs.define(eq=False, repr=False)
class ReadReservation:
    """Room for `size` bytes. The caller must `close` it."""

    _budget: MemoryBudget
    _spool: Spool | None
    _size: int
    _lease: MemoryLease | None = None
    _slot: SpoolSlot | None = None
    _has_spool_failed: bool = False

    @property
    def can_spill(self) -> bool:
        return self._spool is not None and not self._has_spool_failed

    @property
    def has_memory(self) -> bool:
        return self._lease is not None

    @property
    def spilled_bytes(self) -> int:
        return 0 if self._slot is None else self._slot.size

    async def acquire(self) -> None:
        """Wait for room. Raises `Overloaded`."""
        if self.can_spill:
            self._lease = await self._budget.take_within(self._size, LEASE_WAIT_S)
        else:
            await self._require_memory()
        begin_transfer()

    async def spill(self, pieces: Sequence[bytes]) -> bool:
        """Append to the spool, and free the memory. On failure, get memory and return False."""
        assert self._spool is not None
        if self._slot is None:
            self._slot = await self._spool.put(pieces)
            self._has_spool_failed = self._slot is None
        else:
            try:
                await self._spool.append(self._slot, pieces)
            except OSError:
                self._has_spool_failed = True
        if self._has_spool_failed:
            await self._require_memory()
        else:
            self._free_memory()
        return not self._has_spool_failed

    async def read_spilled(self) -> bytes:
        """Wait for the memory of the whole read, and return the spilled bytes."""
        await self._require_memory()
        if self._spool is None or self._slot is None:
            return b""
        return await self._spool.read(self._slot)

    def close(self) -> None:
        if self._spool is not None and self._slot is not None:
            self._spool.free(self._slot)
        self._free_memory()

    async def _require_memory(self) -> None:
        if self._lease is None:
            self._lease = await self._budget.take(self._size)

    def _free_memory(self) -> None:
        lease, self._lease = self._lease, None
        if lease is not None:
            lease.free()
