"""Maps the sources of `dynamo cp` and `dynamo mv` to targets.

The trailing slash decides what a target means, regardless of what exists, so a command is
idempotent: `photos/new` names the copy, and `photos/new/` a folder for it. Only an existing local
directory needs no slash, unless the source is a single folder.

No target of a move may lie in a source. A suitable order would make one run safe, but a repeat
could not tell a moved file from one that is still to be moved, and would move it over another.
"""

import os
from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple, NoReturn

from dynamo.cli.copying.local_files import walk_files
from dynamo.cli.copying.options import JobOptions
from dynamo.cli.copying.sources import CopyPath, Source, Sources, find_cover
from dynamo.cli.copying.targets import TargetFiles
from dynamo.cli.path_lookup import (
    FolderContents,
    StoredFile,
    inspect_file,
    resolve_final_dot,
    resolve_target_dots,
)
from dynamo.cli.support.path_arguments import Probe, parse_path
from dynamo.client.failure import EXIT_USAGE, Failure
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import StoredPath
from dynamo.common.paths import exists, is_dir, is_file
lazy from dynamo.cli.copying.spool import Spool


class Item(NamedTuple):
    source: CopyPath
    target: CopyPath
    """A local target is relative to `Plan.folder`."""

    file: StoredFile | None = None
    """What is known of the source."""

    fault: str = ""
    """The reason why this cannot be copied, "" for a normal file."""

    existing_target: StoredFile | None = None

    @property
    def size(self) -> int | None:
        return self.file.size if self.file else None

    @property
    def is_folder_marker(self) -> bool:
        """Return True for an empty file that shows a folder, if the target has no use for it."""
        target = self.target
        has_no_name = target[-1:] in ("", "/") if isinstance(target, str) else not target.key
        is_listed = isinstance(self.source, StoredPath) and self.source.is_folder
        return has_no_name and is_listed and self.size == 0


def parse_copy_path(text: str) -> CopyPath:
    """Parse a path argument. It is local if it has no slash, or starts with /, ./, ../ or ~/."""
    if not text:
        _refuse("A path is empty. Is a shell variable not set?")
    if "/" not in text or text.startswith(("/", "./", "../", "~/")):
        return text
    return parse_path(text)


