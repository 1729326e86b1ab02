"""The grammar of `--exclude`, which is frozen. docs/reference/cli.md has an example of each rule.

`rm` deletes what a pattern fails to match. So a pattern is translated into one rule for each thing
that it may mean, and matches a path if any of its rules does.
"""

import os
import re
from collections.abc import Iterator
from enum import Enum, auto
from fnmatch import fnmatchcase
from functools import cache
from typing import NamedTuple

import attrs

from dynamo.cli.support.path_arguments import SCHEME

ALTERNATIVES_MAX = 1000

_BRACES = re.compile(r"\{([^{}]*,[^{}]*)\}")
_BRACKETS = re.compile(r"\[[!^]?.[^\]]*\]", re.DOTALL)
_NEGATED_BRACKET = re.compile(r"\[\^(?=.+\])")
_NEGATION = re.compile(r"\[[!^].+\]")

_NAME = re.compile(r"(/(?!.*\*\*))?[^/]+/?")
"""A single name, as in `*.log`, `cache/` and `/build`."""

_SUBFOLDER = re.compile(r"(\*\*/)?\*/[*?]")
"""The beginning of `*/*` and `*/*.log`, in which the first star is a subfolder of the source."""

_CHARACTER_CLASS = re.compile(r"\[:\w+:\]")
_FOREIGN = re.compile(r"[\\|{]|[@+!]\(|^[!^]|^[-+] ")
"""Escapes, regular expressions, ranges, extended globs, and the rules of filter files."""


class Scope(Enum):
    """What is matched, which decides whether the path of its folder counts too."""

    ONLY_SOURCE = auto()
    """The contents of a folder that is the only source."""

    SEVERAL_SOURCES = auto()
    """A folder that is one of several sources, or its contents."""

    NAMED_FILE = auto()
    """A file that is a source."""


class Folder(NamedTuple):
    """The folder to which matched paths are relative."""

    path: str
    """A normalized local path, or BUCKET/KEY. It has no final slash."""

    is_local: bool
    scope: Scope


@attrs.frozen
class _NameRule:
    """Matches one name in a path. No wildcard matches a slash."""

    glob: str
    prefix: str = ""
    """The folders that are put before each path."""

    def matches(self, path: str, folder: Folder) -> bool:
        names = (self.prefix + path).split("/")
        if self.glob.endswith("/"):
            names = names[:-1]
        if self.glob.startswith("/"):
            names = names[:1]
        return any(fnmatchcase(name, self.glob.strip("/")) for name in names)


@attrs.frozen
class _PathRule:
    """Matches a path, or a folder above it. A star also matches slashes."""

    glob: str
    prefix: str = ""
    """The folders that are put before each path."""

    def matches(self, path: str, folder: Folder) -> bool:
        path = self.prefix + path
        glob = self.glob.removesuffix("/")
        if not self.glob.startswith("/"):
            glob = f"*/{glob if _SUBFOLDER.match(glob) else glob.removeprefix('*/')}"
        if fnmatchcase(f"/{path}", f"{glob}/*"):
            return True
        if self.glob.endswith("/"):
            return False
        # A directory need not be read if a final star matches all that lies in it.
        if path.endswith("/") and not (folder.is_local and glob.endswith("*")):
            return False
        return fnmatchcase(f"/{path}", glob)


_Rule = _NameRule | _PathRule


class Pattern:
    """One value of `--exclude`."""

    def __init__(self, text: str) -> None:
        self.text = text
        alternatives = _expand_braces(text)
        self.has_too_many_alternatives = alternatives is None
        self.is_foreign = alternatives is None or any(map(_has_foreign_syntax, alternatives))
        """True if it has the syntax of another tool, which is taken literally."""

        is_for_subfolders = _SUBFOLDER.match(text) or not text.strip("*/")
        self.can_name_source = not (is_for_subfolders or _NEGATION.search(text))
        """False for `*/`, `*/*` and `[!0-9]*`, which match a source only by accident."""

        self.alternatives = sorted(alternatives or {text})

        self._spellings = {text, *(alternatives or ())}  # Braces may be part of a name.
        self._list_rules = cache(self._make_rules)

    def matches(self, folder: Folder, path: str) -> bool:
        """Return True if this matches a path below `folder`. That of a folder ends in a slash."""
        return any(rule.matches(path, folder) for rule in self._list_rules(folder))

    def _make_rules(self, folder: Folder) -> set[_Rule]:
        rules: set[_Rule] = set()
        for spelling in self._spellings:
            rules.update(_rules_for_any_depth(spelling, folder))
            rules.update(_rules_after_folder(spelling, folder))
        return rules


