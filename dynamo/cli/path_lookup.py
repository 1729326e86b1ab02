"""Finds out what a path in the store stands for: a file, a folder, both, or nothing.

A key may be refused one of the two, and a file may be damaged. Neither makes a path missing.
"""

from typing import NamedTuple

from dynamo import api
from dynamo.api.files import GetQuery, ListedFileJson, ListQuery
from dynamo.cli.support.path_arguments import Probe, find_file, not_found_error
from dynamo.cli.support.session import warn
from dynamo.client.failure import EXIT_USAGE, Failure
from dynamo.client.node_client import SIBLING_STATUSES, NodeClient
from dynamo.client.paths import StoredPath

_EMPTY_ETAG = "af1349b9f5f9a1a6a0404dea36dcc9499bcb25c9adc112b7cc9a93cae41f3262"
"""The BLAKE3 digest of no bytes."""


class StoredFile(NamedTuple):
    size: int | None = None
    etag: str = ""
    """Empty unless the file has exactly one readable content."""

    has_siblings: bool = False
    failure: Failure | None = None
    """Why a named file cannot be read."""

    is_confirmed: bool = True
    """False if the key may neither read nor list the file, so that there may be none."""

    @classmethod
    def from_entry(cls, entry: ListedFileJson) -> StoredFile:
        has_siblings = entry.versions > 1
        if entry.unreadable:
            return cls(has_siblings=has_siblings)
        etag = "" if has_siblings else entry.etag
        return cls(entry.size, etag, has_siblings)


class FolderContents(StoredPath):
    """A folder that was written as `FOLDER/.`, whose files are copied without its name."""


def resolve_path(
    client: NodeClient, path: StoredPath, verb: str, *, recursive: bool, assumes_file: bool = False
) -> dict[StoredPath, StoredFile | None]:
    """Return the folder and the file that an argument means. Raise `Failure` if there is neither.

    With `assumes_file`, whatever is no folder counts as a file, which saves a request.
    """
    if path.is_folder:
        if not recursive:
            raise needs_recursive_error(path, verb)
        if not _has_files(client, path) and path.key:
            raise not_found_error(path)
        return {path: None}
    folder = Probe(_has_files, client, path) if recursive else None
    if assumes_file and (folder is None or folder.result is False):
        return {path: None}
    file = Probe(_list_file, client, path) if folder and folder.result else None
    if file is None or file.refusal:
        file = Probe(inspect_file, client, path)
    files: dict[StoredPath, StoredFile | None] = {path: file.result} if file.result else {}
    if files and not recursive:
        return files
    folder = folder or Probe(_has_files, client, path)
    if folder.result:
        if not recursive:
            raise needs_recursive_error(path, verb)
        if file.refusal:
            warn_of_unchecked_file(path)
        return {path.as_folder(): None} | files
    if files:
        if folder.refusal:
            warn_of_unchecked_folder(path)
        return files
    if recursive:
        raise folder.refusal or not_found_error(path, file.refusal)
    if file.refusal is None:
        raise not_found_error(path)
    return {path: StoredFile(failure=file.refusal, is_confirmed=False)}


def inspect_file(client: NodeClient, path: StoredPath) -> StoredFile | None:
    """Describe a file, even a damaged one, by reading it or else by listing it."""
    try:
        return read_file_state(client, path)
    except Failure as failure:
        if failure.code == "missing_chunks":
            return StoredFile(failure=failure)
        if not (failure.is_refusal or failure.code == "quorum_not_met"):
            raise
        read_failure = failure
    try:
        file = _list_file(client, path)
    except Failure:
        if read_failure.is_refusal:
            raise
        file = None  # The error of the read says more.
    if not read_failure.is_refusal and (not file or file.size is not None):
        raise read_failure
    return file._replace(failure=read_failure) if file else None


def read_file_state(
    client: NodeClient, path: StoredPath, query: GetQuery | None = None, *, has_content: bool = True
) -> StoredFile | None:
    """Read one byte, because a HEAD error has no message. Without content, the size is unknown."""
    condition = {"Range": "bytes=0-0"} if has_content else {"If-None-Match": "*"}
    response = client.call(
        api.files.get_object(*path, query or {}),
        headers=condition,
        accept=(404, 416, *SIBLING_STATUSES),
    )
    headers = response.headers
    if response.status in (200, 206):
        size = int(headers.get("Content-Range", f"/{len(response.body)}").rpartition("/")[2])
        return StoredFile(size, headers.get("ETag", "").strip('"'))
    if response.status == 416:
        return StoredFile(0, _EMPTY_ETAG)
    return (
        None
        if response.status == 404
        else StoredFile(has_siblings=response.status in SIBLING_STATUSES)
    )


def _list_file(client: NodeClient, path: StoredPath) -> StoredFile | None:
    listing = find_file(client, path)
    return None if listing is None else StoredFile.from_entry(listing.value.objects[0])


def _has_files(client: NodeClient, path: StoredPath) -> bool:
    query: ListQuery = {"prefix": path.as_folder().key, "limit": 1}
    return bool(client.call(api.files.list_objects(path.bucket, query)).value.objects)


def has_folder(client: NodeClient, path: StoredPath) -> bool:
    """Return True if the client can see a folder of this name."""
    return bool(Probe(_has_files, client, path).result)


def resolve_final_dot(client: NodeClient, path: StoredPath) -> StoredPath:
    """Take `FOLDER/.` for the folder, unless something in it is really called `.`."""
    if path.last_segment != ".":
        return path
    if Probe(inspect_file, client, path).result or has_folder(client, path):
        warn(t"{path} is taken literally, since it exists. For its folder, leave out the dot.")
        return path
    return FolderContents(path.bucket, path.key.removesuffix("."))


def resolve_target_dots(target: StoredPath) -> StoredPath:
    """Take `FOLDER/.` for the folder. Elsewhere, dots are part of the name, as in S3."""
    if target.last_segment == "..":
        raise Failure(
            t"In {target}, the dots do not mean the parent folder. Write that folder's name, with "
            t"a final slash.",
            EXIT_USAGE,
        )
    if target.last_segment == ".":
        target = StoredPath(target.bucket, target.key.removesuffix("."))
    if {".", ".."}.intersection(target.key.split("/")):
        warn(t"In {target}, the dots become a folder's name. Leave them out unless you mean that.")
    return target


def warn_of_unchecked_folder(path: StoredPath) -> None:
    warn(
        t"Your key may not list {path.as_folder()}, so this covers only the file {path}. "
        t"If there is such a folder, it is skipped."
    )


def warn_of_unchecked_file(path: StoredPath) -> None:
    warn(
        t"Your key may not look for a file {path}, so this covers only the folder. "
        t"Write {path.as_folder()} if that is what you mean."
    )


def needs_recursive_error(path: StoredPath | str, verb: str) -> Failure:
    advice = f"Add -r to {verb} it recursively."
    if verb == "delete" and isinstance(path, StoredPath) and not path.key:
        advice += " `dynamo bucket rm` deletes the bucket itself."
    return Failure(t"{str(path)} is a folder. {advice}", EXIT_USAGE)
