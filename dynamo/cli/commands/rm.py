"""The subcommand `dynamo rm`."""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable
from functools import partial
from itertools import islice
from threading import Lock
from typing import Any

import click

from dynamo.cli.path_lookup import (
    find_folder_and_file,
    probe_file,
)
from dynamo.client.failure import EXIT_NOT_FOUND, EXIT_USAGE, Failure
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import (
    STORED_PATH,
    Probe,
    StoredPath,
    has_files,
    has_siblings,
    list_folder,
    not_found_error,
    parse_file_path,
    parse_path,
)
from dynamo.client.session import (
    Session,
    confirm,
    confirm_or_warn,
    warn,
    with_cluster,
    with_yes_option,
)
from dynamo.client.terminal import ProgressBar
from dynamo.client.threads import run_in_threads
from dynamo.client.versions import (
    delete_version,
    is_sibling_id,
    list_file_versions,
    list_sibling_ids,
)
from dynamo.text.phrases import escape_control_chars, format_count, render_names

CONCURRENT_FILES = 4
COUNTED_MAX = 10_000
"""The maximum number of files counted for the confirmation prompt."""


@click.command()
@click.argument("places", nargs=-1, required=True, type=STORED_PATH, metavar="BUCKET/KEY...")
@click.option("--recursive", "-r", "deep", is_flag=True, help="Delete folders recursively.")
@click.option("--dry-run", is_flag=True, help="List the files, and delete nothing.")
@click.option("--version", metavar="ID", help="Delete this version, marker or sibling for good.")
@click.option(
    "--bypass-governance", is_flag=True, help="Delete the version despite a governance retention."
)
@with_yes_option
@with_cluster
def command(
    session: Session,
    places: tuple[str, ...],
    deep: bool,
    dry_run: bool,
    version: str | None,
    bypass_governance: bool,
    yes: bool,
) -> None:
    """Delete files.

    The command asks before it deletes a folder, a version, or a file that has siblings.
    """
    if version is None:
        if bypass_governance:
            raise click.UsageError("--bypass-governance needs --version.")
        _remove_paths(session, places, deep=deep, dry_run=dry_run, yes=yes)
        return
    if deep or len(places) > 1 or not version:
        raise click.UsageError("--version needs an id and exactly one file, without -r.")
    file = parse_file_path(places[0])
    _remove_version(
        session, file, version, bypass_governance=bypass_governance, dry_run=dry_run, yes=yes
    )


def _remove_paths(
    session: Session, places: tuple[str, ...], *, deep: bool, dry_run: bool, yes: bool
) -> None:
    client = session.client()
    paths = [parse_path(argument) for argument in places]
    targets: list[StoredPath] = []
    unreadable_files: dict[StoredPath, Failure] = {}
    for path in paths:
        if deep:
            targets += find_folder_and_file(client, path)
        elif refusal := _check_file(client, path):
            unreadable_files[path] = refusal
        else:
            targets.append(path)
    if dry_run:
        if unreadable_files:
            raise next(iter(unreadable_files.values()))
        _print_dry_run(session, client, targets)
        return
    # Confirm everything before deleting anything, so that "no" changes nothing.
    for path in targets:
        if not path.is_folder and _check_for_siblings(client, path, yes):
            confirm_or_warn(f"This deletes all siblings of {path}.", yes)
    confirmed_files = {
        path: _confirm_folder_delete(client, path, yes) for path in targets if path.is_folder
    }
    # These are the likeliest to be refused, so they go before anything else is deleted.
    for path in unreadable_files:
        _remove_file(client, path)
        warn(
            f"Your key may delete {path}, but not read it. It is unknown whether it existed. "
            "A folder of that name stays: deleting it needs -r, and a key that may list it."
        )
    for path in targets:
        if path.is_folder:
            _remove_folder(session, client, path, confirmed_files[path])
        else:
            _remove_file(client, path)


def _check_file(client: NodeClient, path: StoredPath) -> Failure | None:
    """Raise `Failure` if a path is known to be no file. Return the refusal if that is unknown."""
    if path.is_folder:
        raise _needs_recursive_error(path)
    file = probe_file(client, path)
    if file.result:
        return None
    if Probe(has_files, client, path.as_folder()).result:
        raise _needs_recursive_error(path)
    if file.refusal is None:
        raise not_found_error(path)
    return file.refusal


def _remove_version(
    session: Session,
    file: StoredPath,
    version: str,
    *,
    bypass_governance: bool,
    dry_run: bool,
    yes: bool,
) -> None:
    client = session.client()
    noun = "sibling" if is_sibling_id(version) else "version"
    label = f"{noun} {escape_control_chars(version)} of {file}"
    lookup = Probe(partial(_has_version, version), client, file)
    if lookup.refusal and dry_run:
        raise lookup.refusal
    if lookup.refusal:
        warn(f"Your key may not list {noun}s, so it is unknown whether {label} exists.")
    elif not lookup.result:
        raise Failure(
            f"There is no {label}. `dynamo versions {shlex.quote(str(file))}` lists the ids.",
            EXIT_NOT_FOUND,
        )
    if version == "null" and _check_for_siblings(client, file, yes):
        warn(
            f"This deletes all siblings of {file}. To delete one, use its id from the column "
            "SIBLING of `dynamo versions`."
        )
        label += " with all its siblings"
    if dry_run:
        if session.as_json:
            click.echo(json.dumps({**file._asdict(), "version": version}))
        click.echo(f"Would delete {label}. Nothing was changed.", err=True)
        return
    confirm(f"Delete {label} for good?", yes)
    if is_sibling_id(version):
        _remove_sibling(client, file, version)
    else:
        delete_version(client, file, version, bypass_governance=bypass_governance)


