"""Reads which replicas and fragments the local disk stores (its "holdings"). Thread-safe."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

import attrs

from dynamo.kernel.model.formats.fragments import Fragment, content_id
from dynamo.kernel.repair.corruption_repair import CorruptionRepair
from dynamo.kernel.storage.disk.engine import View
from dynamo.kernel.storage.records import fragment_rows, record_rows, row_keys
from dynamo.kernel.storage.records.fragment_rows import FRAGMENTS
from dynamo.kernel.wire.redundancy_messages import FileRef, Holding, Shard

FILE_TABLES = (*record_rows.TABLES, FRAGMENTS)
PAGE_ROWS = 256
PAGE_CHUNKS = 4096


class ReferencedFile(NamedTuple):
    """A file body referenced by a stored row, or a placeholder for a corrupt row."""

    file: FileRef
    """The file's identity. Its key is empty for a corrupt fragment row."""

    chunks: Sequence[bytes] = ()
    """Digests of the file's chunks that this disk should store."""

    is_coded: bool = False
    """True if the row is a record whose body is erasure-coded."""

    @property
    def is_corrupt(self) -> bool:
        return not self.file.content


class FilePage(NamedTuple):
    """Consecutive rows of one bucket in one table."""

    rows: list[tuple[bytes, list[ReferencedFile]]]
    """The position of each row, with its large or corrupt files."""

    next_start: bytes | None
    """The position of the next page, or None at the end."""


def read_page(
    view: View, table: str, bucket_id: bytes, start: bytes, checks_bodies: bool
) -> FilePage:
    """Read one page of a bucket's rows, beginning at `start`."""
    rows: list[tuple[bytes, list[ReferencedFile]]] = []
    chunks = 0
    if table == FRAGMENTS:
        walk = _scan_fragments(view, bucket_id, start)
    else:
        walk = _scan_records(view, table, bucket_id, start, checks_bodies)
    for position, files, count in walk:
        if len(rows) >= PAGE_ROWS or chunks >= PAGE_CHUNKS:
            return FilePage(rows, position)
        rows.append((position, files))
        chunks += count
    return FilePage(rows, None)


_Rows = Iterator[tuple[bytes, list[ReferencedFile], int]]
"""The position of each row, its files, and their length in chunks."""


def _scan_records(
    view: View, table: str, bucket_id: bytes, start: bytes, checks_bodies: bool
) -> _Rows:
    for key, data in row_keys.walk_keys(view, table, bucket_id, start):
        row = record_rows.decode_stored(table, row_keys.row_key(bucket_id, key), data)
        if checks_bodies and not row.is_corrupt:
            row = record_rows.check_bodies(view, table, bucket_id, key, row)
        chunked_versions = [version for version in row.record.versions if version.chunks]
        files = [ReferencedFile(FileRef(bucket_id, key))] if row.is_corrupt else []
        for version in chunked_versions:
            file = FileRef(bucket_id, key, content_id(version.chunks))
            files.append(
                ReferencedFile(file, () if version.coded else version.chunks, version.coded)
            )
        yield key, files, sum(len(version.chunks) for version in chunked_versions)


def _scan_fragments(view: View, bucket_id: bytes, start: bytes) -> _Rows:
    for row in fragment_rows.scan_row_keys(view, bucket_id, start):
        if (fragment := fragment_rows.read_intact_row(view, row)) is None:
            yield row, [ReferencedFile(FileRef(bucket_id, b""))], 0
        else:
            file = FileRef(bucket_id, fragment.key, fragment_rows.parse_row_key(row)[0])
            yield row, [ReferencedFile(file, fragment.own_chunks)], len(fragment.chunks)


@attrs.define(eq=False, repr=False)
class LocalShardInspector:
    """Inspects the local replicas and fragments of files. Checks chunks for existence only."""

    repair: CorruptionRepair
    checks_chunks: bool = True
    missing_chunks: list[bytes] = attrs.field(factory=list)
    """Digests of the chunks found missing."""

    def check_chunk(self, digest: bytes) -> bool:
        """Return True if a chunk exists, and its last read has not failed."""
        if digest in self.repair.unreadable:
            return False
        if not (exists := self.repair.records.chunks.has(digest)):
            self.missing_chunks.append(digest)
        return exists

    def read_holding(self, file: FileRef) -> Holding:
        """Return the local replica and fragments of a file, with any damage."""
        view = self.repair.records.engine.view()
        if not file.content:
            return _read_record(view, file)
        rows = (
            record_rows.read_stored(view, table, file.bucket_id, file.key)
            for table in record_rows.TABLES
        )
        all_versions = (version for row in rows for version in row.record.versions)
        versions = [v for v in all_versions if v.chunks and content_id(v.chunks) == file.content]
        fragments = [Fragment(file.key, v.chunks, 1, 0) for v in versions if not v.coded][:1]
        prefix = fragment_rows.row_key_prefix(file.bucket_id, file.key, file.content)
        for row in list(fragment_rows.scan_row_keys(view, prefix)):
            fragments += filter(None, [fragment_rows.read_intact_row(view, row)])
        shards = []
        is_uncertain = False
        for fragment in fragments:
            digests = fragment.own_chunks if self.checks_chunks else ()
            damaged_stripes = tuple(
                stripe for stripe, digest in enumerate(digests) if not self.check_chunk(digest)
            )
            is_uncertain |= any(
                self.repair.unreadable.get(digests[stripe]) == "error" for stripe in damaged_stripes
            )
            shards.append(
                Shard(fragment.k, fragment.index, len(fragment.data_chunks), damaged_stripes)
            )
        return Holding(tuple(shards), bool(versions), any(v.coded for v in versions), is_uncertain)


def _read_record(view: View, file: FileRef) -> Holding:
    rows = [
        record_rows.read_verified(view, table, file.bucket_id, file.key)
        for table in record_rows.TABLES
    ]
    rows = [row for row in rows if row.is_corrupt or row.record.has_history()]
    shards = tuple(Shard(1, 0, 1, (0,) if row.is_corrupt else ()) for row in rows)
    contents = (content_id(v.chunks) for row in rows for v in row.record.versions if v.chunks)
    return Holding(shards, is_live=bool(rows), contents=tuple(contents))
