"""Maps the sources of `dynamo cp` to target names.

The trailing slash decides what a target means, regardless of what exists, so a command is
idempotent: `photos/new` names the copy, and `photos/new/` a folder for it. Only an existing local
directory needs no slash, unless the source is a single folder.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from dynamo.cli.copying.exclusions import Exclusions
from dynamo.cli.copying.local_files import find_local_size, walk_files
from dynamo.cli.copying.stored_files import StoredFile
from dynamo.cli.path_lookup import (
    FolderContents,
    probe_file,
    resolve_final_dot,
    resolve_target_dots,
    warn_of_unchecked_file,
    warn_of_unchecked_folder,
)
from dynamo.cli_support.path_arguments import (
    Probe,
    find_file,
    has_files,
    is_file,
    list_folder,
    not_found_error,
    parse_path,
)
from dynamo.client.failure import EXIT_NOT_FOUND, EXIT_USAGE, Failure
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import StoredPath
from dynamo.runtime.paths import is_dir, lexists
from dynamo.text.phrases import escape_control_chars

CopyPath = StoredPath | str
"""A path in the store, or a local path. `-` is standard input or output."""


class CopyItem(NamedTuple):
    source: CopyPath
    target: CopyPath
    """A local target is relative to `CopyPlan.folder`."""
    size: int | None
    """The size in bytes, None if it is not known yet."""

    fault: str = ""
    """The reason why this cannot be copied, "" for a normal file."""

    listed_source: StoredFile | None = None
    existing_target: StoredFile | None = None


def parse_copy_path(text: str) -> CopyPath:
    """Parse a path argument. It is local if it has no slash, or starts with /, ./, ../ or ~/."""
    if not text:
        raise Failure("A path is empty. Is a shell variable not set?", EXIT_USAGE)
    if "/" not in text or text.startswith(("/", "./", "../", "~/")):
        return text
    return parse_path(text)


class CopyPlan:
    """The files that one `dynamo cp` copies."""

    def __init__(
        self,
        client: NodeClient,
        sources: Sequence[CopyPath],
        target: CopyPath,
        exclusions: Exclusions,
        *,
        recursive: bool,
    ) -> None:
        sources = [
            source if isinstance(source, str) else resolve_final_dot(client, source)
            for source in sources
        ]
        if isinstance(target, StoredPath):
            target = resolve_target_dots(target)
        self._client = client
        self._sources = sources
        self.target = target
        self._recursive = recursive
        self._exclusions = exclusions
        if isinstance(target, str) and any(isinstance(source, str) for source in sources):
            raise Failure(
                "Both paths are local. A path in the store contains a slash, such as photos/.",
                EXIT_USAGE,
            )
        self._shadowed_files: set[StoredPath] = set()
        """The sources that are both a folder and a file."""
        self._is_folder_source = [self._check_is_folder(source) for source in sources]
        self._is_target_container = self._is_target_folder(target)
        if len(sources) > 1 and not self._is_target_container:
            raise Failure(
                f"To copy several files, write {escape_control_chars(str(target))}/ with a slash.",
                EXIT_USAGE,
            )
        if self._is_target_container and "-" in sources:
            raise Failure(
                "The standard input has no name. Add a file name after "
                f"{escape_control_chars(str(target))}.",
                EXIT_USAGE,
            )
        self._require_unique_names()
        self.folder = ""
        """The local folder that receives the files, if the target is on this machine."""
        self._name = ""
        if isinstance(target, str):
            self.folder = target
            if not self._is_target_container and not self._is_folder_source[0]:
                # Replace the target of a symbolic link, not the link itself.
                self.folder, self._name = os.path.split(os.path.realpath(target))

    def _require_unique_names(self) -> None:
        """Raise `Failure` if two sources would overwrite each other."""
        counts = Counter(map(base_name, self._sources))
        duplicate_name = next((name for name in counts if name and counts[name] > 1), None)
        if duplicate_name is not None:
            raise Failure(
                f"Several sources are called {escape_control_chars(duplicate_name)}. Copy "
                "them to different folders.",
                EXIT_USAGE,
            )

    @property
    def is_single_file(self) -> bool:
        """Return True if this copies exactly one file."""
        return len(self._sources) == 1 and not self._is_folder_source[0]

    def items(self, client: NodeClient | None = None) -> Iterator[CopyItem]:
        """Lazily yield the files to copy. Other threads must pass their own `client`."""
        client = client or self._client
        for item in self._list_items(client):
            if self._would_replace_source(client, item):
                fault = (
                    f"It would replace {item.target}, which is copied too. Copy it to an unused "
                    "name first, and from there to the target."
                )
                yield item._replace(fault=fault)
            else:
                yield item

    def _would_replace_source(self, client: NodeClient, item: CopyItem) -> bool:
        target = item.target
        if not isinstance(target, StoredPath) or target == item.source:
            return False
        is_in_source = any(
            (source.as_folder() if is_folder else source).covers(target)
            for source, is_folder in zip(self._sources, self._is_folder_source, strict=True)
            if isinstance(source, StoredPath)
        )
        return is_in_source and Probe(is_file, client, target).result is not False

    def _list_items(self, client: NodeClient) -> Iterator[CopyItem]:
        for source, is_folder in zip(self._sources, self._is_folder_source, strict=True):
            if self._exclusions.covers_source(source, is_folder=is_folder):
                continue
            name = base_name(source) if self._is_target_container else self._name
            if isinstance(source, str):
                yield from self._local_items(source, name, is_folder)
            elif is_folder:
                if source in self._shadowed_files:
                    fault = (
                        "A folder has the same name. Copy the file separately under another name."
                    )
                    yield CopyItem(source, self._path_in_target(name), None, fault)
                yield from self._stored_items(client, source.as_folder(), name)
            else:
                yield CopyItem(source, self._file_target(name), None)

    def full_target(self, item: CopyItem) -> CopyPath:
        """Return the target of an item as a user would name it."""
        if isinstance(item.target, StoredPath):
            return item.target
        return self.target if self._name else os.path.join(self.folder, item.target)

    def stored_targets(self) -> Iterator[StoredPath]:
        """Yield the file or folder in the store that each source becomes."""
        for source, is_folder in zip(self._sources, self._is_folder_source, strict=True):
            target = self._file_target(base_name(source) if self._is_target_container else "")
            if isinstance(target, StoredPath):
                yield target.as_folder() if is_folder else target

    def _local_items(self, source: str, name: str, is_folder: bool) -> Iterator[CopyItem]:
        if not is_folder:
            yield CopyItem(source, self._file_target(name), find_local_size(source))
            return
        prefix = f"{name}/" if name else ""
        for relative_path, size, fault in walk_files(source, self._exclusions):
            path = os.path.join(source, relative_path)
            yield CopyItem(path, self._path_in_target(prefix + relative_path), size, fault)

    def _stored_items(
        self, client: NodeClient, source: StoredPath, name: str
    ) -> Iterator[CopyItem]:
        prefix = f"{name}/" if name else ""
        target = self._path_in_target(prefix)
        if isinstance(target, StoredPath) and source.covers(target):
            raise Failure(f"{target} is in {source}, so the copy would never end.", EXIT_USAGE)
        for entry in list_folder(client, source):
            relative_key = entry["key"][len(source.key) :]
            if self._exclusions.covers(source, relative_key):
                continue
            listed_file = StoredFile.from_entry(entry)
            size = listed_file.size
            if isinstance(target, str) and relative_key[-1:] in ("", "/") and size == 0:
                continue  # Some programs store an empty file to show an empty folder.
            file = StoredPath(source.bucket, entry["key"])
            new_path = self._path_in_target(prefix + relative_key)
            yield CopyItem(file, new_path, size, listed_source=listed_file)

    def _file_target(self, name: str) -> CopyPath:
        """Return the target of a single file."""
        return (
            self.target
            if isinstance(self.target, StoredPath) and not self._is_target_container
            else self._path_in_target(name)
        )

    def _path_in_target(self, name: str) -> CopyPath:
        """Return the path of `name` within the target folder."""
        if isinstance(self.target, str):
            return name
        return StoredPath(
            self.target.bucket, (self.target.as_folder().key if self.target.key else "") + name
        )

    def _check_is_folder(self, source: CopyPath) -> bool:
        if isinstance(source, str):
            is_folder = is_dir(source, if_unknown=False)
            if len(self._sources) == 1 and source != "-" and not lexists(source):
                raise Failure(
                    f"There is no {escape_control_chars(source)} on this machine.", EXIT_NOT_FOUND
                )
        else:
            is_folder = self._has_folder(source) if self._recursive else source.is_folder
        if is_folder and not self._recursive:
            raise needs_recursive_error(source)
        return is_folder

    def _has_folder(self, source: StoredPath) -> bool:
        """Return True if the source of a recursive copy is a folder, and False if it is a file."""
        folder = Probe(has_files, self._client, source.as_folder())
        if folder.result:
            if not source.is_folder:
                self._check_shadowed_file(source)
            return True
        if folder.refusal is None:
            if source.is_folder and source.key:
                raise not_found_error(source)
            return source.is_folder
        if source.is_folder or not Probe(is_file, self._client, source).result:
            raise folder.refusal
        warn_of_unchecked_folder(source)
        return False

    def _check_shadowed_file(self, source: StoredPath) -> None:
        """Find out whether copying a folder leaves out a file of the same name."""
        listing = Probe(find_file, self._client, source)
        file = probe_file(self._client, source) if listing.refusal else listing
        if file.result:
            self._shadowed_files.add(source)
        elif file.refusal:
            warn_of_unchecked_file(source)

    def _is_target_folder(self, target: CopyPath) -> bool:
        """Return True if the target is a folder in which the sources keep their names."""
        if isinstance(target, StoredPath):
            return target.is_folder
        if target.endswith("/") or os.path.basename(target) in (".", ".."):
            return True
        return is_dir(target, if_unknown=False) and (
            len(self._sources) > 1 or not self._is_folder_source[0]
        )


def needs_recursive_error(source: CopyPath, verb: str = "copy") -> Failure:
    """Return the error for a folder that is named without `--recursive`."""
    message = f"{escape_control_chars(str(source))} is a folder. Add -r to {verb} it recursively."
    return Failure(message, EXIT_USAGE)


def base_name(path: CopyPath) -> str:
    """Return the base name of a path, or "" for `.` and `..`, whose contents are copied."""
    if isinstance(path, str):
        name = os.path.basename(path.rstrip("/"))
        return "" if name in (".", "..") else name
    if isinstance(path, FolderContents):
        return ""
    return path.key.removesuffix("/").rpartition("/")[2] if path.key else path.bucket
