"""Table `aside`: versions that a node may neither serve nor free. Only an operator removes them.

The first byte of a row key gives its kind:

    c DIGEST              a chunk that a version needs
    f BUCKET KEY HASH     a version with its inline body (`SetAsideFile`)
    n BUCKET              the name of a bucket, which may be deleted later
    s BUCKET KEY HASH     marks a version that a restore has found to be superseded
    t                     the totals

The chunks stay in place, but have no reference in `refs`. So they are neither counted, scrubbed nor
repaired, and their loss is no damage to the cluster. `unused_chunks` spares them. Files may share
chunks, so their rows stay until the last file is gone.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from hashlib import blake2b
from itertools import islice

import msgspec

from dynamo.errors import Corrupt
from dynamo.kernel.model.formats.fragments import content_id
from dynamo.kernel.model.formats.versions import is_delete_marker
from dynamo.kernel.model.receipts import (
    AsideReceipt,
)
from dynamo.kernel.model.record import Record, Version, make_draft
from dynamo.kernel.storage.disk.engine import Transaction, View, prefix_upper_bound, scan_prefix
from dynamo.kernel.storage.records import actor_epochs, bodies, row_keys, superseded_contents
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.record_rows import CORRUPT_BYTES_MAX, StoredRecord, delete_record
from dynamo.kernel.storage.row_codec import STATE, RowCodec

ASIDE = "aside"

KEY_BYTES = 200
"""How much of a file's key is in its row key, so that files are listed by name."""

DISCARD_BATCH_ROWS = 1000
"""Rows that one job deletes."""

SEARCH_ROWS_MAX = 1000
"""Rows that are searched for one key. Long keys with a common beginning share a range."""

CodedContent = tuple[bytes, bytes, bytes]
"""The bucket id, key and content id under which the fragments of a file are stored."""

_HASH_BYTES = 16
_CHUNK = b"c"
_FILE = b"f"
_NAME = b"n"
_SUPERSEDED = b"s"
_TOTALS = b"t"


class SetAsideFile(msgspec.Struct, frozen=True, array_like=True):
    """A version that was set aside."""

    bucket_id: bytes
    key: bytes
    version: Version
    is_corrupt: bool = False
    """True if the body was corrupt, or the record. Then `version.body` has the record's bytes."""

    purged_name: str = ""
    """The name of its deleted bucket, if a restore is to use the current bucket of that name."""


class SetAsideTotals(msgspec.Struct, frozen=True, array_like=True):
    """What a store has set aside."""

    files: int = 0
    size: int = 0
    stamp: str = ""
    """Changes whenever a file is added."""

    superseded: int = 0
    """How many of the files are marked as superseded."""


FILE_ROW = RowCodec(SetAsideFile, ASIDE)
_TEXT_ROW = RowCodec(str, ASIDE)
_TOTALS_ROW = RowCodec(SetAsideTotals, ASIDE)


def set_aside(
    txn: Transaction,
    effects: CommitEffects,
    table: str,
    bucket_id: bytes,
    key: bytes,
    stored: StoredRecord,
) -> None:
    """Delete a row like `delete_record`, but keep its live versions other than delete markers.

    The node forgets dots, so the caller must have begun a new actor epoch.
    """
    if stored.corrupt_bytes:
        corrupt_version = make_draft(
            write=b"", size=0, etag="", body=stored.corrupt_bytes[:CORRUPT_BYTES_MAX]
        )
        add_file(txn, SetAsideFile(bucket_id, key, corrupt_version, is_corrupt=True))
    if stored.is_unmarked:
        actor_epochs.handle_lost_record(txn)
    keep_versions(txn, table, bucket_id, key, stored.record.versions)
    delete_record(txn, effects, table, bucket_id, key, stored)


