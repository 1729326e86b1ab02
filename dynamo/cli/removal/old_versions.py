"""Deletes the old versions of a file or folder for good. The newest version of each file stays."""

import json
from collections import Counter
from collections.abc import Iterator
from itertools import chain, islice
from threading import Lock
from typing import Literal

import click

from dynamo import api
from dynamo.cli.copying.concurrency import FileWindow
from dynamo.cli.copying.options import JobOptions
from dynamo.cli.copying.spool import Spool
from dynamo.cli.path_lookup import needs_recursive_error
from dynamo.cli.removal.files import describe_affected_mirrors
from dynamo.cli.removal.rules import (
    Entry,
    can_be_replaced,
    is_locked,
    select_old_versions,
)
from dynamo.cli.support.path_arguments import not_found_error
from dynamo.cli.support.session import Session, confirm, warn
from dynamo.cli.support.terminal import ProgressBar, print_message, say
from dynamo.client.failure import EXIT_DENIED, Failure
from dynamo.client.paths import StoredPath
from dynamo.client.versions import delete_version, list_file_versions, list_versions
from dynamo.text.bucket_kinds import format_bucket_set
from dynamo.text.phrases import format_count, render_size

Outcome = Literal["deleted", "kept", "locked"]


_REFUSALS: dict[str, Outcome] = {
    "version_locked": "locked",
    "precondition_failed": "kept",
    "no_such_file": "deleted",  # Someone else has deleted all its versions.
}


class OldVersionRemoval:
    """The versions that one `dynamo rm --old-versions` deletes."""

    def __init__(
        self, session: Session, path: StoredPath, options: JobOptions, *, bypass_governance: bool
    ) -> None:
        if path.is_folder and not options.recursive:
            raise needs_recursive_error(path, "delete")
        self._session = session
        self._client = session.client()
        self._path = path
        self._options = options
        self._bypass_governance = bypass_governance
        self._lock = Lock()
        self._counts = Counter[str]()
        self._versioning = ""
        """The bucket's state, which is read for the first version with the id null."""

    def run(self) -> None:
        """Versions that become old during the prompt stay, and so do those that become current."""
        if self._options.dry_run:
            self._print_versions()
            return
        entries = Spool(self._list_old_versions())
        if total := sum(1 for _ in entries):
            mirror_note = describe_affected_mirrors(self._client, self._path)
            amount = format_count(total, "old version")
            prompt = f"Delete {amount} in {self._path}{mirror_note} for good?"
            confirm(prompt, self._options.yes, is_warning=bool(mirror_note))

        def remove(entry: Entry) -> bool:
            self._record(entry, self._remove(entry))
            with self._lock:
                bar.show(done=bar.done + 1)
            return True

        with ProgressBar(self._session.timing) as bar:
            bar.show(str(self._path), total=total)
            FileWindow(self._client, self._options.jobs).run(entries, remove, size_of=lambda _: 0)
        print_message(t"Deleted: {self._describe_total()}.")
        if kept_count := self._counts["kept"]:
            amount = format_count(kept_count, "version")
            reason = "may have become current meanwhile, or whose file has lost its current version"
            print_message(t"Kept: {amount} that {reason}.")
        if self._counts["locked"]:
            raise Failure(self._describe_locked(), EXIT_DENIED, code="version_locked")

    def _print_versions(self) -> None:
        for entry in self._list_old_versions():
            is_protected = is_locked(entry, bypass_governance=self._bypass_governance)
            self._record(entry, "locked" if is_protected else "deleted")
        print_message(t"Would delete {self._describe_total()}. Nothing was changed.")
        if self._counts["locked"]:
            click.echo(self._describe_locked(), err=True)

    def _remove(self, entry: Entry) -> Outcome:
        try:
            return self._remove_if_old(self._file_of(entry), entry.id)
        except Failure as failure:
            if failure.code not in _REFUSALS:
                raise
            return _REFUSALS[failure.code]

    def _remove_if_old(self, file: StoredPath, version_id: str) -> Outcome:
        """Let the node check that a version is still old."""
        delete_version(
            self._client,
            file,
            version_id,
            bypass_governance=self._bypass_governance,
            only_if_old=True,
        )
        return "deleted"

    def _list_old_versions(self) -> Iterator[Entry]:
        entries = self._list_versions()
        first_entries = list(islice(entries, 1))
        if self._path.key and not first_entries:
            raise not_found_error(self._path)
        for entry in select_old_versions(chain(first_entries, entries)):
            if not self._may_be_replaced(entry):
                yield entry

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
        if entry.id == "null" and not self._versioning:
            call = api.versions.list_versions(*self._file_of(entry), {"limit": 1})
            self._versioning = self._client.call(call).value.versioning
            if self._versioning != "on":
                warn(
                    t"Old versions with the id null stay, because new writes get that id while "
                    t"versioning is paused. To include them, first run "
                    t"`{format_bucket_set(self._path.bucket, '--versioning on')}`."
                )
        return can_be_replaced(entry.id, self._versioning)

    def _file_of(self, entry: Entry) -> StoredPath:
        return StoredPath(self._path.bucket, entry.key)

    def _record(self, entry: Entry, outcome: Outcome) -> None:
        with self._lock:
            self._counts.update({outcome: 1, f"{outcome}_bytes": entry.size or 0})
            if self._session.as_json:
                file = self._file_of(entry)._asdict()
                click.echo(json.dumps({**file, "version": entry.id, "outcome": outcome}))
            elif self._options.dry_run and outcome == "deleted":
                say(t"{self._file_of(entry)} {entry.id}")

    def _describe_locked(self) -> str:
        return f"Object lock protects {format_count(self._counts['locked'], 'old version')}."

    def _describe_total(self) -> str:
        count = format_count(self._counts["deleted"], "old version")
        return f"{count} ({render_size(self._counts['deleted_bytes'])})"
