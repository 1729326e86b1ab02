"""The subcommand `dynamo rm`."""

from __future__ import annotations

import json
from collections.abc import Callable
from itertools import islice
from threading import Lock
from typing import Any

import click

from dynamo.client.failure import WRONG_USE, Failure
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import (
    STORED_PATH,
    StoredPath,
    files_in,
    has_files,
    has_siblings,
    is_file,
    not_there,
    read_path,
)
from dynamo.client.session import Session, confirm, confirm_or_warn, warn, with_cluster, with_yes
from dynamo.client.terminal import Bar
from dynamo.client.threads import work_on
from dynamo.text.phrases import format_count, names, printable

FILES_AT_ONCE = 4
COUNTED_MAX = 10_000
"""The maximum number of files counted for the confirmation prompt."""


@click.command()
@click.argument("places", nargs=-1, required=True, type=STORED_PATH, metavar="BUCKET/KEY...")
@click.option("--recursive", "-r", "deep", is_flag=True, help="Delete folders recursively.")
@click.option("--dry-run", is_flag=True, help="List the files, and delete nothing.")
@with_yes
@with_cluster
def command(
    session: Session, places: tuple[str, ...], deep: bool, dry_run: bool, yes: bool
) -> None:
    """Delete files.

    The command asks before it deletes a folder, or a file that has siblings.
    """
    client = session.client()
    paths = [read_path(argument) for argument in places]
    targets = []
    for path in paths:
        if path.is_folder and not deep:
            raise _folder_refused(path)
        has_file = not path.is_folder and _exists(client, path)
        if deep and (not has_file or has_files(client, path.as_folder())):
            # A file and a folder may share a name. The folder is handled first.
            targets.append(path.as_folder())
        if has_file:
            targets.append(path)
        elif not deep:
            if has_files(client, path.as_folder()):
                raise _folder_refused(path)
            raise not_there(path)
    if dry_run:
        _print_files(session, client, targets)
        return
    # Confirm everything before deleting anything, so that "no" changes nothing.
    for path in targets:
        if not path.is_folder:
            _confirm_siblings(client, path, yes)
    confirmed_files = {path: _agree_on(client, path, yes) for path in targets if path.is_folder}
    for path in targets:
        if path.is_folder:
            _remove_folder(session, client, path, confirmed_files[path])
        else:
            _remove(client, path)


def _exists(client: NodeClient, file: StoredPath) -> bool:
    """Return True if there is such a file, even if its content is lost."""
    try:
        return is_file(client, file)
    except Failure as failure:
        if failure.code != "missing_chunks":
            raise
        return True


def _confirm_siblings(client: NodeClient, file: StoredPath, yes: bool) -> None:
    try:
        if has_siblings(client, file):
            confirm_or_warn(f"This deletes all siblings of {file}.", yes)
    except Failure as failure:
        if failure.code != "quorum_not_met" or not yes:
            raise
        warn(f"{file} cannot be checked for siblings. {failure.message}")


def _print_files(session: Session, client: NodeClient, paths: list[StoredPath]) -> None:
    """Print each file that would be deleted, once."""
    count = 0
    for path in dict.fromkeys(paths):
        if path.is_folder and path.key and not has_files(client, path):
            raise not_there(path)
        outer_folders = (
            other_path
            for other_path in paths
            if other_path.is_folder and other_path != path and other_path.bucket == path.bucket
        )
        if any(path.key.startswith(folder.key) for folder in outer_folders):
            continue
        for entry in files_in(client, path) if path.is_folder else [{"key": path.key}]:
            file = StoredPath(path.bucket, entry["key"])
            click.echo(json.dumps(file._asdict()) if session.as_json else str(file))
            count += 1
    click.echo(f"Would delete {format_count(count, 'file')}. Nothing was changed.", err=True)


def _folder_refused(path: StoredPath) -> Failure:
    """Return the error for a folder or bucket that is deleted without `--recursive`."""
    advice = "Add -r to delete it recursively."
    if not path.key:
        advice = f"{advice} `dynamo bucket rm` deletes the bucket itself."
    return Failure(f"{path} is a folder. {advice}", WRONG_USE)


def _agree_on(client: NodeClient, folder: StoredPath, yes: bool) -> list[dict[str, Any]] | None:
    """Confirm deleting a folder, and return its files, or None if there are too many to list.

    The list excludes files that are written while the prompt is open.
    """
    files = list(islice(files_in(client, folder), COUNTED_MAX))
    if not files and folder.key:
        raise not_there(folder)
    qualifier = "more than " if len(files) == COUNTED_MAX else ""
    if files:
        mirror_note = _name_copies(client, folder)
        description = f"{qualifier}{format_count(len(files), 'file')} in {folder}{mirror_note}"
        if conflict_count := sum(entry.get("versions", 1) > 1 for entry in files):
            description += f", including {format_count(conflict_count, 'file')} with siblings"
        confirm(f"Delete {description}?", yes, is_warning=bool(mirror_note or conflict_count))
    return None if qualifier else files


def _name_copies(client: NodeClient, folder: StoredPath) -> str:
    """Return a prompt suffix that lists the mirrors to which the deletes would propagate."""
    response = client.ask("GET", "/v1/mirrors", accept=(401, 403, 404))
    urls = {
        mirror["url"]
        for mirror in (response.json()["mirrors"] if response.status == 200 else ())
        if mirror["bucket"] == folder.bucket and mirror["enabled"] and mirror["url"]
        if mirror["deletes"] or mirror.get("markers")
        if mirror["prefix"].startswith(folder.key) or folder.key.startswith(mirror["prefix"])
    }
    return printable(f", and their copies in {names(sorted(urls))}") if urls else ""


def _remove_folder(
    session: Session, client: NodeClient, folder: StoredPath, files: list[dict[str, Any]] | None
) -> None:
    lock = Lock()
    deleted_count = 0

    def make_worker() -> Callable[[dict[str, Any]], None]:
        worker_client = session.client()

        def remove_entry(entry: dict[str, Any]) -> None:
            nonlocal deleted_count
            _remove(worker_client, StoredPath(folder.bucket, entry["key"]))
            with lock:
                deleted_count += 1
                bar.show(f"{folder}", done=deleted_count)

        return remove_entry

    with Bar(session.timing) as bar:
        bar.show(total=None if files is None else len(files))
        work_on(files_in(client, folder) if files is None else files, make_worker, FILES_AT_ONCE)
    click.echo(f"Deleted: {format_count(deleted_count, 'file')}.", err=True)


def _remove(client: NodeClient, path: StoredPath) -> None:
    client.ask("DELETE", path.url)
