"""Records whether a member's database could be recovered, and finds those that nobody uses."""

from collections.abc import Collection, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from shlex import quote

from dynamo.api.problems import Remedy
from dynamo.common.atomic_file import sync_directory
from dynamo.common.paths import exists
from dynamo.errors import StorageFault
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.hosts import host_of, process_index_of
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.settings import NodeConfig, Settings
from dynamo.kernel.storage.directory import store_link
from dynamo.kernel.storage.directory.store_link import DISK_FILE, REPLICATED_FILE, STORE
from dynamo.kernel.storage.disk.files import check_unlocked
from dynamo.kernel.storage.disk.mount_points import find_mount_point
from dynamo.ops.problems.rules.snapshot import Problem
from dynamo.runtime.repeater import Repeater

POLL_S = 10.0


class MetadataDirWatcher:
    """Implements `ProblemSource`. It does nothing without `node.metadata_dir`."""

    def __init__(self, kernel: Kernel, settings: Settings) -> None:
        self._kernel = kernel
        self._settings = settings
        self._repeater = Repeater(kernel.env.reactor, self._refresh)
        self._is_replicated = False
        self._unused_stores: dict[Path, Path | None] = {}

    def start(self) -> None:
        if self._settings.node.metadata_dir is not None:
            self._kernel.cluster.view.watch_ring(self._repeater.wake)
            self._kernel.storage.buckets.watchers.append(self._on_bucket_changed)
            self._repeater.wake()

    def stop(self) -> None:
        self._repeater.stop()

    def problems(self) -> Iterator[Problem]:
        host = self._settings.node.host
        for path, disk in self._unused_stores.items():
            yield Problem(
                "metadata_leftover",
                "note",
                f"{host}:{path}",
                f"{host} no longer uses the database {path}{f' of {disk}' if disk else ''}.",
                "It takes space, and has the names and small files of that disk, including those "
                "that were deleted since. A salvage of that disk needs it.",
                (Remedy("Once no files are missing, delete it.", f"rm -r {quote(str(path))}"),),
            )

    def _on_bucket_changed(self, bucket: Bucket) -> None:
        if not bucket.is_system_entry and (bucket.properties.n == 1 or not self._is_replicated):
            self._repeater.wake()

    async def _refresh(self) -> float | None:
        kernel, node = self._kernel, self._settings.node
        layout = kernel.cluster.view.layout
        if not layout.version:
            return None  # A new database knows nothing yet, and the file keeps it from founding.
        copy_counts = kernel.storage.buckets.copy_counts(self._settings.replication.n)
        has_other_hosts = any(host_of(member.name) != node.host for member in layout.members)
        self._is_replicated = has_other_hosts and 1 not in copy_counts
        processes = {
            *map(process_index_of, layout.members_of(node.host)),
            *(disk.index for disk in kernel.env.disks.entries),
        }
        with suppress(OSError):  # The self-check reports a disk that fails.
            await kernel.env.in_thread(partial(record_replication, node, self._is_replicated))
            self._unused_stores = await kernel.env.in_thread(
                partial(find_unused_stores, node, processes)
            )
        return POLL_S


def record_replication(node: NodeConfig, is_replicated: bool) -> None:
    """Write or remove `REPLICATED_FILE`. Blocks, and raises `OSError`."""
    file = node.data_dir / REPLICATED_FILE
    store_dir = node.data_dir / STORE
    if not is_replicated:
        if exists(file):
            file.unlink()
            sync_directory(node.data_dir)
    elif store_link.has_database(store_dir):  # The mount point must be that of the database.
        store_link.write_path(file, find_mount_point(store_dir))


def find_unused_stores(node: NodeConfig, processes: Collection[int]) -> dict[Path, Path | None]:
    """Return the unused stores that this process reports, each with its former disk. Blocks.

    Only a process knows which of the stores with its number it uses. The primary reports the
    numbers that no process has.
    """
    own_store = store_link.read_link(node.data_dir / STORE)
    if own_store is None or not store_link.has_database(own_store):
        return {}
    unused_stores = {}
    for store in store_link.list_stores(own_store.parent):
        reporter = store.process if store.process in processes else 0
        if store.host == node.host and reporter == node.process and store.path != own_store:
            with suppress(StorageFault):
                check_unlocked(str(store.path))
                unused_stores[store.path] = store_link.read_path(store.path / DISK_FILE)
    return unused_stores
