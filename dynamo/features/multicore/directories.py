"""Manages the data directories of a host's secondary processes.

A directory is deleted only when other members have all its data. It may be a mount point, so its
contents are deleted first.
"""

import shutil
from contextlib import suppress
from itertools import count
from pathlib import Path

from dynamo.common.atomic_file import sync_directory
from dynamo.common.paths import exists, has_entries, is_dir, list_matching
from dynamo.config.member_settings import member_directory
from dynamo.features.multicore.directory_marker import OTHER_PARTS
from dynamo.kernel.hosts import PROCESSES_MAX
from dynamo.kernel.storage.directory.store_link import REPLICATED_FILE, read_link, remove_store
from dynamo.kernel.storage.disk.quarantine import DAMAGED_PREFIX, LOST_FILES, QUARANTINE, UNCLAIMED

HANDED_OVER = "handed_over"
"""Marker file for a directory that is due for deletion. It is deleted last."""

PRESERVED_PREFIX = "removed"
"""Name prefix of subdirectories that preserve the data of removed members."""

_FOLDERS = ("chunks", "store")
_PARTS = (*_FOLDERS, "members", "members.new", OTHER_PARTS, REPLICATED_FILE)
"""Everything that a secondary process stores in its directory."""


def find_used_indexes(data_dir: Path) -> set[int]:
    """Return the indexes of the secondary processes that may have data in the host's directory."""
    folders = {index: member_directory(data_dir, index) for index in range(1, PROCESSES_MAX)}
    return {
        index
        for index, folder in folders.items()
        if is_handed_over(folder)
        or any(has_entries(folder / part, if_unknown=True) for part in _FOLDERS)
    }


def is_handed_over(folder: Path) -> bool:
    """Return True if a member's directory is to be deleted, or its deletion was interrupted."""
    return exists(folder / HANDED_OVER, if_unknown=False)


def mark_handed_over(folder: Path) -> None:
    """Durably mark a member's directory as safe to delete."""
    (folder / HANDED_OVER).touch()
    sync_directory(str(folder))


def delete(folder: Path) -> Path | None:
    """Delete the directory of a decommissioned member. This may be slow.

    Quarantined data was not transferred, so it is kept. Return its directory, if any.
    """
    mark_handed_over(folder)
    damaged_stores = list_matching(folder / "store", f"{DAMAGED_PREFIX}*")
    quarantined_paths = [store for store in damaged_stores if exists(store / LOST_FILES)]
    quarantined_paths += filter(
        has_entries, [folder / "chunks" / name for name in (UNCLAIMED, QUARANTINE)]
    )
    preserved_dir = _make_preserved_dir(folder) if quarantined_paths else None
    for path in quarantined_paths:
        assert preserved_dir is not None
        (preserved_dir / path.parent.name).mkdir(exist_ok=True)
        shutil.move(path, preserved_dir / path.parent.name)
    for path in (folder / part for part in _PARTS):
        if read_link(path) is not None:
            remove_store(path)
        elif is_dir(path):
            for child in path.iterdir():
                # A link, such as `store/spare`, leads to data that may belong to others.
                is_folder = not child.is_symlink() and is_dir(child)
                shutil.rmtree(child) if is_folder else child.unlink()
            with suppress(OSError):  # It may be a symlink or a mount point.
                path.rmdir()
        else:
            path.unlink(missing_ok=True)
    sync_directory(str(folder))
    (folder / HANDED_OVER).unlink()
    with suppress(OSError):
        folder.rmdir()
    return preserved_dir


def _make_preserved_dir(folder: Path) -> Path:
    preserved_dir = next(
        path for n in count(1) if not exists(path := folder / f"{PRESERVED_PREFIX}-{n}")
    )
    preserved_dir.mkdir()
    return preserved_dir


def quarantine_member_data(folder: Path) -> Path:
    """Move a removed member's data into a new subdirectory, and return that path."""
    preserved_dir = _make_preserved_dir(folder)
    for part in _PARTS:
        with suppress(FileNotFoundError):
            (folder / part).rename(preserved_dir / part)
    return preserved_dir
