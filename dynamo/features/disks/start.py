"""Builds a node's disk list at startup, adding new directories from `node.disks`.

The setting never removes a disk. An empty directory is added only if it has never been a disk and
cannot be the mount point of an unmounted one.
"""

import secrets
from collections.abc import Iterable
from concurrent.futures import Future, wait
from pathlib import Path

import attrs

from dynamo.common.paths import exists, lexists
from dynamo.config import Config, ConfigError
from dynamo.config.first_start import other_seeds
from dynamo.config.member_settings import member_directory
from dynamo.errors import OperationRefused
from dynamo.features.disks import folders
from dynamo.features.disks.rules.changes import (
    check_new_folder,
    make_disk,
    measure_disks,
)
from dynamo.features.disks.rules.disk_list import (
    TIMED_OUT_PROBE,
    DiskList,
    DiskProbeResult,
    ListedDisk,
    recover_disks,
    update_paths_from_labels,
)
from dynamo.features.multicore.directories import find_used_indexes
from dynamo.kernel.storage.directory.opening import ACCEPT_LOSS_MARKER
from dynamo.kernel.storage.disk.files import make_private_directory, suggest_remedy
from dynamo.ops.capacity.fit import DiskUsage

PROBE_TIMEOUT_S = 5.0
"""The timeout for probing disks, in seconds."""

PROBE_WAITS_MAX = 12
"""How often the timeout starts while a probe waits for a CPU."""


@attrs.frozen
class StartupDisks:
    """The disks with which a node starts."""

    disk_list: DiskList | None
    """The node's disk list, or None if it stores everything in its data directory."""

    probes: dict[str, DiskProbeResult]

    warnings: tuple[str, ...]
    """Warnings about unusable entries in `node.disks`."""

    notes: tuple[str, ...] = ()
    """Advice about the entries whose disks were removed."""


def prepare_startup_disks(config: Config, *, is_dry_run: bool = False) -> StartupDisks:
    """Label the new disks of a node, store the list, and return it. Raise `ConfigError`."""
    try:
        stored_list = folders.read_disk_list(config.node.data_dir)
        if stored_list is None and not config.node.disks:
            return StartupDisks(None, {}, ())
        if not is_dry_run:
            make_private_directory(str(config.node.data_dir))
        return _DiskDiscovery(config, stored_list).run(is_dry_run)
    except OSError as error:
        problem = (
            f"{error.filename} cannot be used ({error.strerror}); {suggest_remedy(error.errno)}"
        )
        raise ConfigError("node.disks", problem) from None


def process_dirs_as_disks(data_dir: Path, indexes: Iterable[int]) -> DiskList:
    """Return the directories of a node's processes as disks without sizes."""
    disks = [
        ListedDisk(i, 0, i, str(member_directory(data_dir, i)), id=new_id() if i else "")
        for i in indexes
    ]
    return DiskList().put(*disks)


def new_id() -> str:
    return secrets.token_hex(8)


