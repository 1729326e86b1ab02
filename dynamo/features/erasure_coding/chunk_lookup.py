"""Answers peers' queries for the chunks and fragments that this member stores of a key."""

from collections.abc import Iterator
from functools import partial
from typing import Protocol

import attrs
from twisted.internet.defer import Deferred

from dynamo.features.erasure_coding.messages import (
    Content,
    FindChunks,
    FoundReply,
    FragmentsReply,
    ListFragments,
    Stripe,
)
from dynamo.features.erasure_coding.rules.scheme import K_MAX, large_versions
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.formats.fragments import Cut, Fragment, content_id
from dynamo.kernel.storage.disk.engine import View
from dynamo.kernel.storage.records import fragment_rows, record_rows
from dynamo.kernel.storage.records.record_store import RecordStore

WINDOW = 256
"""How many chunks after the requested one a `FoundReply` covers."""

WINDOW_MAX = 4096
"""The most that a request can ask for. Each decodes the file's whole list, so a pass over a huge
file must make few of them."""


class RowRepairer(Protocol):
    """Repairs corrupt fragment rows. `FragmentRebalance` implements it."""

    def schedule_repair(self, bucket_id: bytes, row: bytes) -> None: ...


@attrs.define(eq=False, repr=False)
class ChunkLookup:
    """Handles `FindChunks` and `ListFragments`, reading on a worker thread."""

    view: ClusterView
    records: RecordStore
    rebalance: RowRepairer

    async def find_chunks(self, op: FindChunks) -> FoundReply:
        corrupt_rows: list[bytes] = []
        layout = self.view.layout.version
        reply = await self.records.read_in_thread(
            partial(self._find_chunks, op, layout, corrupt_rows)
        )
        for row in corrupt_rows:
            self.rebalance.schedule_repair(op.bucket_id, row)
        return reply

    def list_fragments(self, op: ListFragments) -> Deferred[FragmentsReply]:
        return self.records.read_in_thread(partial(self._list_fragments, op))

    def _find_chunks(
        self, op: FindChunks, layout: int, corrupt_rows: list[bytes], view: View
    ) -> FoundReply:
        fragments: dict[tuple[int, int], None] = {}
        chunks: dict[bytes, None] = {}
        stripes: list[Stripe] = []
        cuts: list[Cut] = []
        window = min(op.window, WINDOW_MAX)
        for fragment in _local_fragments(view, op.bucket_id, op.key, corrupt_rows):
            if op.digest not in fragment.chunks:
                continue
            chunk_index = fragment.chunks.index(op.digest)
            k = fragment.k
            first_stripe = max(chunk_index - K_MAX, 0) // k
            stop_stripe = (chunk_index + max(window, WINDOW)) // k + 1
            own_chunks = fragment.own_chunks[first_stripe:stop_stripe]
            fragments[k, fragment.index] = None
            cuts += [fragment.cut] if fragment.cut else []
            if fragment.index < k:
                chunks |= dict.fromkeys(own_chunks)
            else:
                stripes += _list_stripes(fragment, first_stripe, len(own_chunks))
        return FoundReply(
            layout, tuple(fragments), tuple(chunks), tuple(stripes), tuple(cuts), window
        )

    def _list_fragments(self, op: ListFragments, view: View) -> FragmentsReply:
        record = record_rows.read_stored(view, record_rows.RECORDS, op.bucket_id, op.key).record
        versions = [(v.id, content_id(v.chunks), v.coded) for v in large_versions(op.key, record)]
        rows = find_fragment_rows(view, (op.bucket_id, op.key, b""))
        intact_rows = [row for row in rows if fragment_rows.read_intact_row(view, row) is not None]
        return FragmentsReply(tuple(versions), tuple(map(fragment_rows.parse_row_key, intact_rows)))


def find_fragment_rows(view: View, content: Content) -> list[bytes]:
    """Return the row keys of a content's local fragments. An empty content id stands for any."""
    return list(fragment_rows.scan_row_keys(view, fragment_rows.row_key_prefix(*content)))


def _local_fragments(
    view: View, bucket_id: bytes, key: bytes, corrupt_rows: list[bytes]
) -> Iterator[Fragment]:
    """Yield a key's local fragments (k = 1 for replicas). Append corrupt rows to `corrupt_rows`."""
    for table in record_rows.TABLES:
        for chunks in record_rows.read_stored(view, table, bucket_id, key).record.chunk_lists():
            yield Fragment(key, chunks, 1, 0)
    for row in find_fragment_rows(view, (bucket_id, key, b"")):
        if (fragment := fragment_rows.read_intact_row(view, row)) is not None:
            yield fragment
        else:
            corrupt_rows.append(row)


def _list_stripes(fragment: Fragment, first: int, count: int) -> Iterator[Stripe]:
    k = fragment.k
    data_chunks = fragment.data_chunks
    for number in range(first, first + count):
        chunk_range = slice(number * k, (number + 1) * k)
        parity = fragment.parity[number]
        yield Stripe(
            k, data_chunks[chunk_range], fragment.sizes[chunk_range], fragment.index, parity
        )
