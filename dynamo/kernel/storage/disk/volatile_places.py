"""Recognizes the places whose files do not survive a restart, so that no store moves there."""

import os
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import PurePath
from typing import NamedTuple

from dynamo.runtime.systemd_sandbox import MOUNTS

TEMPORARY_FOLDERS = ("/tmp", "/var/tmp")
SYSTEM_MEMORY_FOLDERS = ("/dev/shm", "/run")
MEMORY_TYPES = ("tmpfs", "ramfs", "devtmpfs", "rootfs")
MEMORY_DEVICES = ("/dev/ram", "/dev/zram")
LAYER_TYPES = ("overlay", "aufs", "fuse.fuse-overlayfs")

IN_MEMORY = "in memory, which a power failure erases"
IN_LAYER = "in a container's own layer, which is deleted with the container"


class Mount(NamedTuple):
    device: str
    root: PurePath
    """The directory of the file system that is mounted, which is not "/" for a bind mount."""

    path: PurePath
    type: str
    source: str


def find_added_risk(spare_dir: str, store_dir: str) -> str:
    """Return how `spare_dir` is less durable than `store_dir`, worded to follow "is", or ""."""
    return next(iter(_list_added_risks(spare_dir, [store_dir], TEMPORARY_FOLDERS)), "")


def find_added_system_risk(folder: str, other_folders: Iterable[str]) -> str:
    """Like `find_added_risk`, but accept a RAM disk that the operator has made, as for a test."""
    risks = _list_added_risks(folder, other_folders, TEMPORARY_FOLDERS + SYSTEM_MEMORY_FOLDERS)
    return next((risk for risk in risks if risk != IN_MEMORY), "")


def _list_added_risks(
    folder: str, other_folders: Iterable[str], temporary_folders: Iterable[str]
) -> list[str]:
    mounts: list[Mount] = []
    with suppress(FileNotFoundError):  # Only Linux has this file.
        mounts = parse_mounts(os.fsdecode(MOUNTS.read_bytes()))
    emptied = [PurePath(os.path.realpath(path)) for path in temporary_folders]
    own_risks, *other_risks = (
        list_risks(PurePath(os.path.realpath(path)), mounts, emptied)
        for path in (folder, *other_folders)
    )
    return [risk for risk in own_risks if not any(risk in risks for risks in other_risks)]


def parse_mounts(text: str) -> list[Mount]:
    """Parse the format of `/proc/self/mountinfo`."""
    mounts = []
    for line in filter(None, text.split("\n")):
        fields = [
            re.sub(r"\\([0-7]{3})", lambda escape: chr(int(escape[1], 8)), field)
            for field in line.split(" ")
        ]
        _, _, device, root, path = fields[:5]
        _, kind, source, *_ = fields[fields.index("-", 5) :]
        mounts.append(Mount(device, PurePath(root), PurePath(path), kind, source))
    return mounts


def list_risks(
    path: PurePath, mounts: Sequence[Mount], temporary_folders: Iterable[PurePath]
) -> list[str]:
    """Return the reasons why files at a path without links may disappear."""
    risks = []
    aliases = [path]
    if mount := _find_mount(path, mounts):
        if mount.type in MEMORY_TYPES or mount.source.startswith(MEMORY_DEVICES):
            risks.append(IN_MEMORY)
        if mount.type in LAYER_TYPES:
            risks.append(IN_LAYER)
        # A bind mount gives the same directory a second path.
        inner_path = mount.root / path.relative_to(mount.path)
        aliases += [
            other.path / inner_path.relative_to(other.root)
            for other in mounts
            if other.device == mount.device and inner_path.is_relative_to(other.root)
        ]
    return risks + [
        f"below {folder}, which the system empties"
        for folder in temporary_folders
        if any(alias.is_relative_to(folder) for alias in aliases)
    ]


def _find_mount(path: PurePath, mounts: Sequence[Mount]) -> Mount | None:
    """Return the mount that holds a path. Of several at one mount point, the last is visible."""
    candidates = [mount for mount in reversed(mounts) if path.is_relative_to(mount.path)]
    return max(candidates, key=lambda mount: len(mount.path.parts), default=None)
