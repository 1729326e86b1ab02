"""Finds out whether the systemd unit of this process makes a path read-only.

systemd applies `ProtectSystem=` and `ProtectHome=` to the mounts that exist when a service starts.
A disk that is mounted later is writable until the next restart, so only the unit's files can tell
what will become of it. See systemd.exec(5).
"""

import os
import re
import shlex
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path, PurePath

from dynamo.common.paths import lexists, list_matching
from dynamo.text.systemd import suggest_unit_change

CGROUPS = Path("/proc/self/cgroup")
MOUNTS = Path("/proc/self/mountinfo")
UNIT_FOLDERS = tuple(
    Path(top, "systemd/system") for top in ("/etc", "/run", "/usr/local/lib", "/usr/lib", "/lib")
)
"""In the order of their precedence."""

SYSTEM_FOLDERS = ("/usr", "/boot", "/efi", "/etc")
"""What `ProtectSystem=full` makes read-only."""

HOME_FOLDERS = ("/home", "/root", "/run/user")
DYNAMIC_USER_IDS = range(61184, 65520)

_TRUE = ("1", "yes", "true", "on")
_WRITABLE_SETTINGS = {
    "ReadWritePaths": "/",
    "ReadWriteDirectories": "/",
    "BindPaths": "/",
    "StateDirectory": "/var/lib",
    "LogsDirectory": "/var/log",
    "CacheDirectory": "/var/cache",
    "RuntimeDirectory": "/run",
}
"""The settings that make paths writable, and the folders to which those are relative."""

UnitSettings = Mapping[str, Sequence[str]]
"""The words that are assigned to each setting, in order."""


def find_protecting_unit(path: str) -> str:
    """Return the name of this process's unit if it lacks `ReadWritePaths=` for `path`, or "".

    Also return "" in doubt, and if the file system is read-only for the whole machine.
    """
    with suppress(OSError, ValueError):
        if match := re.search(r"/([\w@.-]+\.service)(?:/|$)", CGROUPS.read_text(), re.MULTILINE):
            real_path = os.path.realpath(path)
            folder = _find_protected_folder(_read_unit(match[1]), real_path)
            # systemd ignores the settings where it cannot create a mount namespace.
            if folder and _is_mount_read_only(folder) and not _is_disk_read_only(real_path):
                return match[1]
    return ""


def explain_protection(folder: str) -> str:
    """Return advice if this process's unit makes a folder read-only, or ""."""
    unit = find_protecting_unit(folder)
    return unit and f"systemd protects it, so {suggest_unit_change(unit, folder)}"


def is_below(path: str, folders: Iterable[str]) -> bool:
    return any(map(PurePath(path).is_relative_to, folders))


def _read_unit(unit: str) -> UnitSettings:
    """Return the settings of a unit and its drop-ins. Raise `OSError` or `ValueError`."""
    names = (re.sub(r"@.*\.", "@.", unit), unit)
    unit_files = [folder / name for name in reversed(names) for folder in UNIT_FOLDERS]
    drop_ins = {
        file.name: file
        for folder in reversed(UNIT_FOLDERS)
        for name in ("service", *names)
        for file in list_matching(folder / f"{name}.d", "*.conf")
    }
    settings: dict[str, list[str]] = defaultdict(list)
    unit_file = next(filter(lexists, unit_files), Path(os.devnull))
    for file in (unit_file, *(drop_ins[name] for name in sorted(drop_ins))):
        for line in file.read_text(errors="replace").replace("\\\n", " ").splitlines():
            name, _, value = (part.strip() for part in line.partition("="))
            if name in (*_WRITABLE_SETTINGS, "ProtectSystem", "ProtectHome", "DynamicUser"):
                settings[name] = [*settings[name], *shlex.split(value)] if value else []
    return settings


def _find_protected_folder(settings: UnitSettings, path: str) -> str:
    """Return the folder whose protection makes `path` read-only, or ""."""
    protect_system, protect_home, dynamic_user = (
        "".join(settings[name][-1:]).lower()
        for name in ("ProtectSystem", "ProtectHome", "DynamicUser")
    )
    protected_folders: list[str] = []
    if protect_system == "strict" or dynamic_user in _TRUE:
        if not is_below(path, ("/dev", "/tmp", "/var/tmp")):
            protected_folders.append("/")
    elif protect_system == "full":
        protected_folders += SYSTEM_FOLDERS
    if protect_home == "read-only" or dynamic_user in _TRUE:
        protected_folders += HOME_FOLDERS
    if is_below(path, _list_writable_folders(settings)):
        return ""
    return next((folder for folder in protected_folders if is_below(path, [folder])), "")


def _list_writable_folders(settings: UnitSettings) -> list[str]:
    folders = []
    for name, base in _WRITABLE_SETTINGS.items():
        for word in settings[name]:
            for part in (word, *word.split(":")[:2]):  # Some settings take SOURCE:DESTINATION.
                # A specifier such as %i may stand for anything, so its whole parent counts.
                folder = re.sub(r"[^/]*%.*", "", part.replace("%%", "\0")).replace("\0", "%")
                folders.append(os.path.realpath(os.path.join(base, folder.lstrip("-+"))))
    return folders


def _is_mount_read_only(path: str) -> bool:
    return bool(os.statvfs(path).f_flag & os.ST_RDONLY)


def _is_disk_read_only(path: str) -> bool:
    """Return True if the file system itself is read-only, and not only this mount of it."""
    options_by_mount_point = {
        fields[4].replace("\\040", " "): fields[-1].split(",")
        for fields in map(str.split, MOUNTS.read_text(errors="replace").splitlines())
    }
    mount_point = max(
        (point for point in options_by_mount_point if is_below(path, [point])), key=len
    )
    return "ro" in options_by_mount_point[mount_point]
