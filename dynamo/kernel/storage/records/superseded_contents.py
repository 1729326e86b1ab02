"""Table `superseded`: the evidence on which the fragments of erasure-coded files are freed.

    a ROW_KEY                    see `tombstone_index.read_deleted_stamp`
    c BUCKET KEY_HASH CONTENT    a context that covers the deleted versions with this content
    n                            the next position in the queue
    q POSITION                   the content that was recorded at this position

An entry outlasts the purge, because a holder may return with its fragment. It says nothing about a
later upload of the same content, whose dot it does not cover. A lost entry only leaves orphans.
"""

from collections.abc import Iterable
from itertools import islice, takewhile

import msgspec

from dynamo.kernel.model.formats.fragments import content_id
from dynamo.kernel.model.record import Context, Record, Version, join_contexts
from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.records import fragment_rows
from dynamo.kernel.storage.row_codec import RowCodec

SUPERSEDED = "superseded"

ENTRIES_MAX = 200_000
"""Older entries expire, unless this node still has a fragment of their content."""

EXPIRY_BATCH = 4

_CONTENT = b"c"
_NEXT = b"n"
_QUEUE = b"q"


class SupersededContent(msgspec.Struct, frozen=True, array_like=True):
    context: dict[str, int]
    position: int


_CONTENT_ROW = RowCodec(SupersededContent, SUPERSEDED)
_NEXT_ROW = RowCodec(int, SUPERSEDED)
_QUEUE_ROW = RowCodec(bytes, SUPERSEDED)


def read_evidence(view: View, prefix: bytes) -> dict[str, int] | None:
    """Return the context for the content with this `fragment_rows.row_key_prefix`, if any."""
    entry = _read_entry(view, prefix)
    return None if entry is None else entry.context


def add_evidence(txn: Transaction, prefix: bytes, context: Context) -> None:
    """Record that all versions of a content that `context` covers were deleted."""
    newest = _enqueue(txn, prefix, join_contexts(read_evidence(txn, prefix) or {}, context))
    for row in list(islice(txn.keys(SUPERSEDED, _QUEUE), EXPIRY_BATCH)):
        if _position_of(row) <= newest - ENTRIES_MAX:
            _expire(txn, row)


def record_deleted(
    txn: Transaction, bucket_id: bytes, key: bytes, old: Record, survivors: Iterable[Version]
) -> None:
    """Add evidence for the encoded versions of `old`, which the journal or consent has deleted."""
    surviving_chunks = [version.chunks for version in survivors]
    for version in old.versions:
        if version.chunks and version.chunks not in surviving_chunks:
            prefix = fragment_rows.row_key_prefix(bucket_id, key, content_id(version.chunks))
            if version.coded or any(fragment_rows.scan_row_keys(txn, prefix)):
                add_evidence(txn, prefix, old.context)


def withdraw_evidence(txn: Transaction, prefix: bytes) -> None:
    txn.delete(SUPERSEDED, _CONTENT + prefix)


def list_prefixes(view: View) -> list[bytes]:
    rows = takewhile(lambda row: row.startswith(_CONTENT), view.keys(SUPERSEDED, _CONTENT))
    return [row.removeprefix(_CONTENT) for row in rows]


def delete_corrupt_row(row: bytes, txn: Transaction, effects: object) -> None:
    """Give up a corrupt row. The other owners have the same evidence."""
    txn.delete(SUPERSEDED, row)


def _read_entry(view: View, prefix: bytes) -> SupersededContent | None:
    row = _CONTENT + prefix
    return _CONTENT_ROW.decode_intact(row, view.get(SUPERSEDED, row))


def _position_of(queue_row: bytes) -> int:
    return int.from_bytes(queue_row.removeprefix(_QUEUE))


def _enqueue(txn: Transaction, prefix: bytes, context: dict[str, int]) -> int:
    """Store an entry as the newest one, and return its position."""
    position = _NEXT_ROW.decode_intact(_NEXT, txn.get(SUPERSEDED, _NEXT))
    if position is None:
        rows = (
            row for row, data in txn.scan(SUPERSEDED, _QUEUE) if _QUEUE_ROW.decode_intact(row, data)
        )
        position = max(map(_position_of, rows), default=0) + 1
    row = _CONTENT + prefix
    queue_row = _QUEUE + position.to_bytes(8)
    txn.put(SUPERSEDED, row, _CONTENT_ROW.encode(row, SupersededContent(context, position)))
    txn.put(SUPERSEDED, queue_row, _QUEUE_ROW.encode(queue_row, prefix))
    txn.put(SUPERSEDED, _NEXT, _NEXT_ROW.encode(_NEXT, position + 1))
    return position


def _expire(txn: Transaction, queue_row: bytes) -> None:
    prefix = _QUEUE_ROW.decode_intact(queue_row, txn.get(SUPERSEDED, queue_row)) or b""
    txn.delete(SUPERSEDED, queue_row)
    entry = _read_entry(txn, prefix)
    if entry is None or entry.position != _position_of(queue_row):
        return
    if any(fragment_rows.scan_row_keys(txn, prefix)):
        _enqueue(txn, prefix, entry.context)
    else:
        withdraw_evidence(txn, prefix)
