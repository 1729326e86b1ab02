"""Deletes files and folders. The first failure stops the command."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator, Sequence
from itertools import islice
from threading import Lock
from typing import Any

import click

from dynamo.cli.copying.concurrency import FileWindow
from dynamo.cli.copying.exclusions import Exclusions
from dynamo.cli.copying.report import take_error_fields
from dynamo.cli.path_lookup import (
    find_folder_and_file,
    probe_file,
)
from dynamo.cli_support.path_arguments import (
    Probe,
    has_files,
    has_siblings,
    list_folder,
    not_found_error,
)
from dynamo.cli_support.session import (
    Session,
    confirm,
    confirm_or_warn,
    warn,
)
from dynamo.cli_support.terminal import ProgressBar
from dynamo.client.failure import EXIT_USAGE, Failure
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import StoredPath
from dynamo.text.phrases import escape_control_chars, format_count, render_names

COUNTED_MAX = 10_000
"""The maximum number of files counted for the confirmation prompt."""

Entry = dict[str, Any]


class Removal:
    """The files that one `dynamo rm` deletes."""

    def __init__(
        self,
        session: Session,
        paths: Sequence[StoredPath],
        exclusions: Exclusions,
        *,
        recursive: bool,
    ) -> None:
        self._session = session
        self._client = client = session.client()
        self._exclusions = exclusions
        self._lock = Lock()
        self._unreadable_files: dict[StoredPath, Failure] = {}
        targets: list[StoredPath] = []
        for path in paths:
            if recursive:
                targets += find_folder_and_file(client, path)
            elif not (refusal := _check_file(client, path)):
                targets.append(path)
            elif not exclusions.covers_source(path, is_folder=False):
                self._unreadable_files[path] = refusal
        folders = [path for path in targets if path.is_folder]
        for folder in folders:
            if folder.key and not has_files(client, folder):
                raise not_found_error(folder)
        self._targets = [
            path
            for path in dict.fromkeys(targets)
            if not exclusions.covers_source(path, is_folder=path.is_folder)
            if not any(folder.covers(path) for folder in folders if folder != path)
        ]

    def print_dry_run(self) -> None:
        if self._unreadable_files:
            raise next(iter(self._unreadable_files.values()))
        count = 0
        for path in self._targets:
            for entry in self._list_folder(path) if path.is_folder else [{"key": path.key}]:
                file = StoredPath(path.bucket, entry["key"])
                self._print_json(file, "deleted")
                if not self._session.as_json:
                    click.echo(str(file))
                count += 1
        self._warn_of_unused_patterns()
        click.echo(f"Would delete {format_count(count, 'file')}. Nothing was changed.", err=True)

    def run(self, jobs: int, *, yes: bool) -> None:
        # Confirm everything before deleting anything, so that "no" changes nothing.
        for path in self._targets:
            if not path.is_folder and check_for_siblings(self._client, path, yes):
                confirm_or_warn(f"This deletes all siblings of {path}.", yes)
        counted_files = {
            path: list(islice(self._list_folder(path), COUNTED_MAX))
            for path in self._targets
            if path.is_folder
        }
        if all(len(files) < COUNTED_MAX for files in counted_files.values()):
            self._warn_of_unused_patterns()
        for folder, files in counted_files.items():
            if files:
                _confirm_folder_delete(self._client, folder, files, yes)
        # These are the likeliest to be refused, so they go before anything else is deleted.
        for path in self._unreadable_files:
            self._remove_file(path)
            warn(
                f"Your key may delete {path}, but not read it. It is unknown whether it existed. "
                "A folder of that name stays: deleting it needs -r, and a key that may list it."
            )
        window = FileWindow(self._client, jobs)
        for path in self._targets:
            if path.is_folder:
                self._remove_folder(window, path, counted_files[path])
            else:
                self._remove_file(path)

    def _list_folder(self, folder: StoredPath) -> Iterator[Entry]:
        for entry in list_folder(self._client, folder):
            if not self._exclusions.covers(folder, entry["key"].removeprefix(folder.key)):
                yield entry

    def _warn_of_unused_patterns(self) -> None:
        for pattern in sorted(self._exclusions.unused_patterns):
            warn(f"--exclude {shlex.quote(escape_control_chars(pattern))} matches no file.")

    def _remove_folder(
        self, window: FileWindow, folder: StoredPath, counted_files: list[Entry]
    ) -> None:
        """If all files were counted, those that were written during the prompt stay."""

        def remove_entry(entry: Entry) -> bool:
            self._remove_file(StoredPath(folder.bucket, entry["key"]))
            with self._lock:
                bar.show(done=bar.done + 1)
            return True

        is_complete = len(counted_files) < COUNTED_MAX
        with ProgressBar(self._session.timing) as bar:
            bar.show(str(folder), total=len(counted_files) if is_complete else None)
            files = counted_files if is_complete else self._list_folder(folder)
            window.run(files, remove_entry, size_of=lambda _: 0)
        click.echo(f"Deleted: {format_count(bar.done, 'file')}.", err=True)

    def _remove_file(self, file: StoredPath) -> None:
        try:
            self._client.request("DELETE", file.url)
        except Failure as failure:
            self._print_json(file, "failed", take_error_fields(failure))
            raise
        self._print_json(file, "deleted")

    def _print_json(self, file: StoredPath, outcome: str, fields: Entry | None = None) -> None:
        if self._session.as_json:
            with self._lock:
                click.echo(json.dumps({**(fields or {}), **file._asdict(), "outcome": outcome}))


def _check_file(client: NodeClient, path: StoredPath) -> Failure | None:
    """Raise `Failure` if a path is known to be no file. Return the refusal if that is unknown."""
    if path.is_folder:
        raise needs_recursive_error(path)
    file = probe_file(client, path)
    if file.result:
        return None
    if Probe(has_files, client, path.as_folder()).result:
        raise needs_recursive_error(path)
    if file.refusal is None:
        raise not_found_error(path)
    return file.refusal


def check_for_siblings(client: NodeClient, file: StoredPath, yes: bool) -> bool:
    """Return True if a file has siblings. With `yes`, only warn if that cannot be found out."""
    try:
        return has_siblings(client, file)
    except Failure as failure:
        if failure.code != "quorum_not_met" or not yes:
            raise
        warn(f"{file} cannot be checked for siblings. {failure.message}")
        return False


def needs_recursive_error(path: StoredPath) -> Failure:
    """Return the error for a folder or bucket that is deleted without `--recursive`."""
    advice = "Add -r to delete it recursively."
    if not path.key:
        advice = f"{advice} `dynamo bucket rm` deletes the bucket itself."
    return Failure(f"{path} is a folder. {advice}", EXIT_USAGE)


def _confirm_folder_delete(
    client: NodeClient, folder: StoredPath, files: list[Entry], yes: bool
) -> None:
    qualifier = "more than " if len(files) == COUNTED_MAX else ""
    mirror_note = describe_affected_mirrors(client, folder)
    description = f"{qualifier}{format_count(len(files), 'file')} in {folder}{mirror_note}"
    if conflict_count := sum(entry.get("versions", 1) > 1 for entry in files):
        description += f", including {format_count(conflict_count, 'file')} with siblings"
    confirm(f"Delete {description}?", yes, is_warning=bool(mirror_note or conflict_count))


def describe_affected_mirrors(client: NodeClient, folder: StoredPath) -> str:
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
