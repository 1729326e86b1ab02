"""The label that ties a chunk directory to one store and its commit number.

`store/` and `chunks/` can be mounted, copied and restored independently. A missing reference only
proves a chunk unused if this store was the last to use the chunks. Each startup therefore writes a
random id to both, and the label tracks the store's commits.

The label is the name of an empty directory in `chunks/label`, so it can change on a full disk.
Losing it only triggers an audit.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote, unquote

from dynamo.common.atomic_file import replace_file, sync_directory

LABEL_FOLDER = "chunks/label"

MEMBERS_FILE = "members"
"""The file that lists the known members, so that a node that lost its store can find its
cluster."""

MEMBERS_BYTES_MAX = 4 << 20


class ChunkDirectoryLabel(NamedTuple):
    """The comma-separated fields of the label."""

    node: str

    store: str
    """The store's permanent random id, which copies of the store share."""

    run: str
    """The random id of the last startup. Empty while the chunks need an audit."""

    commit: int
    """A lower bound on the store's commit number."""


def read_label(data_dir: Path) -> ChunkDirectoryLabel | None:
    """Return the label of a data directory, or None if it is missing or damaged."""
    try:
        # Restoring over an existing directory leaves several labels, which forces an audit.
        names = [map(unquote, name.split(",")) for name in _list_labels(data_dir / LABEL_FOLDER)]
        labels = [
            ChunkDirectoryLabel(node, store, run, int(commit)) for node, store, run, commit in names
        ]
        latest_label = max(labels, key=lambda label: label.commit)
    except OSError, ValueError:
        return None
    return latest_label if len(labels) == 1 else latest_label._replace(run="")


def read_members(data_dir: Path) -> bytes:
    """Return the content of the file `MEMBERS_FILE`, or b"" if it cannot be read."""
    with suppress(OSError), open(data_dir / MEMBERS_FILE, "rb") as file:
        return file.read(MEMBERS_BYTES_MAX)
    return b""


def write_label(
    data_dir: Path, label: ChunkDirectoryLabel, members: bytes, *, sync: bool = True
) -> None:
    """Rewrite the label, and with `sync` the members file, if changed. Blocks; not thread-safe."""
    with suppress(OSError):
        _rename_label(
            data_dir / LABEL_FOLDER, ",".join(quote(str(field), safe="") for field in label), sync
        )
    if sync and members and members != read_members(data_dir):
        with suppress(OSError):  # The next call tries again.
            replace_file(data_dir / MEMBERS_FILE, members)


def _list_labels(folder: Path) -> list[str]:
    """Skip foreign files, such as `@eaDir`, or the `._NAME` that macOS adds beside each name."""
    return [name for name in os.listdir(folder) if "," in name and not name.startswith("._")]


def _rename_label(folder: Path, name: str, sync: bool) -> None:
    folder.mkdir(exist_ok=True)
    old_names = _list_labels(folder)
    if old_names == [name]:
        return
    if name in old_names:
        old_names.remove(name)
    elif old_names:
        (folder / old_names.pop()).rename(folder / name)
    else:
        (folder / name).mkdir()
    for old_name in old_names:
        (folder / old_name).rmdir()
    if sync:
        sync_directory(str(folder))
