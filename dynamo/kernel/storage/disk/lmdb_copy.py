"""The `StoreCopy` of `LmdbEngine`: a new data file that replaces the old one by a single rename.

The store never refers to the copy before that rename, and the copy is synced by then. A crash or a
snapshot therefore finds a complete store, and perhaps an unfinished copy, which the next start
deletes.

If the disk has no space for the copy, the operator can provide the directory `store/spare` on
another one. `data.mdb` then becomes a symbolic link to the copy, until a second copy brings the
store back. A finished copy there is never deleted, because a snapshot may contain that link.
"""

from __future__ import annotations

import gc
import os
import shutil
import tempfile
import weakref
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import Any, Protocol

import lmdb

from dynamo.errors import Corrupt, StorageFault, StorageFull
from dynamo.kernel.storage.disk.changed_rows import ChangedKeys
from dynamo.kernel.storage.disk.engine import TABLES, Write
from dynamo.kernel.storage.disk.files import (
    TMPFS,
    bytes_free,
    file_system_type,
    is_disk_full,
    preallocate_range,
    suggest_remedy,
    writes_in_place,
)
from dynamo.kernel.storage.disk.lmdb_file import LmdbFileParser, raise_commit_number
from dynamo.kernel.storage.disk.lmdb_opening import DATA_FILE, OpenFile, open_file, open_tables
from dynamo.kernel.storage.disk.lmdb_pages import TREE_HEADER
from dynamo.runtime.atomic_file import chown_like, sync_directory
from dynamo.runtime.paths import is_dir

COPY_SUFFIX = ".compacting"
"""The suffix of the directory beside the data file that holds the copy."""

SPARE_FOLDER = "spare"
SPARE_PREFIX = "dynamo-store-"
"""The prefix of the directories of the copies in `SPARE_FOLDER`."""

FREE_BYTES_MIN = 4 << 20
"""The free space that a copy leaves on its disk."""


class FileLocations:
    """The paths of the data file and its copies, for the store in `folder`."""

    def __init__(self, folder: str) -> None:
        self.data_file = Path(folder, DATA_FILE)
        self.spare_dir = Path(folder, SPARE_FOLDER)
        target = Path(os.path.realpath(self.data_file))
        is_in_spare = self.data_file.is_symlink() and target.parent.name.startswith(SPARE_PREFIX)
        self.spare_file = str(target) if is_in_spare else ""
        self.home_file = self.data_file if is_in_spare else target
        """The name that a copy replaces. A link of the operator's own is preserved."""
        self.copy_dir = Path(f"{self.home_file}{COPY_SUFFIX}")

    def remove_unfinished_copy(self) -> None:
        with suppress(OSError):
            self.copy_dir.unlink()  # It is a link to a copy in the spare directory.
        shutil.rmtree(self.copy_dir, ignore_errors=True)

    def measure_free_space(self) -> tuple[int, int | None]:
        """Return the free bytes of the store's disk, and those of the spare directory if any."""
        has_spare = is_dir(self.spare_dir, if_unknown=False)
        spare_bytes = bytes_free(str(self.spare_dir)) if has_spare else None
        return bytes_free(str(self.home_file.parent)), spare_bytes

    def make_copy_dir(self, *, uses_spare: bool) -> Path:
        self.remove_unfinished_copy()
        if not uses_spare:
            self.copy_dir.mkdir(0o700)
            return self.copy_dir
        spare_dir = os.path.realpath(self.spare_dir)
        if file_system_type(spare_dir) == TMPFS != file_system_type(str(self.home_file.parent)):
            raise StorageFault(
                f"{self.spare_dir} is in memory, where a power failure would destroy the store. "
                "Use a directory on a disk."
            )
        return Path(tempfile.mkdtemp(prefix=SPARE_PREFIX, dir=spare_dir))

    def replace_data_file(self, copy_file: Path) -> None:
        """Atomically make a synced copy the store's file."""
        if copy_file.parent == self.copy_dir:
            copy_file.replace(self.home_file)
            self.spare_file = ""
            return
        sync_directory(copy_file.parent)
        sync_directory(copy_file.parent.parent)
        self.copy_dir.symlink_to(copy_file)
        self.copy_dir.replace(self.home_file)
        self.spare_file = str(copy_file)


class FileOwner(Protocol):
    """The engine, as its copy sees it."""

    def commit_number(self) -> int: ...
    def switch_file(self, data: OpenFile, rename: Callable[[], None]) -> OpenFile: ...
    def sync_rename(self) -> None: ...


