"""Shows or changes one lock of all versions in a folder, for `--recursive`."""

import json
from collections.abc import Callable, Iterator
from functools import partial
from tempfile import TemporaryFile
from threading import Lock
from typing import IO, Any, NamedTuple

import click

from dynamo.cli.locks.folder_versions import ListedVersion, find_versions
from dynamo.cli.locks.lock_changes import LockChange, LockName, describe_lock
from dynamo.cli.support.session import Session, confirm, warn
from dynamo.cli.support.terminal import ProgressBar, print_message
from dynamo.cli.support.threads import run_in_threads
from dynamo.client.failure import EXIT_FAILURE, Failure
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import StoredPath
from dynamo.text.phrases import format_count

CONCURRENT_VERSIONS = 4
FAILURES_MAX = 100
"""A change stops after this many failed requests."""


class FolderOptions(NamedTuple):
    recursive: bool
    versions: bool
    unlocked: bool
    dry_run: bool
    yes: bool

    def check(self, version_id: str | None, *, is_change: bool) -> None:
        """Raise `UsageError` if the options contradict each other."""
        if self.recursive and version_id is not None:
            raise click.UsageError("Give either --version or -r.")
        if not self.recursive and (self.versions or self.unlocked or self.dry_run):
            raise click.UsageError("--versions, --unlocked and --dry-run need -r.")
        if self.unlocked and is_change:
            raise click.UsageError("--unlocked only lists versions. Leave it out to change locks.")
        if self.dry_run and not is_change:
            raise click.UsageError("--dry-run needs a change. Leave it out to list the locks.")


def with_folder_options[Command: Callable[..., Any]](command: Command) -> Command:
    for *names, text in (
        ("--dry-run", "With -r, list the versions that would change, and change nothing."),
        ("--unlocked", "With -r, list the current and old versions that lack this lock."),
        ("--versions", "With -r, include old versions, even of deleted files."),
        ("--recursive", "-r", "Act on the current version of each file in a folder or bucket."),
    ):
        command = click.option(*names, is_flag=True, help=text)(command)
    return command


