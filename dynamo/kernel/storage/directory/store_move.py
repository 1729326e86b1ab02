"""Moves a member's store into `node.metadata_dir`, to another one, or back beside its chunks.

A directory and a link cannot replace each other in one step, so a move has four:

1. Copy the store to `store.arriving`, mark the copy, and sync and verify it.
2. Rename `store` to `store.leaving`.
3. Rename `store.arriving` to `store`.
4. Delete `store.leaving`, and then the mark.

Each of these names is a directory or a link. After a crash, `settle_move` undoes steps 1 and 2, or
completes step 4. A node opens a copy only after that, so a marked copy has no write of its own.
"""

import errno
import filecmp
import os
import shutil
from contextlib import suppress
from pathlib import Path

from dynamo.common.atomic_file import sync_directory
from dynamo.common.paths import exists, is_dir, lexists
from dynamo.kernel.storage.directory.store_link import (
    DISK_FILE,
    STORE,
    has_database,
    read_link,
    read_path,
    remove_store,
    write_link,
    write_path,
)
from dynamo.kernel.storage.disk.copy_permissions import copy_permissions
from dynamo.kernel.storage.disk.files import OWNER_FILE, drop_cache, make_private_directory
from dynamo.kernel.storage.disk.lmdb_locations import COPY_FOLDER
from dynamo.kernel.storage.disk.reserve import BALLAST_FOLDER

ARRIVING = "store.arriving"
LEAVING = "store.leaving"
COPY_MARKER = "arriving"

_SKIPPED = frozenset((OWNER_FILE, DISK_FILE, COPY_MARKER, COPY_FOLDER, BALLAST_FOLDER))


def find_current_store(data_dir: Path) -> Path:
    """Return the name under which the store is, even after an interrupted move."""
    is_left = has_database(data_dir / LEAVING) and not has_database(data_dir / STORE)
    return data_dir / (LEAVING if is_left else STORE)


def measure_store(store_dir: Path) -> int:
    """Return the bytes that a move copies."""
    return sum(
        path.lstat().st_size if not _is_folder(path) else measure_store(path)
        for path in _list_entries(store_dir)
    )


def move_store(data_dir: Path, target: Path | None) -> None:
    """Move the locked store to the new directory `target`, or with None into `data_dir`."""
    store, arriving = data_dir / STORE, data_dir / ARRIVING
    try:
        if target is not None:
            write_link(arriving, target)
        (target or arriving).mkdir(0o700)
        (arriving / COPY_MARKER).touch(0o600)
        _copy_folder(store, arriving, may_link=is_own(store, data_dir))
        make_private_directory(str(arriving))
        if target is not None:
            write_path(target / DISK_FILE, data_dir)
        sync_directory((target or arriving).parent)
        store.rename(data_dir / LEAVING)
        sync_directory(data_dir)
        arriving.rename(store)
        sync_directory(data_dir)
    finally:
        settle_move(data_dir)


def settle_move(data_dir: Path) -> None:
    """Undo or complete a move that was interrupted. The current store must be locked."""
    store, arriving, leaving = data_dir / STORE, data_dir / ARRIVING, data_dir / LEAVING
    if find_current_store(data_dir) == leaving:
        store.unlink(missing_ok=True)  # The disk of the copy is gone.
        leaving.rename(store)
        sync_directory(data_dir)
    if lexists(arriving):
        # In a restored snapshot, this link may lead to a copy that has since become the store.
        is_unused = exists(arriving / COPY_MARKER) or not has_database(arriving)
        remove_store(arriving) if is_unused else arriving.unlink()
    if exists(store / COPY_MARKER):
        remove_store(leaving) if is_own(leaving, data_dir) else leaving.unlink()
        sync_directory(data_dir)
        (store / COPY_MARKER).unlink()
        sync_directory(store)


def is_own(store: Path, data_dir: Path) -> bool:
    """Return False if the link may have been copied from a directory that still needs the store."""
    is_linked = read_link(store) is not None and has_database(store)
    return not is_linked or read_path(store / DISK_FILE) == data_dir


def _list_entries(folder: Path) -> list[Path]:
    return [path for path in folder.iterdir() if path.name not in _SKIPPED]


def _is_folder(path: Path) -> bool:
    return not path.is_symlink() and is_dir(path)


def _copy_folder(source: Path, target: Path, *, may_link: bool) -> None:
    for path in _list_entries(source):
        copy = target / path.name
        if path.is_symlink():
            copy.symlink_to(os.path.realpath(path))
        elif is_dir(path):
            copy.mkdir(0o700)
            _copy_folder(path, copy, may_link=may_link)
        elif not (may_link and _try_hard_link(path, copy)):
            _copy_file(path, copy)
    copy_permissions(source.stat(), target.resolve(), with_folder=False)
    sync_directory(target)


def _try_hard_link(source: Path, target: Path) -> bool:
    """Within one file system, a move needs neither time nor space."""
    with suppress(OSError):
        target.hardlink_to(source)
        return True
    return False


def _copy_file(source: Path, target: Path) -> None:
    shutil.copyfile(source, target)
    with open(target, "rb") as file:
        copy_permissions(source.stat(), target, with_folder=False)
        os.fsync(file.fileno())
    drop_cache(str(target))
    if not filecmp.cmp(source, target, shallow=False):
        raise OSError(errno.EIO, "its copy differs from the original", str(source))