class LmdbCopy:
    """Call `create` first. `changes` is None once the engine need not report its writes."""

    def __init__(
        self, engine: FileOwner, locations: FileLocations, changes: ChangedKeys, map_bytes: int
    ) -> None:
        self.changes: ChangedKeys | None = changes
        self._engine = engine
        self._locations = locations
        self._map_bytes = map_bytes
        self._folder = locations.copy_dir
        self._env: Any = None
        self._dbs: dict[str, Any] = {}
        self._old_file: OpenFile | None = None

    @property
    def _file(self) -> Path:
        return self._folder / DATA_FILE

    def create(self, catalog: dict[bytes, bytes], size: int, *, uses_spare: bool) -> None:
        """Create the file. `catalog` has the B-tree header of each table of the store."""
        with self._translating_errors():
            _check_format(self._locations.data_file, catalog)
            self._folder = self._locations.make_copy_dir(uses_spare=uses_spare)
            self._env = lmdb.open(
                str(self._folder),
                map_size=self._map_bytes,
                max_dbs=len(TABLES),
                mode=0o600,
                lock=False,
                sync=False,
            )
            self._dbs = open_tables(self._env)
            shutil.copymode(self._locations.data_file, self._file)
            for path in (self._folder, self._file):
                chown_like(self._locations.data_file, path)
            if writes_in_place(str(self._folder)):  # Uploads must not take the space meanwhile.
                preallocate_range(str(self._file), 0, size)

    def append(self, table: str, rows: Sequence[tuple[bytes, bytes]]) -> None:
        with self._write_transaction() as txn:
            _, added_count = txn.cursor(self._dbs[table]).putmulti(rows, append=True)
        if added_count != len(rows):
            raise Corrupt(f"The keys of table {table} are out of order.")

    def update(self, writes: Sequence[Write]) -> None:
        with self._write_transaction() as txn:
            for table, table_writes in groupby(writes, itemgetter(0)):
                db = self._dbs[table]
                for _, key, value in table_writes:
                    if value is None:
                        txn.delete(key, db=db)
                    else:
                        txn.put(key, value, db=db)

    def count(self, table: str) -> int:
        with self._translating_errors(), self._env.begin() as txn:
            return int(txn.stat(self._dbs[table])["entries"])

    def inode(self) -> int:
        with self._translating_errors():
            return self._file.stat().st_ino

    def sync(self) -> None:
        with self._translating_errors():
            self._env.sync(True)

    def install(self) -> None:
        self.changes = None
        self.sync()
        with self._translating_errors():
            self._env.close()
            raise_commit_number(str(self._file), self._engine.commit_number())
            with self._file.open("r+b") as file:
                file.truncate(self._file.stat().st_size)  # This frees the unused preallocation.
                os.fsync(file.fileno())
            self._old_file = self._engine.switch_file(
                open_file(str(self._folder), self._map_bytes),
                partial(self._locations.replace_data_file, self._file),
            )
            self._engine.sync_rename()

    def close(self) -> None:
        self.changes = None
        if self._env is not None:
            self._env.close()
        if self._locations.spare_file != str(self._file):
            shutil.rmtree(self._folder, ignore_errors=True)
        self._locations.remove_unfinished_copy()
        if self._old_file is not None and not self._locations.spare_file:
            with suppress(OSError):  # The operator has provided it for one compaction.
                self._locations.spare_dir.unlink()
        self._release_old_file()

    def _release_old_file(self) -> None:
        if self._old_file is not None:
            old_file = weakref.ref(self._old_file)
            self._old_file = None
            if old_file() is not None:
                gc.collect()  # A traceback in a reference cycle may hold one of its views.

    @contextmanager
    def _write_transaction(self) -> Iterator[Any]:
        with self._translating_errors():
            stat = self._file.stat()
            unused_bytes = max(stat.st_blocks * 512 - stat.st_size, 0)
            if unused_bytes + bytes_free(str(self._folder)) < FREE_BYTES_MIN:
                raise StorageFull(f"The disk of {self._folder} is full.")
            with self._env.begin(write=True) as txn:
                yield txn

    @contextmanager
    def _translating_errors(self) -> Iterator[None]:
        try:
            yield
        except (lmdb.Error, OSError) as error:
            code = error.errno if isinstance(error, OSError) else getattr(error, "code", None)
            if is_disk_full(code):
                raise StorageFull(f"The disk of {self._folder} is full.") from error
            raise StorageFault(
                f"The copy cannot be written ({error}). {suggest_remedy(code).capitalize()}."
            ) from error


def _check_format(data_file: Path, catalog: dict[bytes, bytes]) -> None:
    """Raise `StorageFault` unless a copy of `TABLES` is the whole store, in the same format."""
    with closing(LmdbFileParser(str(data_file))) as parser:
        if parser.is_foreign:
            raise StorageFault(f"{data_file} was written by another build of LMDB.")
    for name, tree in catalog.items():
        table = name.decode(errors="replace")
        if table not in TABLES and (len(tree) != TREE_HEADER.size or TREE_HEADER.unpack(tree)[6]):
            raise StorageFault(f"{data_file} has the table {table!r} of a later release. Upgrade.")
