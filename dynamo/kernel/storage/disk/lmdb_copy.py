"""The `StoreCopy` of `LmdbEngine`: a new data file that replaces the old one by a single rename.

The store never refers to the copy before that rename, and the copy is synced by then. A crash or a
snapshot therefore finds a complete store, and perhaps an unfinished copy, which the next start
deletes.
"""

import gc
import os
import shutil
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
from dynamo.kernel.storage.disk.copy_permissions import copy_permissions, warn_of_lost_group
from dynamo.kernel.storage.disk.delete_room import DeleteRoom, count_unused_bytes
from dynamo.kernel.storage.disk.engine import COMMIT_ROOM_BYTES, TABLES, Write
from dynamo.kernel.storage.disk.files import (
    bytes_free,
    is_disk_full,
    preallocate_range,
    suggest_remedy,
    writes_in_place,
)
from dynamo.kernel.storage.disk.lmdb_file import LmdbFileParser, raise_commit_number
from dynamo.kernel.storage.disk.lmdb_locations import FileLocations
from dynamo.kernel.storage.disk.lmdb_opening import (
    DATA_FILE,
    OpenFile,
    choose_format,
    open_file,
    open_tables,
)
from dynamo.kernel.storage.disk.lmdb_pages import TREE_HEADER
from dynamo.kernel.storage.disk.optional_copies import lock_copy

FREE_BYTES_MIN = 4 << 20
"""The free space that a copy leaves on its disk."""


class FileOwner(Protocol):
    """The engine, as its copy sees it."""

    reserve_bytes: int
    preallocated_bytes: int

    def commit_number(self) -> int: ...
    def switch_file(self, data: OpenFile, rename: Callable[[], None]) -> OpenFile: ...
    def sync_rename(self) -> None: ...


class LmdbCopy:
    """Call `create` first. `changes` is None once the engine need not report its writes.

    `home_stat` describes the last file that the store has had on its own disk.
    """

    def __init__(
        self,
        engine: FileOwner,
        locations: FileLocations,
        changes: ChangedKeys,
        map_bytes: int,
        home_stat: os.stat_result,
    ) -> None:
        self.changes: ChangedKeys | None = changes
        self._engine = engine
        self._locations = locations
        self._map_bytes = map_bytes
        self._home_stat = home_stat
        self._is_returning = bool(locations.spare_file)
        self._folder = locations.copy_dir
        self._env: Any = None
        self._dbs: dict[str, Any] = {}
        self._old_file: OpenFile | None = None
        self._lock_fd: int | None = None
        """Open while the copy gives way to uploads."""

    @property
    def _file(self) -> Path:
        return self._folder / DATA_FILE

    @property
    def _delete_room(self) -> DeleteRoom:
        old_file_bytes = None if self._is_returning else self._home_stat.st_blocks * 512
        return DeleteRoom(self._engine.preallocated_bytes, old_file_bytes)

    def create(
        self, catalog: dict[bytes, bytes], size: int, *, uses_spare: bool, is_optional: bool
    ) -> None:
        """Create the file. `catalog` has the B-tree header of each table of the store."""
        with self._translating_errors():
            if not self._is_returning:  # A file in the spare is a copy, and its path may be gone.
                _check_build(self._locations.data_file)
            _check_tables(self._locations.data_file, catalog)
            self._folder = self._locations.make_copy_dir(uses_spare=uses_spare)
            if is_optional:  # The lock comes before the copy takes any space.
                self._lock_fd = lock_copy(self._folder)
            self._env = lmdb.open(
                str(self._folder),
                map_size=self._map_bytes,
                max_dbs=len(TABLES),
                mode=0o600,
                lock=False,
                sync=False,
                **choose_format(str(self._folder)),
            )
            self._dbs = open_tables(self._env)
            copy_permissions(self._home_stat, self._file)
            if writes_in_place(str(self._folder)):  # Uploads must not take the space meanwhile.
                preallocate_range(str(self._file), 0, size)
            if not (is_optional or uses_spare):  # Another program may fill the disk meanwhile.
                self._delete_room.allocate(self._file, size, FREE_BYTES_MIN)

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
                file_stat = os.fstat(file.fileno())
                if self._delete_room.is_exceeded(file_stat):
                    file.truncate(file_stat.st_size)  # This frees the unused preallocation.
                if self._folder == self._locations.copy_dir:
                    upload_bytes = self._engine.reserve_bytes + COMMIT_ROOM_BYTES
                    kept_bytes = FREE_BYTES_MIN if self._lock_fd is None else upload_bytes
                    self._delete_room.allocate(self._file, file_stat.st_size, kept_bytes)
                os.fsync(file.fileno())
                data = open_file(str(self._folder), self._map_bytes)
                # If the copy was just deleted, the last line has created an empty store.
                if not os.path.samestat(data.pages.stat(), file_stat):
                    raise StorageFault(f"The copy {self._file} was deleted.")
            self._old_file = self._engine.switch_file(
                data, partial(self._locations.replace_data_file, self._file)
            )
            self._engine.sync_rename()

    def close(self) -> None:
        self.changes = None
        if self._env is not None:
            self._env.close()
        if self._old_file is not None:
            self._release_old_file()
            if not self._locations.spare_file:
                self._complete_home_file()
        # The directory and its lock go last, because uploads wait for them until space is free.
        if self._locations.spare_file != str(self._file):
            shutil.rmtree(self._folder, ignore_errors=True)
        self._locations.remove_unfinished_copy()
        if self._lock_fd is not None:
            os.close(self._lock_fd)
            self._lock_fd = None

    def _complete_home_file(self) -> None:
        """Finish a compaction, now that the space of the old file is free."""
        home_file = self._locations.home_file
        with suppress(OSError):
            self._delete_room.allocate(home_file, home_file.stat().st_size, 0)
            warn_of_lost_group(self._home_stat, home_file)
        with suppress(OSError):  # The operator has provided it for one compaction.
            self._locations.spare_dir.unlink()

    def _release_old_file(self) -> None:
        old_file = weakref.ref(self._old_file)
        self._old_file = None
        if old_file() is not None:
            gc.collect()  # A traceback in a reference cycle may hold one of its views.

    @contextmanager
    def _write_transaction(self) -> Iterator[Any]:
        with self._translating_errors():
            unused_bytes = count_unused_bytes(self._file.stat())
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


def _check_build(data_file: Path) -> None:
    """Raise `StorageFault` unless a copy would have the format of the data file."""
    with closing(LmdbFileParser(str(data_file))) as parser:
        if parser.is_foreign:
            raise StorageFault(f"{data_file} was written by another build of LMDB.")


def _check_tables(data_file: Path, catalog: dict[bytes, bytes]) -> None:
    """Raise `StorageFault` unless a copy of `TABLES` is the whole store."""
    for name, tree in catalog.items():
        table = name.decode(errors="replace")
        if table not in TABLES and (len(tree) != TREE_HEADER.size or TREE_HEADER.unpack(tree)[6]):
            raise StorageFault(f"{data_file} has the table {table!r} of a later release. Upgrade.")
