"""Deletes the old versions of a file or folder for good. The newest version of each file stays."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterator
from threading import Lock
from typing import Any

import click

from dynamo.cli.copying.concurrency import FileWindow
from dynamo.cli.copying.options import JobOptions
from dynamo.cli.copying.spool import Spool
from dynamo.cli.path_lookup import needs_recursive_error
from dynamo.cli.removal.files import describe_affected_mirrors
from dynamo.cli_support.path_arguments import not_found_error
from dynamo.cli_support.session import Session, confirm, warn
from dynamo.cli_support.terminal import ProgressBar
from dynamo.client.failure import EXIT_DENIED, Failure
from dynamo.client.paths import StoredPath
from dynamo.client.versions import delete_version, list_file_versions, list_versions
from dynamo.text.bucket_kinds import format_bucket_set
from dynamo.text.phrases import escape_control_chars, format_count, render_size

Entry = dict[str, Any]


class OldVersionRemoval:
    """The versions that one `dynamo rm --old-versions` deletes."""

    def __init__(self, session: Session, path: StoredPath, options: JobOptions) -> None:
        if path.is_folder and not options.recursive:
            raise needs_recursive_error(path, "delete")
        self._session = session
        self._client = session.client()
        self._path = path
        self._options = options
        self._lock = Lock()
        self._counts = Counter[str]()
        self._is_paused: bool | None = None

    def run(self, bypass_governance: bool) -> None:
        """Versions that become old during the prompt stay."""
        if self._options.dry_run:
            for entry in self._list_old_versions():
                self._record(entry, "deleted")
            click.echo(f"Would delete {self._describe_total()}. Nothing was changed.", err=True)
            return
        entries = Spool(self._list_old_versions())
        if total := sum(1 for _ in entries):
            mirror_note = describe_affected_mirrors(self._client, self._path)
            amount = format_count(total, "old version")
            prompt = f"Delete {amount} in {self._path}{mirror_note} for good?"
            confirm(prompt, self._options.yes, is_warning=bool(mirror_note))

        def remove(entry: Entry) -> bool:
            file = self._file_of(entry)
            try:
                delete_version(self._client, file, entry["id"], bypass_governance=bypass_governance)
            except Failure as failure:
                if failure.code != "version_locked":
                    raise
                self._record(entry, "locked")
            else:
                self._record(entry, "deleted")
            with self._lock:
                bar.show(done=bar.done + 1)
            return True

        with ProgressBar(self._session.timing) as bar:
            bar.show(str(self._path), total=total)
            FileWindow(self._client, self._options.jobs).run(entries, remove, size_of=lambda _: 0)
        click.echo(f"Deleted: {self._describe_total()}.", err=True)
        if locked_count := self._counts["locked"]:
            message = f"Object lock protects {format_count(locked_count, 'old version')}."
            raise Failure(message, EXIT_DENIED, code="version_locked")

    def _list_old_versions(self) -> Iterator[Entry]:
        is_found = not self._path.key
        for entry in self._list_versions():
            is_found = True
            if not (entry["latest"] or self._may_be_replaced(entry)):
                yield entry
        if not is_found:
            raise not_found_error(self._path)

    def _list_versions(self) -> Iterator[Entry]:
        if self._options.recursive:
            yield from list_versions(self._client, self._path.as_folder())
        if not self._path.is_folder:
            try:
                yield from list_file_versions(self._client, self._path)
            except Failure as failure:
                if failure.code != "no_such_file":
                    raise

    def _may_be_replaced(self, entry: Entry) -> bool:
        """Return True if a write could give this id to a file's new content before the delete."""
        if entry["id"] != "null":
            return False
        if self._is_paused is None:
            url = self._file_of(entry).route_url("versions", limit="1")
            self._is_paused = self._client.request("GET", url).json()["versioning"] != "on"
            if self._is_paused:
                warn(
                    "Old versions with the id null stay, because new writes get that id while "
                    "versioning is paused. To include them, first run "
                    f"`{format_bucket_set(self._path.bucket, '--versioning on')}`."
                )
        return self._is_paused

    def _file_of(self, entry: Entry) -> StoredPath:
        return StoredPath(self._path.bucket, entry["key"])

    def _record(self, entry: Entry, outcome: str) -> None:
        with self._lock:
            self._counts.update({outcome: 1, f"{outcome}_bytes": entry["size"] or 0})
            if self._session.as_json:
                file = self._file_of(entry)._asdict()
                click.echo(json.dumps({**file, "version": entry["id"], "outcome": outcome}))
            elif self._options.dry_run:
                click.echo(f"{self._file_of(entry)} {escape_control_chars(entry['id'])}")

    def _describe_total(self) -> str:
        count = format_count(self._counts["deleted"], "old version")
        return f"{count} ({render_size(self._counts['deleted_bytes'])})"
