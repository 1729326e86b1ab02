"""Persists the list of unrepaired corruption across restarts.

Missing chunks are not listed, because the inventory finds them again after a restart.
"""

from collections.abc import Iterable, Mapping
from heapq import nsmallest
from typing import Literal

import msgspec

from dynamo.kernel.model.record import RecordId
from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.facts import read_optional_fact, write_fact
from dynamo.kernel.storage.row_codec import Codec

DAMAGE_KEY = b"damage"
"""The `meta` key for the list of unrepaired corruption."""

STORED_MAX = 256
"""Maximum number of records, and of chunks, to persist. The scrub rediscovers the rest."""

ChunkFault = Literal["corrupt", "error"]
""""error" is an I/O failure such as a denied permission; the chunk itself may be intact."""


class KnownDamage(msgspec.Struct, frozen=True, array_like=True):
    """Corrupt records, and chunk files that cannot be read."""

    records: tuple[RecordId, ...] = ()
    chunks: tuple[tuple[bytes, ChunkFault], ...] = ()

    @classmethod
    def sample(cls, records: Iterable[RecordId], chunks: Mapping[bytes, ChunkFault]) -> KnownDamage:
        """Select up to `STORED_MAX` records and chunks to persist."""
        return cls(
            tuple(nsmallest(STORED_MAX, records)), tuple(nsmallest(STORED_MAX, chunks.items()))
        )

    @classmethod
    def read(cls, view: View) -> KnownDamage:
        data = read_optional_fact(view, DAMAGE_KEY)
        return _CODEC.decode(data) if data else cls()

    def write(self, txn: Transaction) -> None:
        if self.records or self.chunks:
            write_fact(txn, DAMAGE_KEY, _CODEC.encode(self))
        else:
            txn.delete("meta", DAMAGE_KEY)


_CODEC = Codec(KnownDamage)
