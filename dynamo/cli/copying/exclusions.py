"""The patterns of `--exclude`."""

from __future__ import annotations

import os
from collections.abc import Sequence
from fnmatch import fnmatchcase
from functools import cache, partial

from dynamo.cli_support.path_arguments import SCHEME
from dynamo.client.failure import EXIT_USAGE, Failure
from dynamo.client.paths import StoredPath


class Exclusions:
    """Tells which files a command leaves alone."""

    def __init__(self, patterns: Sequence[str], source_count: int) -> None:
        if not all(pattern.strip("./") for pattern in patterns):
            raise Failure("A pattern has no name in it. Is a shell variable not set?", EXIT_USAGE)
        self._patterns = patterns
        self._has_several_sources = source_count > 1
        self._list_readings = cache(partial(_list_readings, has_several_sources=source_count > 1))
        self.unused_patterns = set(patterns)

    def covers_source(self, source: StoredPath | str, *, is_folder: bool) -> bool:
        """Return True if an argument is excluded. A folder is only if it is one of several."""
        parent, _, name = _spell(source).rpartition("/")
        if is_folder and (name in (".", "..") or not self._has_several_sources):
            return False
        path = f"{name}/" if is_folder else name
        return self._covers(parent, path, is_local=isinstance(source, str))

    def covers(self, folder: StoredPath | str, path: str) -> bool:
        """Return True if a path below a source is excluded. That of a folder ends in a slash."""
        is_local = isinstance(folder, str)
        return bool(self._patterns) and self._covers(_spell(folder), path, is_local=is_local)

    def _covers(self, folder: str, path: str, *, is_local: bool) -> bool:
        matching_patterns = {
            pattern
            for pattern in self._patterns
            for reading in self._list_readings(pattern, folder, is_local=is_local)
            if _matches(reading, path)
        }
        self.unused_patterns -= matching_patterns
        return bool(matching_patterns)


def _spell(path: StoredPath | str) -> str:
    if isinstance(path, str):
        return os.path.normpath(path)
    return f"{path.bucket}/{path.key}".removesuffix("/")


def _list_readings(
    pattern: str, folder: str, *, is_local: bool, has_several_sources: bool
) -> set[str]:
    """Return all that a pattern may mean, because `rm` deletes what it fails to match."""
    readings = {pattern.removeprefix(".") if pattern.startswith("./") else pattern}
    full_path = pattern.removeprefix(SCHEME).removeprefix("./")
    if full_path.startswith(f"{folder}/"):
        readings.add(full_path.removeprefix(folder))
    names = full_path.split("/")
    for count in range(1, len(names)):
        head = "/".join(names[:count])
        rest = full_path.removeprefix(head)
        is_same_folder = is_local and os.path.realpath(head) == os.path.realpath(folder)
        # `app/*` means a folder inside the source /srv/app, rather than all of that source.
        may_begin_above = has_several_sources or bool(rest.strip("/*"))
        if is_same_folder or (may_begin_above and _ends_with(folder, names[:count])):
            readings.add(rest)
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


def _ends_with(folder: str, globs: list[str]) -> bool:
    names = folder.split("/")[-len(globs) :]
    return len(names) == len(globs) and all(map(fnmatchcase, names, globs))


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
