"""Lets a member that has lost its database reuse the fragments that its disk still has.

The other members know the digests of a data fragment, but only its own row has those of a parity
fragment. A member whose database is on another disk therefore keeps a note of them beside its
chunks. Parity depends only on the content, k and the index, so a note is never outdated.
"""

from functools import partial

import attrs
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from dynamo.errors import DynamoError
from dynamo.kernel.background.task import Task
from dynamo.kernel.model.formats.fragments import Fragment
from dynamo.kernel.storage.disk.chunk_notes import ChunkNotes
from dynamo.kernel.storage.disk.engine import View
from dynamo.kernel.storage.records import fragment_rows
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.records.row_keys import BASE_BYTES
from dynamo.kernel.storage.row_codec import FRAGMENT

GROUPS = 256
"""The notes are grouped by the first byte of the hash in their row's key."""

BETWEEN_PASSES_S = 24 * 3600.0


@attrs.define(eq=False, repr=False)
class KeptChunks(Task):
    """As a task, it writes the notes that are missing, and removes those without chunks."""

    name = "parity_notes"
    idle_s = BETWEEN_PASSES_S
    needs_membership = False

    _records: RecordStore
    _notes: ChunkNotes
    _next_group: int = 0

    async def read_chunk(self, digest: bytes) -> bytes:
        """Return a verified chunk, or b"" if this disk does not have it intact."""
        chunks = self._records.chunks
        try:
            return await chunks.read(digest) if await chunks.reclaim(digest) else b""
        except DynamoError:
            return b""

    async def read_note(self, row: bytes) -> Fragment | None:
        """Return the parity digests, sizes and tail split that a row has had."""
        return FRAGMENT.decode_intact(row, await self._notes.read(row[BASE_BYTES], row) or None)

    def write_note(self, row: bytes, fragment: Fragment) -> Deferred[None]:
        note = replace(fragment, key=b"", chunks=(), dots=())
        return self._notes.write(row[BASE_BYTES], row, FRAGMENT.encode(row, note))

    async def step(self) -> bool:
        group = self._next_group
        noted_rows = await self._notes.list_names(group)
        rows = await self._records.read_in_thread(partial(_list_parity_rows, group))
        for row in sorted(rows - noted_rows):
            await self.throttle()
            read = partial(fragment_rows.read_intact_row, row=row)
            if fragment := await self._records.read_in_thread(read):
                await self.write_note(row, fragment)
        # A missing row proves nothing, because it may be the lost one.
        for row in sorted(noted_rows - rows):
            await self.throttle()
            note = FRAGMENT.decode_intact(row, await self._notes.read(group, row))
            if note is None or not await self._records.chunks.has_any(note.parity):
                await self._notes.remove(group, row)
        self._next_group = (group + 1) % GROUPS
        return self._next_group > 0


def _list_parity_rows(group: int, view: View) -> set[bytes]:
    rows = set()
    for bucket_id in fragment_rows.list_bucket_ids(view):
        for row in fragment_rows.scan_row_keys(view, bucket_id + bytes([group])):
            _, k, index = fragment_rows.parse_row_key(row)
            if index >= k:
                rows.add(row)
    return rows