class FolderJob:
    """One run of a command. It goes on if a version fails."""

    def __init__(
        self, session: Session, path: StoredPath, name: LockName, options: FolderOptions
    ) -> None:
        self._session = session
        self._client = session.client()
        self._path = path
        self._name = name
        self._field = name.replace("-", "_")
        self._options = options
        self._lock = Lock()
        self._omitted_count = 0
        self._unchanged_count = 0
        self._unchanged_label = ""
        self._changed_count = 0
        self._failed_count = 0
        self._failed_requests = 0
        self._exit_codes = set[int]()

    def run(self, change: LockChange | None) -> None:
        if change is None:
            self._list_locks()
            return
        self._unchanged_label = change.label_if_met
        # The plan names each version, so that an upload during the prompt is not locked.
        with TemporaryFile("w+") as plan:
            self._change_locks(change, plan)

    def _list_locks(self) -> None:
        now = self._session.timing.wall()
        count = 0
        unlocked_count = 0
        for version in self._select_versions():
            try:
                self._read_omitted_lock(version)
            except Failure as failure:
                self._report_failed_request(version, failure)
                continue
            lock = version.locks[self._field]
            count += 1
            unlocked_count += not lock
            if not (lock and self._options.unlocked):
                self._print(version, describe_lock(self._name, lock, now))
        noun = self._name.replace("-", " ")
        summary = f"Without a {noun}: {unlocked_count:,} of {format_count(count, 'version')}."
        self._finish(summary, "could not be read")

    def _read_omitted_lock(self, version: ListedVersion) -> None:
        """Ask for a lock that the listing does not show, if only to learn why."""
        if self._field not in version.locks:
            lock = version.route(self._client, self._name).send().json()[self._field]
            has_ended = isinstance(lock, dict) and not lock.pop("active")
            version.locks[self._field] = None if has_ended else lock

    def _change_locks(self, change: LockChange, plan: IO[str]) -> None:
        count = 0
        old_count = 0
        shortened_count = 0
        for version in self._plan_changes(change):
            count += 1
            old_count += not version.is_current
            shortened_count += change.shortens(version.locks.get(self._field))
            if self._options.dry_run:
                self._print(version, self._describe_old_lock(version))
            else:
                plan.write(f"{json.dumps(version)}\n")
        note = ""
        if shortened_count:
            note = f"This shortens the retention of {format_count(shortened_count, 'version')}. "
        if self._options.dry_run:
            summary = f"{note}Would change {format_count(count, 'version')}."
            caveat = "Nothing was changed, and your permission to do so was not checked."
            self._finish(f"{summary}{self._describe_unchanged()} {caveat}", "would fail")
            return
        if count:
            subject = f"{format_count(count, 'version')} in {self._path}"
            if old_count:
                subject += f" ({old_count:,} of them old)"
            confirm(note + change.format_prompt(subject), self._options.yes)
            plan.seek(0)
            self._apply_plan(change, plan, count)
        self._finish(self._summarize_changes(), "could not be changed")

    def _plan_changes(self, change: LockChange) -> Iterator[ListedVersion]:
        for version in self._select_versions():
            if self._field not in version.locks:
                yield version  # A key may be allowed to set a lock that it cannot read.
            elif change.is_met_by(version.locks[self._field]):
                self._unchanged_count += 1
            elif failure := change.find_refusal(version.locks[self._field]):
                self._report_failure(version, failure)
            else:
                yield version

    def _apply_plan(self, change: LockChange, plan: IO[str], count: int) -> None:
        def apply_change(client: NodeClient, version: ListedVersion) -> None:
            try:
                version.route(client, self._name).send(change)
            except Failure as failure:
                with self._lock:
                    self._report_failed_request(version, failure)
                return
            with self._lock:
                self._changed_count += 1
                bar.show(done=self._changed_count + self._failed_requests)
                if self._session.as_json:
                    click.echo(version._replace(locks={self._field: change.lock}).to_json())

        versions = (ListedVersion(*json.loads(line)) for line in plan)
        try:
            with ProgressBar(self._session.timing) as bar:
                bar.show(str(self._path), total=count)
                run_in_threads(
                    versions,
                    lambda: partial(apply_change, self._session.client()),
                    CONCURRENT_VERSIONS,
                )
        except Failure as failure:
            failure.add_advice(t"{self._summarize_changes()} Repeat the command for the others.")
            raise
        except KeyboardInterrupt:
            print_message(t"\n{self._summarize_changes()} A few more may have changed.")
            raise

    def _select_versions(self) -> Iterator[ListedVersion]:
        includes_old = self._options.versions or self._options.unlocked
        with ProgressBar(self._session.timing) as bar:
            for version in find_versions(self._client, self._path, self._name):
                bar.show(f"Listing {self._path}", done=bar.done + 1)
                if version.is_current or includes_old:
                    yield version
                else:
                    self._omitted_count += 1
        if self._omitted_count:
            omitted_versions = format_count(self._omitted_count, "old version")
            warn(t"This leaves out {omitted_versions}. Add --versions to include old ones.")

    def _describe_old_lock(self, version: ListedVersion) -> str:
        if self._field not in version.locks:
            return "lock unknown"
        return describe_lock(self._name, version.locks[self._field], self._session.timing.wall())

    def _print(self, version: ListedVersion, detail: str) -> None:
        click.echo(version.to_json() if self._session.as_json else version.format(detail))

    def _report_failed_request(self, version: ListedVersion, failure: Failure) -> None:
        if failure.ends_all:
            raise failure
        self._report_failure(version, failure)
        self._failed_requests += 1
        if self._failed_requests >= FAILURES_MAX:
            message = f"{FAILURES_MAX} requests failed. The remaining versions were skipped."
            raise Failure(message, self._exit_code())

    def _report_failure(self, version: ListedVersion, failure: Failure) -> None:
        print_message(t"{version.file}, version {version.id}: {failure.message:lines}")
        self._failed_count += 1
        self._exit_codes.add(failure.exit_code)

    def _exit_code(self) -> int:
        """Return the status that all failures share, or else the general one."""
        return min(self._exit_codes) if len(self._exit_codes) == 1 else EXIT_FAILURE

    def _summarize_changes(self) -> str:
        versions = format_count(self._changed_count, "version")
        return f"Changed: {versions}.{self._describe_unchanged()}"

    def _describe_unchanged(self) -> str:
        if not self._unchanged_count:
            return ""
        return f" {self._unchanged_label}: {format_count(self._unchanged_count, 'version')}."

    def _finish(self, summary: str, outcome: str) -> None:
        if self._failed_count:
            versions = format_count(self._failed_count, "version")
            raise Failure(t"{versions} {outcome}. {summary}", self._exit_code())
        click.echo(summary, err=True)
