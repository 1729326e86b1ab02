"""Persists a data directory's purge generations, and whether it is outdated or replaced."""

import math
from typing import Any

import msgspec
from twisted.internet.defer import Deferred, succeed

from dynamo.kernel.model.merging.store_precedence import SeedHistory
from dynamo.kernel.storage.disk.engine import View
from dynamo.kernel.storage.disk.transaction import frees_space
from dynamo.kernel.storage.facts import read_optional_fact, write_fact
from dynamo.kernel.storage.row_codec import STANDING
from dynamo.kernel.storage.state.layout_store import LayoutStore
from dynamo.kernel.wire.standing import Standing

STANDING_ROW = b"standing"

MERGED_ROW = b"merged"
"""The `meta` key for `PurgeStandingStore.merged_at_ms`."""

SEEDS_ROW = b"seed history"
"""The `meta` key for `PurgeStandingStore.seeds`."""

SERVED_ROW = b"served"
"""The `meta` key for `PurgeStandingStore.served_at_ms`."""

SUCCESSOR_ROW = b"successor"
"""The `meta` key for the address of the directory that has replaced this one."""


def read_standing(view: View) -> Standing:
    """Return the standing that is on disk."""
    data = read_optional_fact(view, STANDING_ROW)
    return STANDING.decode(data) if data else Standing()


class PurgeStandingStore:
    """This node's `Standing`. A change takes effect at once; its Deferred fires when it is durable.

    A corrupt row counts as generation 0, so the node verifies its records.
    """

    def __init__(self, layout_store: LayoutStore) -> None:
        self._layout_store = layout_store
        view = layout_store.engine.view()
        self._standing = read_standing(view)
        self.merged_at_ms = int.from_bytes(read_optional_fact(view, MERGED_ROW))
        """See `DirectoryHistory`, also for `seeds` and `served_at_ms`."""
        seeds = read_optional_fact(view, SEEDS_ROW)
        self.seeds = msgspec.msgpack.decode(seeds, type=SeedHistory) if seeds else SeedHistory()
        self.served_at_ms: float = int.from_bytes(read_optional_fact(view, SERVED_ROW))
        self.successor = read_optional_fact(view, SUCCESSOR_ROW).decode()
        """The address of the node that has replaced this directory, or ""."""

    @property
    def current(self) -> Standing:
        standing = self._standing
        lineage = self._layout_store.layout.lineage
        if standing.lineage != lineage:
            # The purges of another cluster say nothing about the members of this one.
            standing = msgspec.structs.replace(standing, lineage=lineage, purged=0)
            self._standing = standing
        return standing

    def prepare(self, generation: int) -> Deferred[None]:
        """Store a generation, before any member purges under it."""
        if not generation:
            return succeed(None)
        return self._save(prepared=max(self.current.prepared, generation))

    def record_purge(self, generation: int) -> Deferred[None]:
        """Record that all members have stored a generation."""
        if not generation:
            return succeed(None)
        return self._save(purged=max(self.current.purged, generation))

    async def record_recovery(self) -> None:
        """Record that the directory may have lacked data until now."""
        await self._save(intact_since=self.current.prepared + 1)

    def record_merge(self, now_ms: int) -> Deferred[None]:
        self.merged_at_ms = now_ms
        return self._write(MERGED_ROW, now_ms.to_bytes(8))

    def record_seeds(self, seeds: SeedHistory) -> Deferred[None]:
        self.seeds = seeds
        return self._write(SEEDS_ROW, msgspec.msgpack.encode(seeds))

    def end_merge(self) -> Deferred[None]:
        """Record that the owners have all files that this directory has brought."""
        self.merged_at_ms = 0
        job = frees_space(lambda txn: txn.delete("meta", MERGED_ROW))
        return self._layout_store.committer.submit(job)

    def record_service(self, now_ms: int) -> Deferred[None]:
        """Record that this process serves clients. Only later processes need the clock for that."""
        self.served_at_ms = math.inf
        return self._write(SERVED_ROW, now_ms.to_bytes(8))

    def mark_outdated(self, *, has_lost_tombstones: bool = False) -> Deferred[None]:
        has_lost_tombstones |= self.current.has_lost_tombstones
        return self._save(is_outdated=True, has_lost_tombstones=has_lost_tombstones)

    def mark_current(self, generation: int) -> Deferred[None]:
        """Record that the directory has no file left that a purge up to `generation` deleted."""
        prepared = max(self.current.prepared, self.current.purged, generation, 1)
        return self._save(prepared=prepared, is_outdated=False, has_lost_tombstones=False)

    def save_successor(self, address: str) -> Deferred[None]:
        """Record that the node at `address` has replaced this directory. "" revokes that."""
        self.successor = address
        return self._write(SUCCESSOR_ROW, address.encode())

    def _save(self, **changes: Any) -> Deferred[None]:
        self._standing = msgspec.structs.replace(self.current, **changes)
        return self._write(STANDING_ROW, STANDING.encode(self._standing))

    def _write(self, row: bytes, value: bytes) -> Deferred[None]:
        return self._layout_store.committer.submit(
            frees_space(lambda txn: write_fact(txn, row, value))
        )
