"""Detects a missing process directory or disk that has the only replica of some files.

An empty member normally recovers from other hosts. Without any, or with a replication factor of 1,
it would return 404 for its files, although its disk may just be unmounted or half copied. Each
process therefore lists the others in a marker file, which is checked before a store is created.
"""

from contextlib import suppress
from functools import partial
from pathlib import Path

from dynamo.common.atomic_file import replace_file
from dynamo.common.paths import ABSENT_ERRORS
from dynamo.config import Config
from dynamo.config.member_settings import member_directory
from dynamo.kernel.hosts import PROCESSES_MAX, host_of
from dynamo.kernel.membership.membership import Membership
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.runtime.locks import Lock
from dynamo.runtime.worker_threads import Executor

OTHER_PARTS = "other_parts"
"""The marker file. It lists the members whose files have no other replica, one per line."""


def maintain_marker(
    config: Config, view: Membership, buckets: BucketTable, in_thread: Executor
) -> None:
    """Write this process's marker file, and update it when the ring or a bucket changes."""

    def read_state() -> tuple[Layout, bool]:
        return view.layout, 1 in buckets.copy_counts(config.replication.n)

    written_state = read_state()
    write_lock = Lock()

    def update_marker() -> None:
        nonlocal written_state
        if read_state() != written_state:
            written_state = read_state()
            write_lock.run(in_thread, partial(write_marker, config, *written_state))

    def on_bucket_changed(bucket: Bucket) -> None:
        if not bucket.is_system_entry and (written_state[1] or bucket.properties.n == 1):
            update_marker()

    view.watch_ring(update_marker)
    buckets.watchers.append(on_bucket_changed)
    write_marker(config, *written_state)


def write_marker(config: Config, layout: Layout, has_single_copies: bool = False) -> None:
    """List the other processes in the marker file, or delete it if other hosts have replicas."""
    node = config.node
    ring_names = [member.name for member in layout.members]
    host_names = [name for name in ring_names if host_of(name) == node.host]
    has_only_replicas = node.name in host_names and (has_single_copies or host_names == ring_names)
    other_names = [name for name in host_names if has_only_replicas and name != node.name]
    with suppress(OSError):  # The self-check reports a disk that cannot be written.
        if not other_names:
            (node.data_dir / OTHER_PARTS).unlink(missing_ok=True)
        elif other_names != _read_marker(node.data_dir):
            replace_file(node.data_dir / OTHER_PARTS, "\n".join([*other_names, ""]).encode())


def may_hold_only_replica(config: Config, host_directory: Path | None = None) -> bool:
    """Return True if, by the marker files, this process may have had the only replica of a file."""
    node = config.node
    if node.process and _read_marker(node.data_dir) != []:
        return True
    primary_dir = host_directory or (node.data_dir.parent if node.process else node.data_dir)
    markers = (_read_marker(member_directory(primary_dir, index)) for index in range(PROCESSES_MAX))
    return any(names is None or node.name in names for names in markers)


def _read_marker(folder: Path) -> list[str] | None:
    """Return the names in a marker file, or None if it is unreadable."""
    try:
        return (folder / OTHER_PARTS).read_bytes().decode(errors="replace").splitlines()
    except ABSENT_ERRORS:
        return []
    except OSError:
        return None