def keep_versions(
    txn: Transaction,
    table: str,
    bucket_id: bytes,
    key: bytes,
    versions: Iterable[Version],
    purged_name: str = "",
) -> None:
    """Copy these versions of a row into the table, unless they are deletes or delete markers."""
    row = row_keys.row_key(bucket_id, key)
    for version in versions:
        if version.deleted or is_delete_marker(version):
            continue
        try:
            (full_version,) = bodies.load_bodies(txn, table, row, Record({}, (version,))).versions
        except Corrupt:
            add_file(txn, SetAsideFile(bucket_id, key, version, True, purged_name))
        else:
            add_file(txn, SetAsideFile(bucket_id, key, full_version, purged_name=purged_name))


def are_file_rows_intact(rows: Iterable[tuple[bytes, bytes]]) -> bool:
    """Verify the checksums of those rows that hold versions. The others follow from these."""
    return FILE_ROW.are_intact(row for row in rows if row[0].startswith(_FILE))


def add_file(txn: Transaction, file: SetAsideFile) -> None:
    digest = blake2b(msgspec.msgpack.encode(file), digest_size=_HASH_BYTES).digest()
    row = _FILE + file.bucket_id + file.key[:KEY_BYTES] + b"\0" + digest
    is_new = txn.get(ASIDE, row) is None
    FILE_ROW.write(txn, row, file)
    _put_derived_rows(txn, row, file, is_new)


def _put_derived_rows(txn: Transaction, row: bytes, file: SetAsideFile, is_new: bool) -> None:
    """Write the rows that follow from a file's row."""
    for digest in sorted(Record({}, (file.version,)).chunk_digests()):
        _TEXT_ROW.write(txn, _CHUNK + digest, "")
    if txn.get(ASIDE, _NAME + file.bucket_id) is None:
        name = file.purged_name or _find_bucket_name(txn, file.bucket_id)
        _TEXT_ROW.write(txn, _NAME + file.bucket_id, name)
    if is_new:
        old_totals = read_totals(txn)
        new_totals = SetAsideTotals(
            old_totals.files + 1,
            old_totals.size + file.version.size,
            row[-8:].hex(),
            old_totals.superseded + (txn.get(ASIDE, _SUPERSEDED + row[1:]) is not None),
        )
        _TOTALS_ROW.write(txn, _TOTALS, new_totals)


def _find_bucket_name(view: View, bucket_id: bytes) -> str:
    for row, data in view.scan("buckets", b""):
        state = STATE.decode_intact(row, data)
        if state and bucket_id in (state.bucket_id, *state.stored_buckets()):
            return state.name
    return ""


def delete_totals(txn: Transaction) -> None:
    """Begin the rebuild of a store's copied rows. Call `restore_row` for each afterwards."""
    txn.delete(ASIDE, _TOTALS)


def restore_row(txn: Transaction, row: bytes, data: bytes) -> None:
    """Count a copied file, and protect its chunks."""
    if row.startswith(_FILE) and (file := FILE_ROW.decode_intact(row, data)):
        _put_derived_rows(txn, row, file, is_new=True)


def discard_rows(txn: Transaction, effects: CommitEffects) -> list[CodedContent]:
    """Delete some rows, and return the contents whose fragments they have kept.

    The rows of chunks go first, so files are reported until the end.
    """
    contents = []
    for row in list(islice(txn.keys(ASIDE, b""), DISCARD_BATCH_ROWS)):
        if row.startswith(_CHUNK):
            effects.unused_chunks.append(row.removeprefix(_CHUNK))
        elif row.startswith(_FILE):
            contents += _release_fragments(txn, FILE_ROW.decode_intact(row, txn.get(ASIDE, row)))
        txn.delete(ASIDE, row)
    return contents


def remove_file(
    txn: Transaction, effects: CommitEffects, receipt: AsideReceipt
) -> list[CodedContent]:
    """Delete a file that was restored, and return the content whose fragments it has kept."""
    file_id = receipt.file_id
    row = _FILE + file_id
    file = FILE_ROW.decode_intact(row, txn.get(ASIDE, row))
    if file is None:
        return []
    was_superseded = txn.get(ASIDE, _SUPERSEDED + file_id) is not None
    txn.delete(ASIDE, row)
    txn.delete(ASIDE, _SUPERSEDED + file_id)
    old_totals = read_totals(txn)
    new_totals = SetAsideTotals(
        max(old_totals.files - 1, 0),
        max(old_totals.size - file.version.size, 0),
        old_totals.stamp,
        max(old_totals.superseded - was_superseded, 0),
    )
    _TOTALS_ROW.write(txn, _TOTALS, new_totals)
    if not has_files(txn):
        discard_rows(txn, effects)
    return _release_fragments(txn, file)


