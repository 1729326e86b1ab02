"""The label of a data directory: to which store its chunks belong, and to which state of it.

`store` and `chunks` may lie on two disks, and be mounted, copied and restored one without the
other. A store proves that a chunk is not needed only if it is the store that has last used the
chunks. So each start writes a random text into both, and the label follows the store's commits.

The label is the name of an empty folder in `chunks/label`. So every file in `chunks` is a chunk,
and the label can change on a full disk. If it gets lost, the next start is only more careful.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote, unquote

from dynamo.runtime.atomic_file import replace_file, sync_directory

LABEL = "chunks/label"

MEMBERS = "members"
"""The file with the members that the store remembers. With it, a node that has lost its store knows
that it is not alone, and finds the others."""

MEMBERS_BYTES_MAX = 4 << 20


class ChunkLabel(NamedTuple):
    """The parts of the label, which has commas between them."""

    node: str

    store: str
    """A random text that the store keeps for all its life. Its copies have it too."""

    run: str
    """The random text of the last start. It is empty while the store may not know all chunks."""

    commit: int
    """A commit that the store has reached."""


def read_label(where: Path) -> ChunkLabel | None:
    """Return the label of a data directory, or None if it is missing or damaged."""
    try:
        # A copy over an older one leaves several. Nothing tells then which chunks are known.
        names = [map(unquote, name.split(",")) for name in os.listdir(where / LABEL)]
        labels = [ChunkLabel(node, store, run, int(commit)) for node, store, run, commit in names]
        latest = max(labels, key=lambda label: label.commit)
    except (OSError, ValueError):
        return None
    return latest if len(labels) == 1 else latest._replace(run="")


def read_members(where: Path) -> bytes:
    """Return the content of the file `MEMBERS`, or b"" if it cannot be read."""
    with suppress(OSError), open(where / MEMBERS, "rb") as file:
        return file.read(MEMBERS_BYTES_MAX)
    return b""


class Labeller:
    """Keeps the label and the members of a data directory equal to what `present` returns."""

    def __init__(self, where: Path, present: Callable[[], tuple[ChunkLabel, bytes]]) -> None:
        self._where, self._present = where, present
        self._members = read_members(where)

    def write(self) -> None:
        """Write what has changed. This blocks, and one thread at a time may call it."""
        label, members = self._present()
        with suppress(OSError):
            self._rename(",".join(quote(str(part), safe="") for part in label))
        if members and members != self._members:
            with suppress(OSError):  # The next call tries again.
                replace_file(self._where / MEMBERS, members)
                self._members = members

    def _rename(self, name: str) -> None:
        folder = self._where / LABEL
        folder.mkdir(exist_ok=True)
        others = os.listdir(folder)
        if others == [name]:
            return
        if name in others:
            others.remove(name)
        elif others:
            (folder / others.pop()).rename(folder / name)
        else:
            (folder / name).mkdir()
        for other in others:
            (folder / other).rmdir()
        sync_directory(str(folder))