def _remove_sibling(client: NodeClient, file: StoredPath, sibling_id: str) -> None:
    old_ids = Probe(list_sibling_ids, client, file).result or []
    name = shlex.quote(str(file))
    try:
        delete_version(client, file, sibling_id, bypass_governance=False)
    except Failure as failure:
        if failure.code != "bad_parameter":
            raise
        raise Failure(
            "Nothing was deleted. A sibling's id needs release 0.11.0 on the node, and a bucket "
            f"without versioning. `dynamo cp --version ID {name} {name}` keeps just one sibling.",
            code=failure.code,
            document=failure.document,
        ) from None
    if len(old_ids) > 2 and set(list_sibling_ids(client, file)) - set(old_ids):
        click.echo(f"Other siblings have new ids. `dynamo versions {name}` lists them.", err=True)


def _has_version(version: str, client: NodeClient, file: StoredPath) -> bool:
    if is_sibling_id(version):
        return version in list_sibling_ids(client, file)
    return any(entry["id"] == version for entry in list_file_versions(client, file))


def _check_for_siblings(client: NodeClient, file: StoredPath, yes: bool) -> bool:
    """Return True if a file has siblings. With `yes`, only warn if that cannot be found out."""
    try:
        return has_siblings(client, file)
    except Failure as failure:
        if failure.code != "quorum_not_met" or not yes:
            raise
        warn(f"{file} cannot be checked for siblings. {failure.message}")
        return False


def _print_dry_run(session: Session, client: NodeClient, paths: list[StoredPath]) -> None:
    """Print each file that would be deleted, once."""
    count = 0
    for path in dict.fromkeys(paths):
        if path.is_folder and path.key and not has_files(client, path):
            raise not_found_error(path)
        outer_folders = (
            other_path
            for other_path in paths
            if other_path.is_folder and other_path != path and other_path.bucket == path.bucket
        )
        if any(path.key.startswith(folder.key) for folder in outer_folders):
            continue
        for entry in list_folder(client, path) if path.is_folder else [{"key": path.key}]:
            file = StoredPath(path.bucket, entry["key"])
            click.echo(json.dumps(file._asdict()) if session.as_json else str(file))
            count += 1
    click.echo(f"Would delete {format_count(count, 'file')}. Nothing was changed.", err=True)


def _needs_recursive_error(path: StoredPath) -> Failure:
    """Return the error for a folder or bucket that is deleted without `--recursive`."""
    advice = "Add -r to delete it recursively."
    if not path.key:
        advice = f"{advice} `dynamo bucket rm` deletes the bucket itself."
    return Failure(f"{path} is a folder. {advice}", EXIT_USAGE)


def _confirm_folder_delete(
    client: NodeClient, folder: StoredPath, yes: bool
) -> list[dict[str, Any]] | None:
    """Confirm deleting a folder, and return its files, or None if there are too many to list.

    The list excludes files that are written while the prompt is open.
    """
    files = list(islice(list_folder(client, folder), COUNTED_MAX))
    if not files and folder.key:
        raise not_found_error(folder)
    qualifier = "more than " if len(files) == COUNTED_MAX else ""
    if files:
        mirror_note = _describe_affected_mirrors(client, folder)
        description = f"{qualifier}{format_count(len(files), 'file')} in {folder}{mirror_note}"
        if conflict_count := sum(entry.get("versions", 1) > 1 for entry in files):
            description += f", including {format_count(conflict_count, 'file')} with siblings"
        confirm(f"Delete {description}?", yes, is_warning=bool(mirror_note or conflict_count))
    return None if qualifier else files


def _describe_affected_mirrors(client: NodeClient, folder: StoredPath) -> str:
    """Return a prompt suffix that lists the mirrors to which the deletes would propagate."""
    response = client.request("GET", "/v1/mirrors", accept=(401, 403, 404))
    urls = {
        mirror["url"]
        for mirror in (response.json()["mirrors"] if response.status == 200 else ())
        if mirror["bucket"] == folder.bucket and mirror["enabled"] and mirror["url"]
        if mirror["deletes"] or mirror.get("markers")
        if mirror["prefix"].startswith(folder.key) or folder.key.startswith(mirror["prefix"])
    }
    return (
        escape_control_chars(f", and their copies in {render_names(sorted(urls))}") if urls else ""
    )


def _remove_folder(
    session: Session, client: NodeClient, folder: StoredPath, files: list[dict[str, Any]] | None
) -> None:
    lock = Lock()
    deleted_count = 0

    def make_worker() -> Callable[[dict[str, Any]], None]:
        worker_client = session.client()

        def remove_entry(entry: dict[str, Any]) -> None:
            nonlocal deleted_count
            _remove_file(worker_client, StoredPath(folder.bucket, entry["key"]))
            with lock:
                deleted_count += 1
                bar.show(f"{folder}", done=deleted_count)

        return remove_entry

    with ProgressBar(session.timing) as bar:
        bar.show(total=None if files is None else len(files))
        run_in_threads(
            list_folder(client, folder) if files is None else files, make_worker, CONCURRENT_FILES
        )
    click.echo(f"Deleted: {format_count(deleted_count, 'file')}.", err=True)


def _remove_file(client: NodeClient, path: StoredPath) -> None:
    client.request("DELETE", path.url)
