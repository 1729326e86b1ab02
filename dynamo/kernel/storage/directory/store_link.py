"""The link by which a member's `store` lives in `node.metadata_dir`.

    /mnt/a/store  ->  /ssd/dynamo/n1.2.5f0c9a1e.store

The name has the host, the process number and a random part, so a later disk with the same number
never gets this database. It outlives a replacement of the SSD. If the old SSD returns, its database
is therefore found, and the chunks' label shows that it is outdated.
"""

import os
import re
import shutil
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from dynamo.common.atomic_file import replace_file, sync_directory
from dynamo.common.paths import lexists, list_matching
from dynamo.kernel.storage.disk.lmdb_opening import DATA_FILE

STORE = "store"

DISK_FILE = "disk"
"""The file in a linked store with the path of the directory that last used it."""

REPLICATED_FILE = "replicated"
"""This file in a member's directory says that other hosts have replicas of all its files. It holds
the mount point of `node.metadata_dir`."""

_NAME = re.compile(r"(.+)\.([0-9]+)\.[0-9a-f]{8}\.store")


class LinkedStore(NamedTuple):
    """A directory in `node.metadata_dir`."""

    path: Path
    host: str
    process: int


def name_store(host: str, process: int, token: bytes) -> str:
    return f"{host}.{process + 1}.{token.hex()}.store"


def parse_store(path: Path) -> LinkedStore | None:
    match = _NAME.fullmatch(path.name)
    return LinkedStore(path, match[1], int(match[2]) - 1) if match else None


def list_stores(metadata_dir: Path) -> list[LinkedStore]:
    """Return the stores that have a database."""
    stores = filter(None, map(parse_store, list_matching(metadata_dir, "*.store")))
    return [store for store in stores if has_database(store.path)]


def has_database(store_dir: Path) -> bool:
    return lexists(store_dir / DATA_FILE)


def read_link(link: Path) -> Path | None:
    """Return the target of a link that a node has made. Any other is the operator's."""
    if not (lexists(link) and link.is_symlink()):
        return None
    target = link.parent / link.readlink()
    return target if parse_store(target) else None


def write_link(link: Path, target: Path) -> None:
    """Create or redirect a link, atomically and durably."""
    new_link = link.with_name(f".{link.name}.new")
    new_link.unlink(missing_ok=True)
    new_link.symlink_to(target)
    new_link.replace(link)
    sync_directory(link.parent)


def remove_store(path: Path) -> None:
    """Delete a store's directory, or a node's link together with its target."""
    target = read_link(path)
    (path / DATA_FILE).unlink(missing_ok=True)  # The other files tell whether it may be deleted.
    with suppress(FileNotFoundError):
        shutil.rmtree(target or path)
    path.unlink(missing_ok=True)


def read_path(file: Path) -> Path | None:
    """Return the path in `DISK_FILE` or `REPLICATED_FILE`, or None if it cannot be read."""
    with suppress(OSError):
        return Path(os.fsdecode(file.read_bytes().removesuffix(b"\n")))
    return None


def write_path(file: Path, path: Path) -> None:
    if read_path(file) != path:
        replace_file(file, os.fsencode(path) + b"\n")
