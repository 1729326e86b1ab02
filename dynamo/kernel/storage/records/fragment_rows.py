"""The erasure-coded fragments on this node, in table `fragments`.

Fragments reference chunks, so the kernel must know their format even without the feature. They take
no part in Merkle trees, quorums, listings or change feeds. A row key consists of the bucket id, a
hash of the file's key, the content id, k and the fragment index.
"""

from collections.abc import Iterable, Iterator
from hashlib import blake2b
from itertools import takewhile

from msgspec.structs import replace

from dynamo.kernel.model.formats.fragments import CONTENT_ID_BYTES, Dots, Fragment
from dynamo.kernel.model.receipts import (
    FragmentReceipt,
)
from dynamo.kernel.model.record import EMPTY, join_contexts
from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.records import actor_epochs
from dynamo.kernel.storage.records.chunk_references import update_references
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.row_keys import BASE_BYTES, scan_bases
from dynamo.kernel.storage.records.version_pins import DroppedChunkList
from dynamo.kernel.storage.row_codec import FRAGMENT

FRAGMENTS = "fragments"


def row_key_prefix(bucket_id: bytes, key: bytes, content_id: bytes = b"") -> bytes:
    """Return the row key prefix of a file's fragments, optionally for one content id."""
    return bucket_id + blake2b(key, digest_size=16).digest() + content_id


def row_key(bucket_id: bytes, key: bytes, content_id: bytes, k: int, index: int) -> bytes:
    return row_key_prefix(bucket_id, key, content_id) + bytes((k, index))


def parse_row_key(row: bytes) -> tuple[bytes, int, int]:
    """Return the id of the content, k and the index in a row key."""
    return row[-2 - CONTENT_ID_BYTES : -2], row[-2], row[-1]


def scan_row_keys(view: View, prefix: bytes, start: bytes = b"") -> Iterator[bytes]:
    """Yield the row keys with a prefix in order, from `start` on."""
    return takewhile(lambda row: row.startswith(prefix), view.keys(FRAGMENTS, start or prefix))


def has_row(view: View, row: bytes) -> bool:
    """Return True if a row exists, even a corrupt one."""
    return next(view.keys(FRAGMENTS, row), None) == row


def list_bucket_ids(view: View) -> list[bytes]:
    """Return the ids of the buckets of which this node has fragments."""
    return list(scan_bases(view, FRAGMENTS))


def read_intact_row(view: View, row: bytes) -> Fragment | None:
    """Return the fragment in a row, or None if the row is missing or corrupt."""
    return FRAGMENT.decode_intact(row, view.get(FRAGMENTS, row))


def put_fragment(txn: Transaction, effects: CommitEffects, row: bytes, fragment: Fragment) -> None:
    """Store a fragment whose chunks are on this disk, unless an intact row exists."""
    if read_intact_row(txn, row) is None:
        delete_fragment(txn, effects, row)
        FRAGMENT.write(txn, row, fragment)
        update_references(txn, effects, EMPTY, fragment.as_record())


def add_dots(txn: Transaction, row: bytes, dots: Dots) -> None:
    """Record that a fragment is also stored for these versions."""
    if fragment := read_intact_row(txn, row):
        all_dots = tuple(join_contexts(dict(fragment.dots), dict(dots)).items())
        if all_dots != fragment.dots:
            FRAGMENT.write(txn, row, replace(fragment, dots=all_dots))


def delete_fragment(txn: Transaction, effects: CommitEffects, row: bytes) -> int:
    """Delete a fragment and return its chunk count. A corrupt row's chunks await a recount."""
    fragment = read_intact_row(txn, row)
    if fragment is None and has_row(txn, row):
        actor_epochs.handle_lost_record(txn)
    txn.delete(FRAGMENTS, row)
    if fragment is None:
        return 0
    effects.dropped_lists += (DroppedChunkList((row[:BASE_BYTES], fragment.key), fragment.chunks),)
    update_references(txn, effects, fragment.as_record(), EMPTY)
    return len(fragment.own_chunks)


def delete_fragments(rows: list[bytes], txn: Transaction, effects: CommitEffects) -> int:
    """Delete fragments in a job, and return their number of chunks."""
    return sum(delete_fragment(txn, effects, row) for row in rows)


def drop_moved_fragments(
    rows: Iterable[bytes], receipt: FragmentReceipt, txn: Transaction, effects: CommitEffects
) -> None:
    """Delete those of the misplaced fragments whose content the planned holders have verified."""
    prefixes = tuple(row_key_prefix(*content) for content in receipt.contents)
    delete_fragments([row for row in rows if row.startswith(prefixes)], txn, effects)