class Plan:
    """The files that one command copies or moves. Each side is listed once, and lazily."""

    def __init__(
        self,
        client: NodeClient,
        paths: list[CopyPath],
        target: CopyPath,
        options: JobOptions,
        verb: str,
    ) -> None:
        paths = [p if isinstance(p, str) else resolve_final_dot(client, p) for p in paths]
        self.target = target = target if isinstance(target, str) else resolve_target_dots(target)
        if isinstance(target, str) and any(isinstance(path, str) for path in paths):
            _refuse("Both paths are local. A path in the store contains a slash, such as photos/.")
        self.client = client
        self.options = options
        self.verb = verb
        self.sources = Sources(client, paths, options.patterns, verb, recursive=options.recursive)
        self.is_single_file = self.sources.is_single_file
        self.keeps_names = _is_container(target, len(paths) == 1 and not self.is_single_file)
        self.is_streamed = target == "-" or (self.is_single_file and _is_special_file(target))
        if len(paths) > 1 and not self.keeps_names:
            _refuse(f"To {verb} several files, write {target}/ with a slash.")
        if self.keeps_names and "-" in paths:
            _refuse(f"The standard input has no name. Add a file name after {target}.")
        for name, count in Counter(map(_base_name, paths)).items():
            if verb == "copy" and name and count > 1:
                _refuse(f"Several sources are called {name}. Copy them to different folders.")
        self.folder = target if isinstance(target, str) else ""
        """The local folder that receives the files, if the target is on this machine."""
        self._name = ""
        if self.folder and self.is_single_file and not self.keeps_names:
            # Replace the target of a symbolic link, not the link itself.
            self.folder, self._name = os.path.split(os.path.realpath(self.folder))
        self._source_paths = Counter(source.path for source in self.sources.included)
        roots = self._find_roots()
        self.targets = None
        if isinstance(target, StoredPath) and roots:
            self.targets = TargetFiles(client, target, roots, may_skip=options.may_skip)
        self.items = Spool(self._list_items())

    def find_target(self, source: CopyPath, is_folder: bool = False) -> CopyPath:
        """Return what a source becomes. The name of a folder is empty, or ends in a slash."""
        name = _base_name(source) if self.keeps_names else self._name
        if isinstance(self.target, str):
            return f"{name}/" if is_folder and name else name
        path = self.target.join(name)
        return path.as_folder() if is_folder else path

    def full_target(self, target: CopyPath) -> CopyPath:
        """Return the target of an item as a user would name it."""
        if isinstance(target, StoredPath):
            return target
        return self.target if self._name else os.path.join(self.folder, target)

    def _find_roots(self) -> list[StoredPath]:
        """Return what the sources become. Refuse those that overwrite themselves or each other."""
        roots = [(s.path, self.find_target(s.path, s.is_folder)) for s in self.sources.included]
        origins = {root: path for path, root in roots[::-1] if isinstance(root, StoredPath)}
        for path, root in roots:
            if isinstance(path, str) or isinstance(root, str):
                continue
            if self.verb == "copy":
                if path.is_folder and path == root:
                    _refuse(
                        f"{path} cannot be copied onto itself. Name another target, or copy each "
                        "file onto itself to change its type or Cache-Control."
                    )
                if path.is_folder and path.covers(root):
                    _refuse(
                        f"{root} is in {path}, so the copy would never end. Copy the folder to a "
                        "name outside it first, and move it from there to the target."
                    )
            elif path.covers(root):
                relation = "onto" if path == root else "into"
                _refuse(f"{path} cannot be moved {relation} itself. Nothing was changed.")
            elif outer := find_cover(self._source_paths, path, self._source_paths[path] == 1):
                _refuse(f"{outer} already includes {path}. Name only one of them.")
            elif outer := find_cover(origins, root, origins[root] == path):
                both = f"{origins[outer]} and {path}"
                _refuse(f"{both} would both go to {outer}. Move them to different folders.")
        return list(origins)

    def _list_items(self) -> Iterator[Item]:
        for source in self.sources.included:
            for item in self._list_source(source):
                if self.targets and isinstance(item.target, StoredPath):
                    fault = item.fault or self._check_overlap(item.source, item.target)
                    yield Item(*item[:3], fault, self.targets.find(item.target))
                else:
                    yield item

    def _list_source(self, source: Source) -> Iterator[Item]:
        path = source.path
        root = self.find_target(source.path, source.is_folder)
        if not source.is_folder:
            has_folder = isinstance(path, StoredPath) and path.as_folder() in self._source_paths
            fault = "A folder has the same name. Copy the file separately under another name."
            yield Item(path, root, source.file, fault if has_folder and self.verb == "copy" else "")
        elif isinstance(path, str):
            for name, size, fault in walk_files(path, self.sources.exclusions):
                yield Item(os.path.join(path, name), _join(root, name), StoredFile(size), fault)
        else:
            files = self.sources.list_files(path)
            items = (Item(_join(path, name), _join(root, name), file) for name, file in files)
            yield from self._find_name_clashes(items) if isinstance(root, str) else items

    def _find_name_clashes(self, items: Iterator[Item]) -> Iterator[Item]:
        """A disk cannot hold both `x` and `x/y`. The file wins, unless the directory exists."""
        files: list[str] = []
        for item in items:
            name = str(item.target)
            files = [file for file in files if name.startswith(file)]
            fault = ""
            for file in files:
                is_parent = name.startswith(f"{file}/") and not file.endswith("/")
                if is_parent and not is_dir(os.path.join(self.folder, file), if_unknown=False):
                    fault = "A file has the name of its folder. Copy the folder separately."
            if item.file and item.file.etag:  # Any other file fails, and leaves its name free.
                files.append(name)
            yield item._replace(fault=fault) if fault else item

    def _check_overlap(self, source: CopyPath, target: StoredPath) -> str:
        """Return the fault of a copy that would replace another source, or refuse such a move."""
        outer = find_cover(self._source_paths, target, is_strict=False)
        if not outer or source == target:
            return ""
        if self.verb == "move":
            _refuse(
                f"{source} would become {target}, but {outer} is moved too. Move it to an unused "
                "name first, and from there to the target."
            )
        file = Probe(inspect_file, self.client, target)
        if not (file.result or file.refusal):
            return ""
        return (
            f"It would replace {target}, which is copied too. Copy it to an unused name first, and "
            "from there to the target."
        )


def _is_container(target: CopyPath, is_single_folder: bool) -> bool:
    """Return True if the target is a folder in which the sources keep their names."""
    if isinstance(target, StoredPath):
        return target.is_folder
    if target.endswith("/") or os.path.basename(target) in (".", ".."):
        return True
    return is_dir(target, if_unknown=False) and not is_single_folder


def _is_special_file(path: CopyPath) -> bool:
    """Return True for a pipe or a device."""
    if isinstance(path, StoredPath) or not exists(path, if_unknown=False):
        return False
    return not (is_file(path, if_unknown=True) or is_dir(path, if_unknown=True))


def _join(folder: CopyPath, name: str) -> CopyPath:
    return folder + name if isinstance(folder, str) else folder.join(name)


def _base_name(path: CopyPath) -> str:
    """Return the base name of a path, or "" for `.` and `..`, whose contents are copied."""
    if isinstance(path, str):
        name = os.path.basename(path.rstrip("/"))
        return "" if name in (".", "..") else name
    if isinstance(path, FolderContents):
        return ""
    return path.key.removesuffix("/").rpartition("/")[2] if path.key else path.bucket


def _refuse(message: str) -> NoReturn:
    raise Failure(t"{message}", EXIT_USAGE)
