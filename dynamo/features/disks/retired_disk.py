"""Blocking, read-only access to a disk or data directory that has left the ring.

Chunks are verified by digest, and rows by checksum. The database is parsed without LMDB, so
corruption cannot crash the node.
"""

import os
import re
from collections.abc import Generator, Iterator
from contextlib import closing, suppress
from pathlib import Path

import attrs

from dynamo.common.paths import is_dir, list_matching
from dynamo.config.member_settings import member_directory
from dynamo.errors import Corrupt, MissingChunks, StorageFault
from dynamo.features.multicore.directories import PRESERVED_PREFIX
from dynamo.kernel.hosts import PROCESSES_MAX
from dynamo.kernel.model.formats.fragments import Fragment
from dynamo.kernel.model.record import Version
from dynamo.kernel.storage.directory.store_link import has_database, read_link
from dynamo.kernel.storage.disk.chunk_files import decode_content
from dynamo.kernel.storage.disk.chunks import verify_digest
from dynamo.kernel.storage.disk.files import read_device
from dynamo.kernel.storage.disk.lmdb_file import LmdbFileParser, UnreadableRange
from dynamo.kernel.storage.disk.lmdb_opening import DATA_FILE
from dynamo.kernel.storage.disk.quarantine import QUARANTINE, UNCLAIMED
from dynamo.kernel.storage.records import record_rows
from dynamo.kernel.storage.records.fragment_rows import FRAGMENTS
from dynamo.kernel.storage.records.row_keys import BASE_BYTES, LongKeyRangeResolver
from dynamo.kernel.storage.records.set_aside import ASIDE, FILE_ROW
from dynamo.kernel.storage.row_codec import FRAGMENT
from dynamo.kernel.storage.salvage.inspection import read_catalog
from dynamo.kernel.wire.chunk_batches import CHUNK_BYTES_MAX

CHUNK_FOLDERS = (*(f"{number:02x}" for number in range(256)), UNCLAIMED, QUARANTINE)

_CHUNK_NAME = re.compile("[0-9a-f]{64}")


@attrs.frozen
class StoredFile:
    """The part of a file that one row of the old store describes."""

    bucket_id: bytes
    key: bytes
    fragments: list[Fragment]
    """A replica counts as a fragment with k = 1."""

    versions: tuple[Version, ...] = ()
    """The live versions, if the row is a record."""


@attrs.frozen
class RetiredDisk:
    """The directory of one former member."""

    folder: Path

    def list_chunks(self, name: str) -> Generator[bytes]:
        """Yield the digests in one of the `CHUNK_FOLDERS`. Raises `OSError`."""
        with suppress(FileNotFoundError), os.scandir(self.folder / "chunks" / name) as entries:
            yield from (bytes.fromhex(e.name) for e in entries if _CHUNK_NAME.fullmatch(e.name))

    def read_chunk(self, digest: bytes) -> bytes:
        """Return a verified chunk. Raises `MissingChunks`, `Corrupt` and `OSError`."""
        for name in (digest.hex()[:2], UNCLAIMED, QUARANTINE):
            path = self.folder / "chunks" / name / digest.hex()
            with suppress(FileNotFoundError):
                stored_bytes = read_device(str(path), stop=CHUNK_BYTES_MAX)
                return verify_digest(digest, decode_content(digest, stored_bytes))
        raise MissingChunks((digest,))

    def list_files(self) -> Generator[StoredFile | None]:
        """Yield the file of each row, or None if it has none, so that each step is short.

        Raises `OSError`, and at the end `StorageFault` if a part of the store was unreadable.
        """
        path = self.folder / "store" / DATA_FILE
        if (target := read_link(path.parent)) and not has_database(target):
            raise StorageFault(
                f"The database of {self.folder} is missing, so only its replicas were salvaged. To "
                f"salvage its fragments and list its other files, copy it to {target}."
            )
        gaps = list[UnreadableRange]()
        with closing(LmdbFileParser(str(path))) as file:
            trees = next(
                filter(None, (read_catalog(file, head, gaps) for head in file.meta_pages)), {}
            )
            if FRAGMENTS in trees:
                yield from (
                    _decode_fragment_row(*row) for row in file.read_rows(trees[FRAGMENTS], gaps)
                )
            if ASIDE in trees:
                yield from (_decode_aside_row(*row) for row in file.read_rows(trees[ASIDE], gaps))
            for table in filter(trees.__contains__, record_rows.TABLES):
                yield from _list_records(path, table, trees[table], gaps)
            if gaps or not trees:
                yield from (_decode_fragment_row(*row) for row in file.read_orphaned_rows())
                raise StorageFault(f"{path} is damaged, so some fragments may have been missed.")


def find_retired_disks(folder: Path) -> list[RetiredDisk]:
    """Find the member directories in `folder`, including quarantined ones. Raises `OSError`."""
    os.listdir(folder)  # Raises a specific error if the directory is unreadable.
    members = [folder, *(member_directory(folder, index) for index in range(1, PROCESSES_MAX))]
    candidates = [
        path
        for member in members
        for path in (member, *list_matching(member, f"{PRESERVED_PREFIX}-*"))
    ]
    return [RetiredDisk(path) for path in candidates if is_dir(path / "chunks")]


def _decode_fragment_row(row: bytes, data: bytes) -> StoredFile | None:
    try:
        fragment = FRAGMENT.decode(row, data)
    except Corrupt:
        return None
    return StoredFile(row[:BASE_BYTES], fragment.key, [fragment])


def _decode_aside_row(row: bytes, data: bytes) -> StoredFile | None:
    file = FILE_ROW.decode_intact(row, data)
    return None if file is None else StoredFile(file.bucket_id, file.key, [], (file.version,))


def _list_records(
    path: Path, table: str, tree: bytes, gaps: list[UnreadableRange]
) -> Iterator[StoredFile | None]:
    """Yield a table's files. A first pass collects the rows with the prefixes of long keys."""
    ranges = LongKeyRangeResolver()
    with closing(LmdbFileParser(str(path))) as file:
        for row, data in file.read_rows(tree, gaps):
            if not data:
                ranges.add(row)
            yield None
    with closing(LmdbFileParser(str(path))) as file:
        for row, data in file.read_rows(tree, gaps):
            record = record_rows.decode_stored(table, row, data).record
            bucket_id, key_prefix = ranges.resolve_base(row[:BASE_BYTES])
            key = key_prefix + row[BASE_BYTES:]
            copies = [Fragment(key, chunks, 1, 0) for chunks in record.chunk_lists()]
            yield (
                StoredFile(bucket_id, key, copies, siblings)
                if (siblings := record.siblings())
                else None
            )
