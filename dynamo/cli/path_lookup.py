"""Finds out what a path without a final slash stands for, and reports what a key cannot check."""

from __future__ import annotations

from contextlib import suppress

from dynamo.cli_support.path_arguments import Probe, find_file, has_files, is_file, not_found_error
from dynamo.cli_support.session import warn
from dynamo.client.failure import EXIT_USAGE, Failure
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import StoredPath


class FolderContents(StoredPath):
    """A folder that was written as `FOLDER/.`, whose files are copied without its name."""


def resolve_final_dot(client: NodeClient, path: StoredPath) -> StoredPath:
    """Take `FOLDER/.` for the folder, unless something in it is really called `.`."""
    if path.last_segment != ".":
        return path
    if probe_file(client, path).result or Probe(has_files, client, path.as_folder()).result:
        warn(f"{path} is taken literally, since it exists. For its folder, leave out the dot.")
        return path
    return FolderContents(path.bucket, path.key.removesuffix("."))


def resolve_target_dots(target: StoredPath) -> StoredPath:
    """Take `FOLDER/.` for the folder. Elsewhere, dots are part of the name, as in S3."""
    if target.last_segment == "..":
        raise Failure(
            f"In {target}, the dots do not mean the parent folder. Write that folder's name, with "
            "a final slash.",
            EXIT_USAGE,
        )
    if target.last_segment == ".":
        target = StoredPath(target.bucket, target.key.removesuffix("."))
    if {".", ".."}.intersection(target.key.split("/")):
        warn(f"In {target}, the dots become a folder's name. Leave them out unless you mean that.")
    return target


def warn_of_unchecked_folder(path: StoredPath) -> None:
    warn(
        f"Your key may not list {path.as_folder()}, so this covers only the file {path}. "
        "If there is such a folder, it is skipped."
    )


def warn_of_unchecked_file(path: StoredPath) -> None:
    warn(
        f"Your key may not look for a file {path}, so this covers only the folder. "
        f"Write {path.as_folder()} if that is what you mean."
    )


def find_folder_and_file(client: NodeClient, path: StoredPath) -> list[StoredPath]:
    """Return the folder and the file that have this name, in that order."""
    if path.is_folder:
        return [path]
    file = probe_file(client, path)
    folder = Probe(has_files, client, path.as_folder())
    if folder.result:
        if file.refusal:
            warn_of_unchecked_file(path)
        return [path.as_folder(), path] if file.result else [path.as_folder()]
    if not file.result:
        raise folder.refusal or not_found_error(path, file.refusal)
    if folder.refusal:
        warn_of_unchecked_folder(path)
    return [path]


def probe_file(client: NodeClient, path: StoredPath) -> Probe[bool]:
    """Find out whether a file exists, by reading it or else by listing it."""
    reading = Probe(_is_existing_file, client, path)
    return Probe(_is_listed_file, client, path) if reading.refusal else reading


def _is_listed_file(client: NodeClient, file: StoredPath) -> bool:
    return find_file(client, file) is not None


def _is_existing_file(client: NodeClient, file: StoredPath) -> bool:
    """Return True if there is such a file, even if its content or its record is lost."""
    try:
        return is_file(client, file)
    except Failure as failure:
        has_lost_record = failure.code == "quorum_not_met" and _is_listed_unreadable(client, file)
        if failure.code != "missing_chunks" and not has_lost_record:
            raise
        return True


def _is_listed_unreadable(client: NodeClient, file: StoredPath) -> bool:
    with suppress(Failure):  # The error of the read says more.
        if listing := find_file(client, file):
            return bool(listing.json()["objects"][0].get("unreadable"))
    return False
