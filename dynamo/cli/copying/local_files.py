"""Lists the local files that `dynamo cp` uploads."""

import os
from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

from dynamo.cli.path_lookup import needs_recursive_error
from dynamo.client.failure import EXIT_NOT_FOUND, Failure
from dynamo.common.paths import exists, is_dir, is_file, lexists
from dynamo.text.phrases import escape_control_chars
lazy from dynamo.cli.copying.exclusions import Exclusions


class LocalFile(NamedTuple):
    name: str
    """The path below the source folder."""

    size: int | None = None
    fault: str = ""
    """The reason why it cannot be copied."""


def walk_files(folder: str, exclusions: Exclusions) -> Iterator[LocalFile]:
    """Yield the files below a folder in the order of their keys, as a listing has them."""
    pending = [LocalFile("")]
    while pending:
        file = pending.pop()
        if file.size is not None or file.fault:
            yield file._replace(name=file.name.removesuffix("/"))
            continue
        try:
            with os.scandir(os.path.join(folder, file.name)) as entries:
                children = [_describe(file.name + entry.name, entry) for entry in entries]
        except OSError as error:
            pending.append(file._replace(fault=_describe_error(error)))
            continue
        children.sort(reverse=True)
        pending += (child for child in children if not exclusions.covers(folder, child.name))


def resolve_local_path(path: str, *, recursive: bool) -> LocalFile:
    """Describe an argument. Only a folder's name ends in a slash."""
    with suppress(OSError):  # The transfer reports why a path cannot be read.
        if path != "-" and not lexists(path):
            message = f"There is no {escape_control_chars(path)} on this machine."
            raise Failure(message, EXIT_NOT_FOUND)
        if path != "-" and is_file(path):
            return LocalFile("", os.path.getsize(path))
    if is_dir(path, if_unknown=False) and not recursive:
        raise needs_recursive_error(path, "copy")
    return LocalFile("/" if is_dir(path, if_unknown=False) else "")


def _describe(name: str, entry: os.DirEntry[str]) -> LocalFile:
    """A folder gets a final slash, and neither a size nor a fault."""
    try:
        if entry.is_dir(follow_symlinks=False):
            return LocalFile(f"{name}/")
        if entry.is_dir():
            return LocalFile(f"{name}/", fault="Symbolic links to directories are not followed.")
        if entry.is_file():
            return LocalFile(name, entry.stat().st_size)
        if entry.is_symlink() and not exists(entry.path, if_unknown=False):
            return LocalFile(name, fault="This symbolic link is broken.")
    except OSError as error:
        return LocalFile(name, fault=_describe_error(error))
    return LocalFile(name, fault="This is not a regular file.")


def _describe_error(error: OSError) -> str:
    return f"It cannot be read: {error.strerror}."
