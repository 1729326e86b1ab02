"""Digests of all that the result of a test file depends on, for `.ci/run --resume`.

A file of the checkout is a test file, a page of the documentation, or shared. Every test depends
on all shared files: the product, the fixtures, and whatever else this module does not know.
"""

import ast
import hashlib
import os
import re
import subprocess
from collections.abc import Iterable, Iterator, Set
from pathlib import Path, PurePath
from typing import NamedTuple

TEST_FILE = re.compile(r"tests/(.+/)?test_[^/]+\.py")
PAGE = re.compile(r"[^/]+\.md|docs/.+\.(md|png)")
REPOSITORY_CHECK = re.compile(r"tests/(mutants/generated/)?test_[^/]+\.py")
"""These test files may read any file."""

_SOURCE_SUFFIXES = (".cfg", ".ini", ".md", ".py", ".toml")
_ANY_PAGE = re.compile(r"(^|[*\]])\.(md|png)$")
"""Matches a pattern for pages, or the end of a name that is computed."""


class Version(NamedTuple):
    digest: str
    """It is the same in each clone."""

    written_ns: int
    """The time of the last write. It reveals an edit that a test has seen, and that was undone."""


class Inputs:
    """The files of a checkout, as they were when this was created."""

    def __init__(self, root: Path) -> None:
        self._digests: dict[str, str] = {}
        self._times_ns: dict[str, int] = {}
        self._sources: dict[str, bytes] = {}
        for name in _list_sources(root):
            self._times_ns[name] = (root / name).stat().st_mtime_ns
            content = (root / name).read_bytes()
            is_executable = os.access(root / name, os.X_OK)
            self._digests[name] = f"{is_executable} {hashlib.sha256(content).hexdigest()}"
            if name.startswith("tests/") and name.endswith(".py"):
                self._sources[name] = content
        self.test_files = set(filter(TEST_FILE.fullmatch, self._digests))
        self._pages = set(filter(PAGE.fullmatch, self._digests))
        self._page_names = {page: PurePath(page).name for page in self._pages}
        self._shared = self._combine(self._digests.keys() - self.test_files - self._pages)
        self._references: dict[str, set[str]] = {}
        self._versions: dict[str, Version] = {}

    def find_version(self, test_file: str) -> Version:
        """Return a value that changes with each input of a test file."""
        if test_file not in self._versions:
            own, shared = self._combine(self.list_own(test_file)), self._shared
            written_ns = max(shared.written_ns, own.written_ns)
            self._versions[test_file] = Version(shared.digest + own.digest, written_ns)
        return self._versions[test_file]

    def list_own(self, test_file: str) -> set[str]:
        """Return the test files and pages on which a test file depends."""
        if REPOSITORY_CHECK.fullmatch(test_file):
            return self.test_files | self._pages
        found = {test_file, *(str(each / "conftest.py") for each in PurePath(test_file).parents)}
        unread = list(found)
        for name in unread:
            if name not in self._references:
                self._references[name] = set(self._find_references(name))
            unread += self._references[name] - found
            found |= self._references[name]
        return found & (self.test_files | self._pages)

    def _find_references(self, name: str) -> Iterator[str]:
        """Yield the modules that a module of the tests imports, and the pages that it names."""
        try:
            nodes = list(ast.walk(ast.parse(self._sources.get(name, b""))))
        except SyntaxError:
            return  # It fails whatever else changes.
        docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
        for node in nodes:
            match node:
                case ast.Import(names=aliases):
                    for alias in aliases:
                        yield from _list_module_files(alias.name)
                case ast.ImportFrom(module=module, names=aliases):
                    for alias in aliases:
                        yield from _list_module_files(f"{module}.{alias.name}")
                case ast.Constant(value=str(text)) if node not in docstrings:
                    yield from self._find_pages(text)

    def _find_pages(self, text: str) -> Iterable[str]:
        if ".md" not in text and ".png" not in text:
            return ()
        if _ANY_PAGE.search(text):
            return self._pages
        return [page for page, name in self._page_names.items() if name in text]

    def _combine(self, names: Set[str]) -> Version:
        listing = repr([(name, self._digests[name]) for name in sorted(names)])
        written_ns = max((self._times_ns[name] for name in names), default=0)
        return Version(hashlib.sha256(listing.encode()).hexdigest()[:16], written_ns)


def _list_sources(root: Path) -> list[str]:
    """Return the tracked files and the new ones, but not the run's own log in the root."""

    def list_files(*options: str) -> list[str]:
        command = ["git", "ls-files", "-z", *options]
        return subprocess.check_output(command, cwd=root, text=True).split("\0")

    untracked = list_files("--others", "--exclude-standard")
    new = [name for name in untracked if "/" in name or name.endswith(_SOURCE_SUFFIXES)]
    return [name for name in (*list_files(), *new) if (root / name).is_file()]


def _list_module_files(dotted_name: str) -> Iterator[str]:
    """Yield the files that the import of a module, or of a name in it, may execute."""
    module = PurePath(*dotted_name.split("."))
    for path in (module, *module.parents):
        yield from (f"{path}.py", f"{path}/__init__.py")
