"""Prints and counts the outcome of each file of `cp`, `mv` and `rm`."""

import json
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from threading import Lock
from typing import Any, Literal

import click

from dynamo.cli.copying.sources import Sources
from dynamo.cli.support.terminal import print_message, say
from dynamo.client.failure import EXIT_DENIED, EXIT_FAILURE, EXIT_NOT_FOUND, EXIT_TEMPFAIL, Failure
from dynamo.client.paths import StoredPath
from dynamo.text.phrases import format_count, render_size

FAILURES_MAX = 100
"""A job gives up after this many failures of the cluster. Those of single files do not count."""

Outcome = Literal["copied", "moved", "deleted", "unchanged", "exists", "failed"]
Paths = tuple[StoredPath | str, ...]
"""The source and the target of a file, or only the file that is deleted."""

_SUCCESSES: dict[str, Outcome] = {"copy": "copied", "move": "moved", "delete": "deleted"}


class JobReport:
    """Threads may share it."""

    def __init__(self, verb: str, sources: Sources, as_json: bool, dry_run: bool) -> None:
        self._verb = verb
        self._success = _SUCCESSES[verb]
        self._as_json = as_json
        self._dry_run = dry_run
        self._is_only_file = sources.is_single_file
        self._lock = Lock()
        self._cluster_failure_count = 0
        self.size = 0
        self.fatal_failure: Failure | None = None
        self.counts = Counter[Outcome]()
        self.failures: dict[tuple[int, str], Failure] = {}
        """One error of each exit status and code, without those of missing arguments."""

    def add(
        self,
        paths: Paths,
        outcome: Outcome,
        size: int = 0,
        fields: Mapping[str, Any] = frozendict(),
    ) -> None:
        """Record a file. `fields` are those of the node's response."""
        with self._lock:
            self.counts[outcome] += 1
            self.size += size
            if self._as_json and self._success == "deleted":
                assert isinstance(paths[0], StoredPath)
                click.echo(json.dumps({**fields, **paths[0]._asdict(), "outcome": outcome}))
            elif self._as_json:
                source, target = map(_spell, paths)
                line = {**fields, "source": source, "target": target, "outcome": outcome}
                click.echo(json.dumps(line, separators=(",", ":")))
            elif self._dry_run and outcome == self._success:
                say(" -> ".join(map(_spell, paths)))

    def add_missing(self, paths: Paths, failure: Failure) -> None:
        click.echo(failure.message, err=True)
        self.add(paths, "failed", fields=_take_error_fields(failure))

    def add_failure(self, paths: Paths, failure: Failure, *, is_damaged: bool = False) -> None:
        """Record a file that failed. Raise `Failure` if that ends the command."""
        self.add(paths, "failed", fields=_take_error_fields(failure) if self._as_json else {})
        if self._is_only_file or failure.ends_all:
            self.fatal_failure = failure
            raise failure
        print_message(t"{str(paths[0])}: {failure.message:lines}")
        with self._lock:
            self.failures[failure.exit_code, failure.code] = failure
            self._cluster_failure_count += not is_damaged and _is_cluster_failure(failure)
            if self._cluster_failure_count >= FAILURES_MAX:
                self.fatal_failure = self._incomplete_error(" The remaining files were skipped.")
                raise self.fatal_failure

    def finish(self) -> None:
        """Print the summary. Raise `Failure` if any file failed."""
        if self.counts["failed"]:
            raise self._incomplete_error()
        is_quiet = self._is_only_file and self.counts[self._success] and not self._dry_run
        if not is_quiet and (summary := self._summarize()):
            click.echo(summary, err=True)

    def _summarize(self) -> str:
        label = f"Would {self._verb}" if self._dry_run else self._success.capitalize()
        files = format_count(self.counts[self._success], "file")
        if self._success == "deleted":  # The real run prints a summary of each folder.
            return f"{label} {files}. Nothing was changed." if self._dry_run else ""
        sentences = [f"{label}: {files}, {render_size(self.size)}."]
        if count := self.counts["unchanged"]:
            sentences.append(f"Unchanged: {format_count(count, 'file')}.")
        if count := self.counts["exists"]:
            sentences.append(f"Skipped because the target exists: {format_count(count, 'file')}.")
        if self._dry_run:
            sentences.append("Nothing was changed.")
        return " ".join(sentences)

    def _incomplete_error(self, note: str = "") -> Failure:
        """A repeat finds arguments missing, so they set the status only if nothing else failed."""
        statuses = {status for status, _ in self.failures} or {EXIT_NOT_FOUND}
        is_uniform = statuses in ({EXIT_NOT_FOUND}, {EXIT_DENIED}, {EXIT_TEMPFAIL})
        message = f"{format_count(self.counts['failed'], 'file')} could not be {self._success}."
        if self._success == "moved" and not self.failures:
            message = ""
        message = f"{message}{note} {self._summarize()}".strip()
        return Failure(message, statuses.pop() if is_uniform else EXIT_FAILURE)


def _is_cluster_failure(failure: Failure) -> bool:
    """Return True if a failure is not due to its file, so that the next files may meet it too."""
    if failure.exit_code == EXIT_DENIED:  # The credential may have expired, or been revoked.
        return not failure.is_refusal and failure.code != "version_locked"
    is_unavailable = failure.is_temporary or failure.is_outcome_unknown
    return failure.code != "missing_chunks" and (is_unavailable or failure.code == "bucket_full")


def _spell(path: StoredPath | str) -> str:
    return path if isinstance(path, str) else "/".join(path)


def _take_error_fields(failure: Failure) -> dict[str, Any]:
    """Return the JSON fields of a failure, which then no longer prints them itself."""
    fields: dict[str, Any] = {}
    with suppress(ValueError, TypeError):  # A proxy's error is no JSON.
        fields = dict(json.loads(failure.document))
    failure.document = b""
    fields.setdefault("detail", failure.message)
    return fields
