"""Paths in a zip file that stay inside its folder when they are unpacked, on any system.

A key is any text. So a part of it that is no plain name of a file gets another name, which ends in
a hash of the real one: `..` becomes `__~5ec1f7e7`. No table of the names so far is needed to keep
them apart.
"""

from __future__ import annotations

import hashlib
import re

NAME_BYTES_MAX = 255
"""The longest name that common file systems take."""

_STEM_BYTES = 200
_FORBIDDEN = re.compile(
    r"[\\\x00-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]"  # Windows' slash, and hidden characters
    r"|(?<=\A[A-Za-z]):"  # a drive
)
_ONLY_DOTS = re.compile(r"[. ]*")
_DEVICE = re.compile(r"(?i)\A(con|prn|aux|nul|conin\$|conout\$|(com|lpt)[0-9¹²³])(?= *([.:]|\Z))")
_ENDING = re.compile(r"\.[A-Za-z0-9]{1,10}\Z")
_CHANGED = re.compile(r"~[0-9a-f]{8}(\.[A-Za-z0-9]{1,10})?\Z")


def safe_name(name: str, clash: str = "") -> str:
    """Return the name on a disk for one part of a key.

    If another entry has this name, `clash` is any text that tells the two apart.
    """
    plain = "_" * len(name) or "_" if _ONLY_DOTS.fullmatch(name) else _FORBIDDEN.sub("_", name)
    plain = _DEVICE.sub(r"_\1", plain)
    is_short = len(name.encode()) <= NAME_BYTES_MAX
    if plain == name and is_short and not clash and not _CHANGED.search(name):
        return name
    ending = found[0] if (found := _ENDING.search(plain)) else ""
    stem = plain.removesuffix(ending).encode()[:_STEM_BYTES].decode(errors="ignore")
    mark = hashlib.sha256(f"{name}\0{clash}".encode()).hexdigest()[:8]
    return f"{stem}~{mark}{ending}"


class ZipPaths:
    """Gives each key its path. The keys must come in their order."""

    def __init__(self) -> None:
        self._files: list[str] = []
        """The earlier keys with which the last one begins. A disk has no folder of their names."""

    def path_of(self, key: str, *, is_empty: bool, sibling: str = "") -> str:
        """Return the path for a key. An empty file whose key ends in a slash stands for a folder.

        `sibling` is the id of a concurrent version, unless that is the newest one.
        """
        self._files = [*(file for file in self._files if key.startswith(file) and file != key), key]
        *folders, name = key.split("/")
        path, end = "", -1
        for folder in folders:
            end += len(folder) + 1
            path += safe_name(folder, "folder" if key[:end] in self._files else "") + "/"
        return path if is_empty and not name and not sibling else path + safe_name(name, sibling)
