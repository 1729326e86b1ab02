"""Collects a chunk that is larger than one read from the client.

An upload that waits for its client, or for memory, may hold only one read. The earlier reads of its
chunk therefore move to the spool if memory is short, or if many clients stall.
"""

from contextlib import closing

import attrs
from twisted.internet.defer import Deferred

from dynamo.http.spool import Spool, SpoolSlot
from dynamo.runtime.byte_source import LARGE_READ, ByteSource
from dynamo.runtime.memory_budget import SPARE_FRACTION, MemoryBudget


@attrs.define(eq=False, repr=False)
class ChunkBuffer:
    """The pieces of one chunk: the first ones in the spool, and the others in memory."""

    _budget: MemoryBudget
    _spool: Spool | None
    _slots: list[SpoolSlot] = attrs.field(factory=list)
    _pieces: list[bytes] = attrs.field(factory=list)
    _spilling: Deferred[None] | None = None

    async def fill(self, body: ByteSource, size: int, head: bytes) -> bytes:
        """Return `head` and the next bytes of the body, `size` in all, or fewer at its end."""
        self._add(head + await body.read(LARGE_READ - len(head)))
        received_bytes = len(self._pieces[0])
        is_ended = received_bytes < LARGE_READ
        while received_bytes < size and not is_ended:
            await self._make_evictable()
            read_bytes = min(LARGE_READ, size - received_bytes)
            piece_bytes = self._add(await body.read(read_bytes))
            self._stop_evicting()
            received_bytes += piece_bytes
            is_ended = piece_bytes < read_bytes
        await self._wait_for_spool()
        if self._spool is None or not self._slots:
            return b"".join(self._pieces)
        await self._spill(self._spool)  # Uploads that wait with memory could block each other.
        with await self._budget.take(sum(slot.size for slot in self._slots)):
            spilled_pieces = [await self._spool.read(slot) for slot in self._slots]
            return b"".join(spilled_pieces + self._pieces)

    def close(self) -> None:
        """Free the memory and the slots."""
        self._stop_evicting()
        if self._spilling is not None:
            self._spilling.addErrback(lambda _: None)
            self._spilling.cancel()
        while self._spool is not None and self._slots:
            self._spool.free(self._slots.pop())
        while self._pieces:
            self._budget.add(-len(self._pieces.pop()))

    def _add(self, piece: bytes) -> int:
        self._pieces.append(piece)
        self._budget.add(len(piece))
        return len(piece)

    async def _make_evictable(self) -> None:
        """Keep the pieces only in spare memory. If it ran out, new requests would be refused."""
        budget = self._budget
        if budget.streams_waiting or budget.used > SPARE_FRACTION * budget.limit:
            self._evict()
            await self._wait_for_spool()
        else:
            budget.register_evictable(self._evict)
            budget.watch(self._on_stall)

    async def _wait_for_spool(self) -> None:
        if self._spilling is not None:
            await self._spilling

    def _stop_evicting(self) -> None:
        self._budget.unregister_evictable(self._evict)
        self._budget.unwatch_stall(self._on_stall)

    def _on_stall(self) -> bool:
        self._evict()
        return self._spool is not None

    def _evict(self) -> None:
        """Start to move the pieces to the spool."""
        self._stop_evicting()
        if self._spool is not None and (self._spilling is None or self._spilling.called):
            self._spilling = Deferred.fromCoroutine(self._spill(self._spool))

    async def _spill(self, spool: Spool) -> None:
        """Move the pieces to the spool. If it is full, the remaining ones stay in memory."""
        while self._pieces and (slot := await spool.put(self._pieces[:1])) is not None:
            self._slots.append(slot)
            self._budget.add(-len(self._pieces.pop(0)))


async def read_chunk(
    body: ByteSource, size: int, head: bytes, budget: MemoryBudget, spool: Spool | None
) -> bytes:
    """Return `head` and the next bytes of the body, `size` in all, or fewer at its end."""
    if size <= LARGE_READ:
        return head + await body.read(size - len(head))
    with closing(ChunkBuffer(budget, spool)) as buffer:
        return await buffer.fill(body, size, head)
