"""Identifies the file system and the disk below a directory, alike for all processes of a machine.

An id contains the kernel's boot id. Containers share that, and cloned machines do not, although
their device numbers and the UUIDs of their file systems are equal.
"""

import os
from contextlib import suppress
from functools import cache
from pathlib import Path

from dynamo.common.paths import exists, list_matching

BLOCK_DEVICES = Path("/sys/dev/block")


def identify_file_system(path: str) -> str:
    """Return the id of the file system with this path, or "" if the machine has no boot id."""
    return _boot_id() and f"{_boot_id()}-{os.stat(path).st_dev:x}"


def identify_devices(path: str) -> set[str]:
    """Return the id of a path's file system, and that of its disk if the kernel names one."""
    ids = set()
    with suppress(OSError):
        if file_system := identify_file_system(path):
            ids.add(file_system)
            number = os.stat(path).st_dev
            disk = _find_disk(BLOCK_DEVICES / f"{os.major(number)}:{os.minor(number)}")
            ids.add(f"{_boot_id()}/{disk}")
    return ids


def _find_disk(device: Path) -> str:
    """Follow partitions and volumes down to a disk, or to a device that spans several."""
    device = device.resolve(strict=True)
    if exists(device / "partition"):
        return _find_disk(device.parent)
    disks = set(map(_find_disk, list_matching(device / "slaves", "*")))
    return disks.pop() if len(disks) == 1 else device.name


@cache
def _boot_id() -> str:
    with suppress(OSError), open("/proc/sys/kernel/random/boot_id") as file:
        return file.read(13).replace("-", "")
    return ""
