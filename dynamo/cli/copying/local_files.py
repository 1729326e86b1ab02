"""Lists and uploads local files, and tells the user about their parts."""

from __future__ import annotations

import os
import shlex
import stat
import sys
from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

import click

from dynamo.cli.copying.exclusions import Exclusions
from dynamo.cli.path_lookup import needs_recursive_error
from dynamo.cli_support.session import warn
from dynamo.client.failure import EXIT_NOT_FOUND, Failure
from dynamo.client.multipart import UploadTarget
from dynamo.client.node_client import NodeAnswer
from dynamo.client.upload import Uploader, UploadObserver
from dynamo.client.upload_source import ProgressCallback, unreadable_file_error
from dynamo.runtime.paths import exists, is_dir, is_file, lexists
from dynamo.text.media_types import guess_media_type
from dynamo.text.phrases import escape_control_chars, render_size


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


class UploadMessages(UploadObserver):
    part_size_option = "--part-size 16MiB"

    def resuming(self, target: UploadTarget, stored_bytes: int) -> None:
        click.echo(
            f"Resuming {target.path}. Of the {render_size(stored_bytes)} already stored, only "
            "parts that differ are sent again.",
            err=True,
        )

    def parts_unavailable(self) -> None:
        warn(
            "--part-size is ignored. It needs release 0.10.0 on all nodes, and a "
            "limits.max_object_bytes of at least 5MiB."
        )


def upload_path(
    uploader: Uploader, path: str, target: UploadTarget, on_progress: ProgressCallback
) -> NodeAnswer:
    """Upload a local file, pipe or device. A stream gets the content type that its key suggests."""
    if path == "-":
        return uploader.upload_stream(
            sys.stdin.buffer, _with_type(target, target.path.key), on_progress
        )
    try:
        with open(path, "rb") as file:
            if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
                return uploader.upload_stream(
                    file, _with_type(target, target.path.key), on_progress
                )
            name = os.path.realpath(path)
            return uploader.upload_file(file, _with_type(target, path), on_progress, name)
    except OSError as error:
        raise unreadable_file_error(error) from None


def check_readable(path: str) -> None:
    """Raise `Failure` if a path cannot be opened. A pipe is left alone."""
    try:
        if path != "-" and stat.S_ISREG(os.stat(path).st_mode):
            open(path, "rb").close()
    except OSError as error:
        raise unreadable_file_error(error) from None


def report_unfinished_uploads(uploader: Uploader) -> None:
    for target in list(uploader.unfinished_uploads.values()):
        click.echo(
            f"The upload of {target.path} is unfinished. Repeat the command to resume it, or free "
            f"its space with `dynamo uploads rm {shlex.quote(str(target.path))}`.",
            err=True,
        )


def _with_type(target: UploadTarget, name: str) -> UploadTarget:
    content_type, encoding = guess_media_type(name)
    if not content_type or encoding or "content-type" in target.headers:
        return target
    return target._replace(headers={**target.headers, "Content-Type": content_type})
