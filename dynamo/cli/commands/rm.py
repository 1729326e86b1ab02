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
    wanted = [read_path(text) for text in places]
    folders = []
    for place in wanted:
        if place.is_folder and not deep:
            raise _folder_refused(place)
        found = not place.is_folder and _exists(client, place)
        if deep and (not found or has_files(client, place.as_folder())):
            # A file and a folder may share a name. The folder is handled first.
            folders.append(place.as_folder())
        if found:
            folders.append(place)
        elif not deep:
            if has_files(client, place.as_folder()):
                raise _folder_refused(place)
            raise not_there(place)
    if dry_run:
        _print_files(session, client, folders)
        return
    # Confirm everything before deleting anything, so that "no" changes nothing.
    for place in folders:
        if not place.is_folder:
            _confirm_siblings(client, place, yes)
    agreed = {place: _agree_on(client, place, yes) for place in folders if place.is_folder}
    for place in folders:
        if place.is_folder:
            _remove_folder(session, client, place, agreed[place])
        else:
            _remove(client, place)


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


def _print_files(session: Session, client: NodeClient, places: list[StoredPath]) -> None:
    """Print each file that would be deleted, once."""
    count = 0
    for place in dict.fromkeys(places):
        if place.is_folder and place.key and not has_files(client, place):
            raise not_there(place)
        outer = (p for p in places if p.is_folder and p != place and p.bucket == place.bucket)
        if any(place.key.startswith(folder.key) for folder in outer):
            continue
        for entry in files_in(client, place) if place.is_folder else [{"key": place.key}]:
            file = StoredPath(place.bucket, entry["key"])
            click.echo(json.dumps(file._asdict()) if session.as_json else str(file))
            count += 1
    click.echo(f"Would delete {format_count(count, 'file')}. Nothing was changed.", err=True)


def _folder_refused(place: StoredPath) -> Failure:
    """Return the error for a folder or bucket that is deleted without `--recursive`."""
    advice = "Add -r to delete it recursively."
    if not place.key:
        advice = f"{advice} `dynamo bucket rm` deletes the bucket itself."
    return Failure(f"{place} is a folder. {advice}", WRONG_USE)


def _agree_on(client: NodeClient, folder: StoredPath, yes: bool) -> list[dict[str, Any]] | None:
    """Confirm deleting a folder, and return its files, or None if there are too many to list.

    The list excludes files that are written while the prompt is open.
    """
    files = list(islice(files_in(client, folder), COUNTED_MAX))
    if not files and folder.key:
        raise not_there(folder)
    more = "more than " if len(files) == COUNTED_MAX else ""
    if files:
        copies = _name_copies(client, folder)
        what = f"{more}{format_count(len(files), 'file')} in {folder}{copies}"
        if conflicts := sum(entry.get("versions", 1) > 1 for entry in files):
            what += f", including {format_count(conflicts, 'file')} with siblings"
        confirm(f"Delete {what}?", yes, is_warning=bool(copies or conflicts))
    return None if more else files


def _name_copies(client: NodeClient, folder: StoredPath) -> str:
    """Return a prompt suffix that lists the mirrors to which the deletes would propagate."""
    answer = client.ask("GET", "/v1/mirrors", accept=(401, 403, 404))
    urls = {
        each["url"]
        for each in (answer.json()["mirrors"] if answer.status == 200 else ())
        if each["bucket"] == folder.bucket and each["enabled"] and each["url"]
        if each["deletes"] or each.get("markers")
        if each["prefix"].startswith(folder.key) or folder.key.startswith(each["prefix"])
    }
    return printable(f", and their copies in {names(sorted(urls))}") if urls else ""


def _remove_folder(
    session: Session, client: NodeClient, folder: StoredPath, files: list[dict[str, Any]] | None
) -> None:
    lock = Lock()
    done = 0

    def begin() -> Callable[[dict[str, Any]], None]:
        own = session.client()

        def remove(entry: dict[str, Any]) -> None:
            nonlocal done
            _remove(own, StoredPath(folder.bucket, entry["key"]))
            with lock:
                done += 1
                bar.show(f"{folder}", done=done)

        return remove

    with Bar(session.timing) as bar:
        bar.show(total=None if files is None else len(files))
        work_on(files_in(client, folder) if files is None else files, begin, FILES_AT_ONCE)
    click.echo(f"Deleted: {format_count(done, 'file')}.", err=True)


def _remove(client: NodeClient, place: StoredPath) -> None:
    client.ask("DELETE", place.url)
