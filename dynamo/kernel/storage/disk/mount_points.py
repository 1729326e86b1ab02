"""Tells where a directory is mounted, and whether it should be."""

import os
from contextlib import suppress
from pathlib import Path

FSTAB = "/etc/fstab"


def find_mount_point(folder: Path) -> Path:
    """Return the outermost ancestor on the file system of an existing directory.

    The bind mounts by which a sandbox makes a directory writable do not count.
    """
    folder = folder.resolve()
    device = folder.stat().st_dev
    while folder != folder.parent and folder.parent.stat().st_dev == device:
        folder = folder.parent
    return folder


def find_unmounted(folder: Path) -> str:
    """Return a mount point in /etc/fstab that contains the directory but is not mounted, or ""."""
    with suppress(OSError), open(FSTAB, errors="replace") as lines:
        for fields in (line.partition("#")[0].split() for line in lines):
            mount_point = fields[1].replace("\\040", " ") if len(fields) > 2 else ""
            # `ismount` does not detect bind mounts within one file system.
            is_disk = mount_point.startswith("/") and "bind" not in "".join(fields[3:4])
            if is_disk and folder.is_relative_to(mount_point) and not os.path.ismount(mount_point):
                return mount_point
    return ""
