"""Detects a missing process directory in a single-host cluster.

An empty member normally recovers from other hosts. Without any, it would return 404 for its files,
although its disk may just be unmounted. Each process therefore lists the others in a marker file,
which `open_directory` checks before creating a new store.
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
"""The marker file. It lists the members whose files have no other replica, one per line."""


def maintain_marker(config: Config, view: Membership, in_thread: Run) -> None:
    """Write this process's marker file, and update it on every ring change."""
    noted, writing = view.layout, DeferredLock()

    def note() -> None:
        nonlocal noted
        if view.layout is not noted:
            noted = view.layout
            writing.run(in_thread, partial(write_marker, config, noted))

    view.watch_ring(note)
    write_marker(config, noted)


def write_marker(config: Config, layout: Layout) -> None:
    """List the other processes in the marker file, or delete it if the ring has other hosts."""
    node, names = config.node, [member.name for member in layout.members]
    is_part = node.name in names and hosts_of(names) == [node.host]
    others = [name for name in names if is_part and name != node.name]
    with suppress(OSError):  # The self-check reports a disk that cannot be written.
        if not others:
            (node.data_dir / OTHER_PARTS).unlink(missing_ok=True)
        elif others != _read_marker(node.data_dir):
            replace_file(node.data_dir / OTHER_PARTS, "\n".join([*others, ""]).encode())


def is_missed_by_others(config: Config) -> bool:
    """Return True if a marker file shows that this process had the only replica of some files."""
    node = config.node
    if node.process and _read_marker(node.data_dir):
        return True  # On a separate disk, only the process's own marker is available.
    first = node.data_dir.parent if node.process else node.data_dir
    folders = (member_directory(first, index) for index in range(PROCESSES_MAX))
    return any(node.name in _read_marker(folder) for folder in folders)


def _read_marker(folder: Path) -> list[str]:
    with suppress(OSError):
        return (folder / OTHER_PARTS).read_bytes().decode(errors="replace").splitlines()
    return []
