"""The note by which the processes of a host without others miss each other's directories.

An empty member takes its place in the ring, and gets its files from other hosts. If there are none,
it would answer 404 for its part of the files, although its disk may only be unmounted. So each
process of such a host names the others in a file, and `open_directory` looks there
before it makes a new store.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from pathlib import Path

from twisted.internet.defer import DeferredLock

from dynamo.config import Config
from dynamo.config.member_settings import member_directory
from dynamo.kernel.hosts import PROCESSES_MAX, hosts_of
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.runtime.atomic_file import replace_file
from dynamo.runtime.worker_threads import Run

OTHER_PARTS = "other_parts"
"""The file that names the members whose files have no other copy, one on each line."""


def keep_note(config: Config, view: Membership, in_thread: Run) -> None:
    """Keep the note of a process up to date from now on."""
    noted, writing = view.layout, DeferredLock()

    def note() -> None:
        nonlocal noted
        if view.layout is not noted:
            noted = view.layout
            writing.run(in_thread, partial(write_note, config, noted))

    view.watch_ring(note)
    write_note(config, noted)


def write_note(config: Config, layout: Layout) -> None:
    """Name the other processes if the ring has no other host. Otherwise delete the note."""
    node, names = config.node, [member.name for member in layout.members]
    is_part = node.name in names and hosts_of(names) == [node.host]
    others = [name for name in names if is_part and name != node.name]
    with suppress(OSError):  # The self-check reports a disk that cannot be written.
        if not others:
            (node.data_dir / OTHER_PARTS).unlink(missing_ok=True)
        elif others != _read_note(node.data_dir):
            replace_file(node.data_dir / OTHER_PARTS, "\n".join([*others, ""]).encode())


def is_missed_by_others(config: Config) -> bool:
    """Return True if a note says that this process has the only copies of files."""
    node = config.node
    if node.process and _read_note(node.data_dir):
        return True  # On a disk, its own note is the only one nearby.
    first = node.data_dir.parent if node.process else node.data_dir
    folders = (member_directory(first, index) for index in range(PROCESSES_MAX))
    return any(node.name in _read_note(folder) for folder in folders)


def _read_note(folder: Path) -> list[str]:
    with suppress(OSError):
        return (folder / OTHER_PARTS).read_bytes().decode(errors="replace").splitlines()
    return []