def _release_fragments(txn: Transaction, file: SetAsideFile | None) -> list[CodedContent]:
    """Store the evidence that a version needs no fragments any more, and return its content."""
    if file is not None:
        record = Record({file.version.actor: file.version.counter}, (file.version,))
        superseded_contents.record_deleted(txn, file.bucket_id, file.key, record, ())
    return _list_coded_content(file)


def mark_superseded(txn: Transaction, file_id: bytes) -> None:
    """Record that a file was not restored, because its name was written or deleted later."""
    row = _SUPERSEDED + file_id
    if txn.get(ASIDE, _FILE + file_id) is not None and txn.get(ASIDE, row) is None:
        _TEXT_ROW.write(txn, row, "")
        totals = read_totals(txn)
        new_totals = msgspec.structs.replace(totals, superseded=totals.superseded + 1)
        _TOTALS_ROW.write(txn, _TOTALS, new_totals)


# Reads.


def has_rows(view: View) -> bool:
    """Return True if anything is set aside."""
    return next(view.keys(ASIDE, b""), None) is not None


def has_files(view: View, bucket_id: bytes = b"") -> bool:
    """Return True if a file is set aside, of this bucket or of any."""
    return next(view.keys(ASIDE, _FILE + bucket_id), b"").startswith(_FILE + bucket_id)


def needs_fragments(view: View, bucket_id: bytes, key: bytes, content: bytes) -> bool:
    """Return True if a set-aside file is, or may be, erasure-coded with this content id."""
    prefix = _FILE + bucket_id + key[:KEY_BYTES] + b"\0"
    for count, (row, data) in enumerate(scan_prefix(view, ASIDE, prefix)):
        if count >= SEARCH_ROWS_MAX:
            return True
        if len(row) == len(prefix) + _HASH_BYTES:
            file = FILE_ROW.decode_intact(row, data)
            if file is None or (bucket_id, key, content) in _list_coded_content(file):
                return True
    return False


def _list_coded_content(file: SetAsideFile | None) -> list[CodedContent]:
    if file is None or not file.version.coded:
        return []
    return [(file.bucket_id, file.key, content_id(file.version.chunks))]


def has_chunk(view: View, digest: bytes) -> bool:
    """Return True if a set-aside file needs a chunk."""
    return view.get(ASIDE, _CHUNK + digest) is not None


def read_totals(view: View) -> SetAsideTotals:
    """Return the totals, or zeros if their row is missing or corrupt."""
    return _TOTALS_ROW.decode_intact(_TOTALS, view.get(ASIDE, _TOTALS)) or SetAsideTotals()


def read_bucket_name(view: View, bucket_id: bytes) -> str:
    """Return the name that a bucket had, or its id in hex if that is unknown."""
    name = None
    with suppress(Corrupt):
        name = _TEXT_ROW.read(view, _NAME + bucket_id)
    return name or bucket_id.hex()


def walk_files(view: View, start: bytes = b"") -> Iterator[tuple[bytes, SetAsideFile]]:
    """Yield the files with their ids, from the id `start` on. A corrupt row gives an empty file."""
    for row, data in view.scan(ASIDE, _FILE + start, prefix_upper_bound(_FILE)):
        file_id = row.removeprefix(_FILE)
        file = FILE_ROW.decode_intact(row, data)
        if file is None:
            key = file_id[row_keys.BASE_BYTES :].partition(b"\0")[0]
            empty_version = make_draft(write=b"", size=0, etag="")
            file = SetAsideFile(file_id[: row_keys.BASE_BYTES], key, empty_version, is_corrupt=True)
        yield file_id, file
