"""Blocking I/O for disk labels and the node's disk list."""

import errno
import fcntl
import os
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Protocol

import msgspec

from dynamo.common.atomic_file import is_leftover_temp_file, replace_file
from dynamo.common.paths import is_dir
from dynamo.config.member_settings import member_directory
from dynamo.errors import DynamoError
from dynamo.features.disks.rules.disk_list import DiskList, DiskProbeResult, Label
from dynamo.features.multicore.directories import find_used_indexes
from dynamo.kernel.storage.disk.files import disk_space, drop_cache
from dynamo.kernel.storage.disk.label import read_label
from dynamo.kernel.storage.disk.mount_points import find_unmounted
from dynamo.runtime.blocked_threads import read_io_wait
from dynamo.runtime.systemd_sandbox import DYNAMIC_USER_IDS, find_protecting_unit

LABEL = "disk.json"
"""The label file in each disk's directory."""

LIST = "disks.json"
"""The disk list file in the node's data directory."""


_NO_DATA = frozenset((LABEL, f"{LABEL}.new", "lost+found"))


class DiskFileOperations(Protocol):
    """The file system operations of a disk change, which the simulator replaces."""

    def probe_in_thread(
        self, folder: str, on_result: Callable[[DiskProbeResult], object]
    ) -> None: ...

    def is_probe_starved(self, folder: str) -> bool: ...

    def write_label(self, folder: str, label: Label) -> None: ...

    def read_disk_list(self, data_dir: Path) -> DiskList | None: ...

    def update_disk_list(
        self, data_dir: Path, change: Callable[[DiskList | None], DiskList]
    ) -> DiskList: ...


def probe_folder(folder: str, *, is_suspect: bool = False) -> DiskProbeResult:
    """Probe a directory's label, contents and free space. Blocks forever if the disk hangs."""
    if is_suspect:  # The page cache may hold a misread.
        drop_cache(os.path.join(folder, LABEL))
    try:
        names = {name for name in os.listdir(folder) if not is_leftover_temp_file(name)}
        chunks_dir = os.path.join(folder, "chunks")
        content_dir = chunks_dir if "chunks" in names and is_dir(chunks_dir) else folder
        space = disk_space(content_dir)
        label = _read_label(Path(folder)) if LABEL in names else None
        chunks_label = read_label(Path(folder)) if label is None else None
        is_read_only = bool(os.statvfs(folder).f_flag & os.ST_RDONLY)
        return DiskProbeResult(
            label=label,
            member="" if chunks_label is None else chunks_label.node,
            has_store="store" in names,
            is_empty=names <= _NO_DATA,
            is_read_only=is_read_only,
            is_writable=os.access(folder, os.W_OK | os.X_OK),
            protecting_unit=find_protecting_unit(folder) if is_read_only or label is None else "",
            has_dynamic_user=os.getuid() in DYNAMIC_USER_IDS,
            file_system=_identify(content_dir),
            own_file_system=_identify(folder),
            size=space.size,
            free=space.free,
            unmounted="" if LABEL in names else find_unmounted(Path(folder)),
        )
    except OSError as error:
        is_missing = error.errno == errno.ENOENT
        return DiskProbeResult(
            fault="is missing" if is_missing else f"cannot be read ({error.strerror})"
        )


def probe_in_thread(
    folder: str, on_result: Callable[[DiskProbeResult], object], *, is_suspect: bool = False
) -> None:
    """Probe a directory in a daemon thread, and pass the result to `on_result`."""
    threading.Thread(
        target=lambda: on_result(probe_folder(folder, is_suspect=is_suspect)),
        name=f"disk {folder}",
        daemon=True,
    ).start()


def is_probe_starved(folder: str) -> bool:
    """Return True if a directory's unfinished probes wait for a CPU, and not for the disk."""
    threads = [thread for thread in threading.enumerate() if thread.name == f"disk {folder}"]
    waits = [thread.native_id and read_io_wait(thread.native_id) for thread in threads]
    return set(waits) == {None}


def _identify(folder: str) -> str:
    return disk_space(folder).id or str(os.stat(folder).st_dev)


def _read_label(folder: Path) -> Label | None:
    with suppress(ValueError):
        return msgspec.json.decode((folder / LABEL).read_bytes(), type=Label)
    return None


def write_label(folder: str, label: Label) -> None:
    _write_json(Path(folder) / LABEL, label)


def delete_label(folder: str) -> None:
    (Path(folder) / LABEL).unlink(missing_ok=True)


def require_label(folder: Path, disk_id: str) -> None:
    """Raise `DynamoError` unless the disk is mounted, to keep data off an empty mount point."""
    label = probe_folder(str(folder)).label
    if label is None or label.id != disk_id:
        raise DynamoError(f"{folder} does not contain the expected disk. Mount it.")


def read_disk_list(data_dir: Path) -> DiskList | None:
    """Return the list of a node's disks, or None if it has none. A damaged one counts as empty."""
    try:
        return msgspec.json.decode((data_dir / LIST).read_bytes(), type=DiskList)
    except FileNotFoundError, NotADirectoryError:
        return None
    except ValueError:
        return DiskList()


def list_member_dirs(data_dir: Path) -> list[Path]:
    """Return the directories of all processes of a host."""
    disk_list = read_disk_list(data_dir)
    if disk_list is None:
        indexes = sorted(find_used_indexes(data_dir))
        return [data_dir, *(member_directory(data_dir, i) for i in indexes)]
    return [data_dir, *(Path(disk.folder) for disk in disk_list.disks if disk.folder)]


def update_disk_list(data_dir: Path, change: Callable[[DiskList | None], DiskList]) -> DiskList:
    """Apply `change` to the stored disk list under a file lock, and return the result."""
    fd = os.open(data_dir, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        with suppress(OSError):  # Some network file systems lock files only.
            fcntl.flock(fd, fcntl.LOCK_EX)
        old_list = read_disk_list(data_dir)
        if (new_list := change(old_list)) != old_list:
            _write_json(data_dir / LIST, new_list)
        return new_list
    finally:
        os.close(fd)


def _write_json(file: Path, content: msgspec.Struct) -> None:
    text = msgspec.json.format(msgspec.json.encode(content)) + b"\n"
    replace_file(file, text, owner_of=file.parent)
