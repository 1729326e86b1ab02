"""Reconciles chunk files with references after a rebuild, a restore or lost directories.

Missing chunks are fetched from other nodes. Unreferenced chunks may belong to lost records, so they
are moved to `unclaimed/` rather than deleted. The audit waits for disk recovery, which restores
most references.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import islice

import attrs

from dynamo.kernel.repair.corruption_repair import CorruptionRepair
from dynamo.kernel.replica.transfer import other_members
from dynamo.kernel.storage.disk.engine import after_prefix
from dynamo.kernel.storage.records import record_rows, row_keys
from dynamo.kernel.storage.records.chunk_references import references
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.records.unused_chunks import in_groups
from dynamo.kernel.storage.state.node_state import REFILL
from dynamo.log import make_logger

FETCHED_AT_ONCE = 8
ROWS_AT_ONCE = 500
NAMED_MAX = 1000
"""The limit on incomplete files listed in the log."""

log = make_logger()


@attrs.define(eq=False)
class ChunkAudit:
    """The audit of one node's chunks, which runs while `Chunks.is_doubted` is set."""

    records: RecordStore
    repair: CorruptionRepair
    _next: int = 0
    """The next chunk directory to compare."""

    _missing: list[bytes] = attrs.field(factory=list)
    _unnamed: list[tuple[bytes, bytes]] = attrs.field(factory=list)
    """(bucket id, next key) of each bucket still to be searched for incomplete files."""

    _set_aside: int = 0
    _not_fetched: int = 0
    _named: int = 0

    @property
    def is_due(self) -> bool:
        """True if an audit is needed, and disk recovery has finished."""
        if not (self.records.chunks.is_doubted and self.repair.view.joined):
            return False
        return self.records.engine.view().get("meta", REFILL) is None

    async def step(self) -> None:
        if self._missing:
            some = self._missing[-FETCHED_AT_ONCE:]
            self._not_fetched += await self.repair.fetch_now(some)
            del self._missing[-len(some) :]
        elif self._next < 256:
            await self._compare(self._next)
            self._next += 1
            view = self.repair.view
            if self._next == 256 and (self._not_fetched or self._missing):
                is_alone = not other_members(view, view.name)
                self._unnamed = [(each, b"") for each in self.records.buckets.by_id if is_alone]
        elif self._unnamed and self._named < NAMED_MAX:
            await self._name_files()
        else:
            self._end()

    async def _compare(self, first: int) -> None:
        records, start = self.records, bytes([first])
        stop = after_prefix(start)
        named = await records.preloader.call(
            lambda: {digest for digest, _ in records.engine.view().scan("refs", start, stop)}
        )
        found = await records.chunks.names(first)
        unknown = [digest for digest in found if digest not in named]
        for some in in_groups(unknown):
            self._set_aside += await records.remove_chunks(some, partial(self._move, some))
        self._missing = sorted(named.difference(found))

    def _move(self, digests: Sequence[bytes]) -> int:
        """Move unreferenced, unpinned chunks to `unclaimed/`, and return their number."""
        view, uses = self.records.engine.view(), self.records.uses
        unused = [d for d in digests if not (references(view, d) or uses.is_used(d))]
        for digest in unused:
            self.records.chunks.set_aside(digest)
        return len(unused)

    async def _name_files(self) -> None:
        bucket_id, start = self._unnamed[-1]
        read = partial(_incomplete, self.records, bucket_id, start)
        keys, following = await self.records.preloader.call(read)
        self._unnamed[-1:] = [(bucket_id, following)] if following else []
        bucket = self.records.buckets.by_id.get(bucket_id)
        if bucket is None:
            return
        for key in keys:
            self._named += 1
            log.error(
                "The file {name} cannot be read. Chunks of it are missing, and no other node has "
                "a copy.",
                name=repr(f"{bucket.name}/{key.decode(errors='replace')}"),
            )

    def _end(self) -> None:
        if self._set_aside:
            log.warn(
                "No record references {n} chunks, so they were moved to "
                "chunks/unclaimed. They are moved back if a store that needs them is restored.",
                n=self._set_aside,
            )
        self.records.chunks.is_doubted = False
        self._next = self._set_aside = self._not_fetched = self._named = 0
        self._unnamed = []


def _incomplete(records: RecordStore, bucket_id: bytes, start: bytes) -> tuple[list[bytes], bytes]:
    """Scan a page of records. Return the keys with missing chunks, and the next key or b""."""
    walk = row_keys.walk(records.engine.view(), "records", bucket_id, start)
    rows, keys = list(islice(walk, ROWS_AT_ONCE + 1)), []
    for key, data in rows[:ROWS_AT_ONCE]:
        record = record_rows.decode("records", row_keys.row(bucket_id, key), data).record
        if records.missing_chunks(record.chunk_digests()):
            keys.append(key)
    return keys, rows[-1][0] if len(rows) > ROWS_AT_ONCE else b""
