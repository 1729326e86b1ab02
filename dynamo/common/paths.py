"""Tests of paths that distinguish "absent" from "cannot tell".

`os.path.exists` and its relatives return False for every error, as those of `Path` do, and `glob`
skips what it cannot read. An unreadable store would then pass for a new one.

These functions raise `OSError` instead. A caller that must continue gives the safe result as
`if_unknown`.
"""

import os
import stat
from collections.abc import Callable
from pathlib import Path

from .atomic_file import AnyPath

ABSENT_ERRORS = (FileNotFoundError, NotADirectoryError)
"""The errors that prove that nothing is at a path."""


def exists(path: AnyPath, *, if_unknown: bool | None = None) -> bool:
    return _probe(lambda: os.stat(path), if_unknown)


def lexists(path: AnyPath) -> bool:
    """Return True if the path exists, even as a broken symbolic link."""
    return _probe(lambda: os.lstat(path), None)


def is_dir(path: AnyPath, *, if_unknown: bool | None = None) -> bool:
    return _probe(lambda: stat.S_ISDIR(os.stat(path).st_mode), if_unknown)


def is_file(path: AnyPath, *, if_unknown: bool | None = None) -> bool:
    return _probe(lambda: stat.S_ISREG(os.stat(path).st_mode), if_unknown)


def has_entries(folder: AnyPath, *, if_unknown: bool | None = None) -> bool:
    """Return True if a directory exists and is not empty."""

    def read_first_entry() -> object:
        with os.scandir(folder) as entries:
            return next(entries, None)

    return _probe(read_first_entry, if_unknown)


def list_matching(folder: Path, pattern: str) -> list[Path]:
    """Return the sorted entries whose names match a shell pattern. An absent folder has none."""
    try:
        return sorted(path for path in folder.iterdir() if path.match(pattern))
    except ABSENT_ERRORS:
        return []


def _probe(check: Callable[[], object], if_unknown: bool | None) -> bool:
    try:
        return bool(check())
    except (*ABSENT_ERRORS, ValueError):  # No file has a name that cannot be encoded.
        return False
    except OSError:
        if if_unknown is None:
            raise
        return if_unknown
