"""The patterns of `--exclude`."""

from __future__ import annotations

import os
from collections.abc import Sequence
from fnmatch import fnmatchcase

from dynamo.client.failure import EXIT_USAGE, Failure
from dynamo.client.paths import SCHEME, StoredPath


class Exclusions:
    """Tells which files a command leaves alone."""

    def __init__(self, patterns: Sequence[str], source_count: int) -> None:
        if not all(pattern.strip("./") for pattern in patterns):
            raise Failure("A pattern has no name in it. Is a shell variable not set?", EXIT_USAGE)
        self._patterns = patterns
        self._has_several_sources = source_count > 1
        self.unused_patterns = set(patterns)

    def covers_source(self, source: StoredPath | str, *, is_folder: bool) -> bool:
        """Return True if an argument is excluded. A folder is only if it is one of several."""
        parent, _, name = _spell(source).rpartition("/")
        if is_folder and (name in (".", "..") or not self._has_several_sources):
            return False
        return self._covers(parent, f"{name}/" if is_folder else name)

    def covers(self, folder: StoredPath | str, path: str) -> bool:
        """Return True if a path below a source is excluded. That of a folder ends in a slash."""
        return bool(self._patterns) and self._covers(_spell(folder), path)

    def _covers(self, folder: str, path: str) -> bool:
        matching_patterns = {
            pattern
            for pattern in self._patterns
            if any(_matches(reading, path) for reading in _list_readings(pattern, folder))
        }
        self.unused_patterns -= matching_patterns
        return bool(matching_patterns)


def _spell(path: StoredPath | str) -> str:
    if isinstance(path, str):
        return os.path.normpath(path)
    return f"{path.bucket}/{path.key}".removesuffix("/")


def _list_readings(pattern: str, folder: str) -> set[str]:
    """Return all that a pattern may mean, because `rm` deletes what it fails to match."""
    readings = {pattern.removeprefix(".") if pattern.startswith("./") else pattern}
    full_path = pattern.removeprefix(SCHEME).removeprefix("./")
    if full_path.startswith(f"{folder}/"):
        readings.add(full_path.removeprefix(folder))
    # Brackets may be part of a name, and `**/` may stand for no folder at all.
    return {
        variant
        for reading in readings
        for variant in (
            reading,
            reading.replace("[", "[[]"),
            reading.replace("/**/", "/").removeprefix("**/"),
        )
    }


def _matches(pattern: str, path: str) -> bool:
    glob = pattern.removesuffix("/")
    may_match_file = glob == pattern and not path.endswith("/")
    if glob and "/" not in glob:
        names = path.split("/")
        return any(fnmatchcase(name, glob) for name in (names if may_match_file else names[:-1]))
    if not pattern.startswith("/"):
        glob = f"*/{glob.removeprefix('*/')}"
    return fnmatchcase(f"/{path}", f"{glob}/*") or (
        may_match_file and fnmatchcase(f"/{path}", glob)
    )
