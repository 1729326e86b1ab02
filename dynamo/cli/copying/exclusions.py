"""Applies the patterns of `--exclude` to the files of one command, and finds those that are wrong.

`patterns` has their grammar.
"""

import os
import shlex
from collections.abc import Callable, Iterable, Sequence
from operator import attrgetter

from dynamo.cli.copying.patterns import Folder, Pattern, Scope
from dynamo.client.failure import EXIT_USAGE, Failure
from dynamo.client.paths import StoredPath
from dynamo.text.phrases import escape_control_chars


class Exclusions:
    """Tells which files a command leaves alone."""

    def __init__(self, patterns: Sequence[str], source_count: int) -> None:
        if not all(pattern.strip("./") for pattern in patterns):
            raise Failure("A pattern has no name in it. Is a shell variable not set?", EXIT_USAGE)
        self._patterns = [Pattern(text) for text in sorted(set(patterns))]
        self._scope = Scope.SEVERAL_SOURCES if source_count > 1 else Scope.ONLY_SOURCE
        self._source_matches: set[Pattern] = set()
        """The patterns that have matched an argument."""

        self._content_matches: set[Pattern] = set()
        """Those that have matched something inside a folder."""

        self._only_source_matches: dict[Pattern, StoredPath] = {}
        """The alternatives that would have matched, if that folder were one of several sources."""

        self._unused_alternatives = {
            Pattern(text) for pattern in self._patterns for text in pattern.alternatives
        }
        """The patterns without braces that have matched nothing inside the only source."""

    @property
    def has_matched(self) -> bool:
        return bool(self._source_matches or self._content_matches)

    def covers_source(self, source: StoredPath | str, *, is_folder: bool) -> bool:
        """Return True if an argument is excluded. A folder is only if it is one of several."""
        if is_folder and self._scope is Scope.ONLY_SOURCE:
            return False
        matches = {p for p in self._patterns if _matches_source(p, source, is_folder=is_folder)}
        self._source_matches |= matches
        return bool(matches)

    def covers(self, source: StoredPath | str, path: str) -> bool:
        """Return True if a path below a source is excluded. That of a folder ends in a slash."""
        if not self._patterns:
            return False
        folder = Folder(_spell(source), isinstance(source, str), self._scope)
        matches = {pattern for pattern in self._patterns if pattern.matches(folder, path)}
        self._content_matches |= matches
        if isinstance(source, StoredPath) and self._scope is Scope.ONLY_SOURCE:
            for alternative in list(self._unused_alternatives):
                if alternative.matches(folder, path):
                    self._unused_alternatives.remove(alternative)
                    self._only_source_matches.pop(alternative, None)
                elif _names_source(alternative, source, path):
                    self._only_source_matches[alternative] = source
        return bool(matches)

    def check_for_copy(self, files: Iterable[object]) -> list[str]:
        """Return the warnings of `cp`, which no pattern stops. This may iterate over `files`."""
        foreign_patterns = [pattern for pattern in self._patterns if pattern.is_foreign]
        _advance_until(files, lambda: self._content_matches.issuperset(foreign_patterns))
        return list(map(_explain_syntax, filter(self._is_unused, foreign_patterns)))

    def check_for_delete(self, files: Iterable[object]) -> list[str]:
        """Return the warnings of `rm` and `mv`. This may iterate over `files`.

        Raises `Failure` if a pattern seems to be meant for files that it does not protect.
        """
        _advance_until(files, self._is_each_pattern_used)
        for pattern in self._patterns:
            if pattern.is_foreign and self._is_unused(pattern):
                raise Failure(t"{_explain_syntax(pattern)} Nothing was changed.", EXIT_USAGE)
        if self._only_source_matches:
            pattern = min(self._only_source_matches, key=attrgetter("text"))
            raise Failure(
                t"{_quote(pattern)} matches nothing inside {self._only_source_matches[pattern]}, "
                t"but names that folder, which is the only source. Nothing was changed. If the "
                t"whole folder is meant to go, repeat the command without this pattern.",
                EXIT_USAGE,
            )
        return [f"{_quote(p)} matches no file." for p in self._patterns if self._is_unused(p)]

    def _is_each_pattern_used(self) -> bool:
        return self._content_matches.issuperset(self._patterns) and not self._only_source_matches

    def _is_unused(self, pattern: Pattern) -> bool:
        return pattern not in self._source_matches and pattern not in self._content_matches


def _advance_until(files: Iterable[object], is_done: Callable[[], bool]) -> None:
    """Advance a lazy listing, which calls `Exclusions.covers`, until `is_done` or its end."""
    if is_done():
        return
    for _ in files:
        if is_done():
            return


def _matches_source(pattern: Pattern, source: StoredPath | str, *, is_folder: bool) -> bool:
    parent, _, name = _spell(source).rpartition("/")
    is_local = isinstance(source, str)
    if not is_folder:
        return pattern.matches(Folder(parent, is_local, Scope.NAMED_FILE), name)
    if name in (".", ".."):
        return False
    return pattern.matches(Folder(parent, is_local, Scope.SEVERAL_SOURCES), f"{name}/")


def _names_source(pattern: Pattern, source: StoredPath, path: str) -> bool:
    """Return True if a pattern would protect a path below `source`, beside a second source."""
    if not pattern.can_name_source:
        return False
    folder = Folder(_spell(source), is_local=False, scope=Scope.SEVERAL_SOURCES)
    return _matches_source(pattern, source, is_folder=True) or pattern.matches(folder, path)


def _spell(path: StoredPath | str) -> str:
    if isinstance(path, str):
        return os.path.normpath(path)
    return f"{path.bucket}/{path.key}".removesuffix("/")


def _explain_syntax(pattern: Pattern) -> str:
    if pattern.has_too_many_alternatives:
        advice = "Its braces have too many alternatives, so they are taken literally. Split it."
    else:
        advice = (
            "Patterns have only *, ?, [a-z], [^a] and {a,b}. For a special character, use "
            "brackets, as in [*]."
        )
    return f"{_quote(pattern)} matches no file. {advice}"


def _quote(pattern: Pattern) -> str:
    return f"--exclude {shlex.quote(escape_control_chars(pattern.text))}"