def _rules_for_any_depth(text: str, folder: Folder) -> Iterator[_Rule]:
    """Yield the rules that apply a whole pattern below a folder, and in some cases to its path."""
    names = folder.path.split("/")
    prefix = "".join(f"{name}/" for name in names if name not in ("", ".", ".."))
    is_spelled_out = text.removesuffix("/") in names
    for glob in _list_globs(text[1:] if text.startswith("./") else text):
        rule_class = _NameRule if _NAME.fullmatch(glob) else _PathRule
        yield rule_class(glob)
        if folder.scope is Scope.ONLY_SOURCE or glob.startswith("/"):
            continue
        if rule_class is _PathRule or _can_name_match_above(glob, folder, is_spelled_out):
            yield rule_class(glob, prefix)


def _can_name_match_above(glob: str, folder: Folder, is_spelled_out: bool) -> bool:
    """Return True if a single name also applies to the folders above a source."""
    is_named_file = folder.scope is Scope.NAMED_FILE
    if folder.is_local:
        return is_named_file and glob.endswith("/")
    return is_named_file or is_spelled_out


def _rules_after_folder(text: str, folder: Folder) -> Iterator[_Rule]:
    """Yield the rules for the rest of a pattern that begins with a folder's path, or its end."""
    is_only_source = folder.scope is Scope.ONLY_SOURCE
    # The only source cannot be excluded as a whole, so something must follow its path.
    if "/" not in (text[:-1] if is_only_source else text):
        return
    names = text.removeprefix(SCHEME).removeprefix("./").split("/")
    first_count = 1 if names[0] else 2  # An absolute path begins with an empty name.
    last_count = len(names) - 1 if is_only_source else len(names)
    for count in range(first_count, last_count + 1):
        head = names[:count]
        rest = "/" + "/".join(names[count:])
        prefix = _find_path_to(folder, start="/".join(head))
        if prefix == "" or (prefix is not None and not is_only_source):
            yield from (_PathRule(glob, prefix) for glob in _list_globs(rest))
        # `app/*` means a folder inside the only source /srv/app, rather than all of that source.
        means_subfolder = is_only_source and (not rest.strip("/*") or _SUBFOLDER.match(text))
        if not means_subfolder and _ends_with(folder, head):
            yield from map(_PathRule, _list_globs(rest))


def _find_path_to(folder: Folder, start: str) -> str | None:
    """Return the names from `start` down to a folder, each with a slash. None if it is outside."""
    end = folder.path
    if folder.is_local:
        start, end = os.path.realpath(start), os.path.realpath(end)
    return f"{end}/".removeprefix(f"{start}/") if f"{end}/".startswith(f"{start}/") else None


def _ends_with(folder: Folder, globs: list[str]) -> bool:
    names = folder.path.split("/")[-len(globs) :]
    return names == globs or (
        len(names) == len(globs) and all(map(fnmatchcase, names, globs, strict=True))
    )


def _list_globs(text: str) -> set[str]:
    """Return `fnmatch` globs. `**/` may stand for no folder, and brackets for themselves."""
    shortened = text.replace("/**/", "/").removeprefix("**/") or text
    return {
        glob
        for variant in (text, shortened)
        for glob in (_NEGATED_BRACKET.sub("[!", variant), variant.replace("[", "[[]"))
    }


def _expand_braces(text: str) -> set[str] | None:
    """Return the alternatives of a pattern such as `*.{jpg,png}`, or None if there are too many."""
    alternatives = set()
    pending = [text]
    for _ in range(ALTERNATIVES_MAX):
        spelling = pending.pop()
        if group := _BRACES.search(spelling):
            pending += (spelling.replace(group[0], choice, 1) for choice in group[1].split(","))
        elif spelling.strip("./"):
            alternatives.add(spelling)
        if not pending:
            return alternatives
    return None


def _has_foreign_syntax(text: str) -> bool:
    """Brackets hold any characters. Only `[:digit:]` and the like mean something else there."""
    return bool(_CHARACTER_CLASS.search(text) or _FOREIGN.search(_BRACKETS.sub("?", text)))