class _DiskDiscovery:
    def __init__(self, config: Config, stored_list: DiskList | None) -> None:
        self._config = config
        self._stored_list = stored_list
        self._node = config.node.name
        self._data_dir = config.node.data_dir
        self._configured_folders = [str(folder) for folder in config.node.disks]
        self._process_disks = process_dirs_as_disks(
            self._data_dir, (0, *find_used_indexes(self._data_dir))
        )
        disks = (*(stored_list.disks if stored_list else ()), *self._process_disks.disks)
        known_folders = [disk.folder for disk in disks if disk.folder]
        self._probes = _probe_all((*self._configured_folders, *known_folders, "/"))
        self._has_store = lexists(self._data_dir / "store")

    def run(self, is_dry_run: bool) -> StartupDisks:
        disk_list = self._stored_list or DiskList()
        if not disk_list.disks:
            disk_list = disk_list.put(*recover_disks(self._node, self._probes).values())
        disk_list = update_paths_from_labels(disk_list, self._node, self._probes)
        is_new = self._stored_list is None and not disk_list.disks
        is_first = is_new and not self._has_store
        warnings = []
        notes = []
        if is_new and self._has_store:
            disk_list = self._process_disks  # Their directories hold the existing data.
            if len(disk_list.disks) < self._config.node.processes:
                warning = (
                    "node.disks is not used until all of node.processes have their directories."
                )
                return StartupDisks(None, {}, (warning,))
        self._refuse_lost_directory(disk_list)
        for folder in self._configured_folders:
            if any(disk.folder == folder for disk in disk_list.disks):
                continue
            if folder in disk_list.seen:
                notes.append(self._describe_removed_disk(folder))
                continue
            try:
                disk_list = disk_list.put(self._admit_folder(disk_list, folder, is_first=is_first))
            except OperationRefused as refusal:
                if is_first:
                    raise ConfigError("node.disks", str(refusal)) from None
                warnings.append(f"A folder in node.disks is not used: {refusal}")
        if disk_list is self._process_disks:
            # The list may have been lost, so do not turn the data directory into a disk.
            return StartupDisks(None, {}, tuple(warnings), tuple(notes))
        if not is_dry_run:
            disk_list = self._label_new_disks(disk_list)
            folders.update_disk_list(self._data_dir, lambda _: disk_list)
        return StartupDisks(disk_list, self._probes, tuple(warnings), tuple(notes))

    def _describe_removed_disk(self, folder: str) -> str:
        return (
            f"{folder} is no longer a disk of {self._node}. Delete its entry from node.disks. To "
            f"use it again instead, run `dynamo disk add {self._node} {folder}`."
        )

    def _refuse_lost_directory(self, disk_list: DiskList) -> None:
        """Fail if the data directory may be unmounted, rather than generate new secrets."""
        has_files = any(d.folder and self._probes[d.folder].has_store for d in disk_list.disks)
        consent = self._data_dir / ACCEPT_LOSS_MARKER
        if has_files and not (self._has_store or other_seeds(self._config) or exists(consent)):
            raise ConfigError(
                "node.data_dir",
                f"{self._data_dir} has no store, but the disks of this node have files. If that "
                "folder is on a disk of its own, mount that. Only if it is permanently "
                "lost, give the node the cluster.secret that it had, run `touch "
                f"{consent}`, and start again",
            )

    def _admit_folder(self, disk_list: DiskList, folder: str, *, is_first: bool) -> ListedDisk:
        """Return a new disk for an entry of `node.disks`. Raises `OperationRefused`."""
        add_command = f"`dynamo disk add {self._node} {folder}`"
        if folder == str(self._data_dir):
            return make_disk(disk_list, folder, "", ())
        check_new_folder(folder, self._node, self._probes[folder])
        system_ids = {self._probes[path].own_file_system for path in ("/", str(self._data_dir))}
        mounted_folders = [
            path
            for path in self._configured_folders
            if self._probes[path].file_system not in system_ids
        ]
        # Allow a trial setup in which no directory has its own file system.
        if folder not in mounted_folders and (mounted_folders or not is_first):
            raise OperationRefused(
                "bad_folder",
                f"{folder} is on the system's disk, so its own disk may not be mounted. Mount it. "
                f"To use it anyway, remove it from node.disks and run {add_command} with --force.",
            )
        return make_disk(disk_list, folder, new_id(), ())

    def _label_new_disks(self, disk_list: DiskList) -> DiskList:
        """Measure and label the new disks."""
        probes = {d.index: self._probes[d.folder] for d in disk_list.disks if d.folder}
        new_indexes = [
            disk.index for disk in disk_list.active_disks if disk.folder and not disk.size
        ]
        usages = {
            index: DiskUsage(probe.file_system, probe.size if probe.has_store else probe.free, 0)
            for index, probe in probes.items()
        }
        disk_list = measure_disks(
            disk_list, usages, {usages[index].file_system for index in new_indexes}
        )
        for disk in disk_list.disks:
            if disk.index and disk.index in new_indexes:
                folders.write_label(disk.folder, disk.label(self._node))
                self._probes[disk.folder] = folders.probe_folder(disk.folder)
        return disk_list


def _probe_all(paths: Iterable[str]) -> dict[str, DiskProbeResult]:
    probes = {path: Future[DiskProbeResult]() for path in paths}
    for path, probe in probes.items():
        folders.probe_in_thread(path, probe.set_result)
    for _ in range(PROBE_WAITS_MAX):
        wait(probes.values(), PROBE_TIMEOUT_S)
        if not any(folders.is_probe_starved(path) for path in probes if not probes[path].done()):
            break
    return {
        path: probe.result() if probe.done() else TIMED_OUT_PROBE for path, probe in probes.items()
    }
