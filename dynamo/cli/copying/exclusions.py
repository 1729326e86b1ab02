"""The patterns of `--exclude`. docs/reference/cli.md has their grammar."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterable, Iterator, Sequence
from fnmatch import fnmatchcase
from functools import cache
from typing import NamedTuple

from dynamo.cli_support.path_arguments import SCHEME
from dynamo.cli_support.session import warn
from dynamo.client.failure import EXIT_USAGE, Failure
from dynamo.client.paths import StoredPath
from dynamo.text.phrases import escape_control_chars

ALTERNATIVES_MAX = 1000

_BRACES = re.compile(r"\{([^{}]*,[^{}]*)\}")
_NAME = re.compile(r"(/(?!.*\*\*))?[^/]+/?")
_SUBFOLDER = re.compile(r"(\*\*/)?\*/[*?]")
_FOREIGN = re.compile(r"[\\|{]|\[:\w+:\]|[@+!]\(|^[!^]|^[-+] ")
"""Escapes, regular expressions, ranges, POSIX classes, extended globs, and rules of filters."""


class _Rule(NamedTuple):
    """A glob for the path `prefix` + NAME, where NAME lies below a source."""

    glob: str
    prefix: str = ""
    is_name: bool = False
    """If True, no wildcard matches a slash."""

    def matches(self, name: str, is_local: bool) -> bool:
        path = self.prefix + name
        glob = self.glob.removesuffix("/")
        matches_files = glob == self.glob
        if self.is_name:
            names = path.split("/")[: None if matches_files else -1]
            if glob.startswith("/"):
                return bool(names) and fnmatchcase(names[0], glob[1:])
            return any(fnmatchcase(part, glob) for part in names)
        if not self.glob.startswith("/"):
            glob = f"*/{glob if _SUBFOLDER.match(glob) else glob.removeprefix('*/')}"
        # A directory need not be read if a final star matches all that lies in it.
        may_end_here = matches_files and (not path.endswith("/") or (is_local and glob[-1] == "*"))
        return fnmatchcase(f"/{path}", f"{glob}/*") or (
            may_end_here and fnmatchcase(f"/{path}", glob)
        )


class Exclusions:
    """Tells which files a command leaves alone."""

    def __init__(self, patterns: Sequence[str], source_count: int) -> None:
        if not all(pattern.strip("./") for pattern in patterns):
            raise Failure("A pattern has no name in it. Is a shell variable not set?", EXIT_USAGE)
        self._alternatives = {pattern: _expand_braces(pattern) for pattern in patterns}
        self._has_several_sources = source_count > 1
        self._list_rules = cache(self._make_rules)
        self.unused_patterns = set(patterns)
        self._foreign_patterns = {
            pattern
            for pattern in patterns
            if any(map(_FOREIGN.search, self._alternatives[pattern]))
        }
        """These are taken literally. Unless a file has such a name, they mean something else."""

    @property
    def has_matched(self) -> bool:
        return len(self.unused_patterns) < len(self._alternatives)

    def covers_source(self, source: StoredPath | str, *, is_folder: bool) -> bool:
        """Return True if an argument is excluded. A folder is only if it is one of several."""
        parent, _, name = _spell(source).rpartition("/")
        is_local = isinstance(source, str)
        if is_folder and (name in (".", "..") or not self._has_several_sources):
            return False
        rules = self._list_rules(parent, is_local, True, not is_folder)
        return self._apply(rules, f"{name}/" if is_folder else name, is_local)

    def covers(self, folder: StoredPath | str, name: str) -> bool:
        """Return True if a path below a source is excluded. That of a folder ends in a slash."""
        if not self._alternatives:
            return False
        is_local = isinstance(folder, str)
        rules = self._list_rules(_spell(folder), is_local, self._has_several_sources, False)
        return self._apply(rules, name, is_local)

    def check_patterns(self, files: Iterable[object], *, warns: bool) -> None:
        """List `files` until each pattern has matched. Refuse, or warn of, those that do not."""
        checked = self._alternatives.keys() if warns else self._foreign_patterns
        if self.unused_patterns & checked:
            all(self.unused_patterns & checked for _ in files)
        for pattern in sorted(self.unused_patterns & self._foreign_patterns):
            raise Failure(
                f"{_describe_unused(pattern)} Patterns have only *, ?, [a-z], [^a] and {{a,b}}. "
                "For a special character, use brackets, as in [*]. Nothing was changed.",
                EXIT_USAGE,
            )
        for pattern in sorted(self.unused_patterns) if warns else ():
            warn(_describe_unused(pattern))

    def _apply(self, rules: set[tuple[str, _Rule]], name: str, is_local: bool) -> bool:
        matching_patterns = {pattern for pattern, rule in rules if rule.matches(name, is_local)}
        self.unused_patterns -= matching_patterns
        return bool(matching_patterns)

    def _make_rules(
        self, folder: str, is_local: bool, is_whole: bool, is_named_file: bool
    ) -> set[tuple[str, _Rule]]:
        """With `is_whole`, paths also match within `folder`. Above a named file, so does `name/`.

        In the store, so does any name above a named file, and one without wildcards above a folder.
        """
        above = "".join(f"{name}/" for name in folder.split("/") if name not in ("", ".", ".."))
        rules = set()
        for pattern, alternatives in self._alternatives.items():
            for text in {pattern, *alternatives}:  # Braces may be part of a name.
                for glob in _list_globs(text[1:] if text.startswith("./") else text):
                    is_name = bool(_NAME.fullmatch(glob))
                    rules.add((pattern, _Rule(glob, "", is_name)))
                    is_spelled_out = not is_local and text.removesuffix("/") in folder.split("/")
                    is_above = is_named_file and (glob.endswith("/") or not is_local)
                    if glob[0] != "/" and is_whole and (is_above or is_spelled_out or not is_name):
                        rules.add((pattern, _Rule(glob, above, is_name)))
                for prefix, rest in _split_off_folder(text, folder, is_local, is_whole):
                    rules |= {(pattern, _Rule(glob, prefix)) for glob in _list_globs(rest)}
        return rules


def _split_off_folder(
    pattern: str, folder: str, is_local: bool, is_whole: bool
) -> Iterator[tuple[str, str]]:
    """For each beginning that names `folder`, its end or a parent, yield what remains of both."""
    if "/" not in (pattern if is_whole else pattern[:-1]):
        return
    names = pattern.removeprefix(SCHEME).removeprefix("./").split("/")
    locate = os.path.realpath if is_local else str
    location = f"{locate(folder)}/"
    for count in range(1 if names[0] else 2, len(names) + is_whole):
        head = names[:count]
        rest = "/" + "/".join(names[count:])
        start = f"{locate('/'.join(head))}/"
        if location == start or (is_whole and location.startswith(start)):
            yield location.removeprefix(start), rest
        # `app/*` means a folder inside the only source /srv/app, rather than all of that source.
        if is_whole or (rest.strip("/*") and not _SUBFOLDER.match(pattern)):
            end = folder.split("/")[-count:]
            if end == head or (len(end) == count and all(map(fnmatchcase, end, head))):
                yield "", rest


def _list_globs(pattern: str) -> set[str]:
    """Brackets may be part of a name, and `**/` may stand for no folder at all."""
    shortened = pattern.replace("/**/", "/").removeprefix("**/") or pattern
    return {
        glob
        for text in (pattern, shortened)
        for glob in (re.sub(r"\[\^(?=.+\])", "[!", text), text.replace("[", "[[]"))
    }


def _expand_braces(pattern: str) -> set[str]:
    texts = [pattern]
    for text in texts:
        if group := _BRACES.search(text):
            texts += (text.replace(group[0], choice, 1) for choice in group[1].split(","))
        if len(texts) > ALTERNATIVES_MAX:
            raise Failure("A pattern has too many alternatives in braces. Split it.", EXIT_USAGE)
    return {text for text in texts if text.strip("./") and not _BRACES.search(text)}


def _spell(path: StoredPath | str) -> str:
    if isinstance(path, str):
        return os.path.normpath(path)
    return f"{path.bucket}/{path.key}".removesuffix("/")


def _describe_unused(pattern: str) -> str:
    return f"--exclude {shlex.quote(escape_control_chars(pattern))} matches no file."
