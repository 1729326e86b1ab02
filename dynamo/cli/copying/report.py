"""Prints and counts the outcome of each file of `cp` and `mv`."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from threading import Lock
from typing import Any, Literal

import click

from dynamo.client.failure import Failure
from dynamo.client.paths import StoredPath
from dynamo.text.phrases import escape_control_chars, format_count, render_size

FAILURES_MAX = 100
"""A copy or move is aborted after this many failed transfers."""

Outcome = Literal["copied", "moved", "unchanged", "exists", "failed"]
Paths = tuple[StoredPath | str, StoredPath | str]

_DRY_RUN_LABELS = {"copied": "Would copy", "moved": "Would move"}


class JobReport:
    """Threads may share it."""

    def __init__(self, success: Outcome, *, as_json: bool, dry_run: bool) -> None:
        self._success = success
        self._as_json = as_json
        self._dry_run = dry_run
        self._lock = Lock()
        self._bytes = 0
        self.counts = Counter[Outcome]()
        self.failures: list[Failure] = []
        """The errors of the transfers that were attempted."""

    def add(
        self, paths: Paths, outcome: Outcome, size: int = 0, fields: Mapping[str, Any] = {}
    ) -> None:
        """Record a source and its target. `fields` are those of the node's response."""
        source, target = (path if isinstance(path, str) else "/".join(path) for path in paths)
        with self._lock:
            self.counts[outcome] += 1
            self._bytes += size
            if self._as_json:
                line = {**fields, "source": source, "target": target, "outcome": outcome}
                click.echo(json.dumps(line, separators=(",", ":")))
            elif self._dry_run and outcome == self._success:
                click.echo(escape_control_chars(f"{source} -> {target}"))

    def add_failure(
        self, paths: Paths, failure: Failure, *, is_only_file: bool, is_attempted: bool = True
    ) -> None:
        """Record a file that failed. Raise `Failure` if that ends the command."""
        self.add(paths, "failed", fields=take_error_fields(failure) if self._as_json else {})
        if is_only_file or failure.ends_all:
            raise failure
        click.echo(f"{escape_control_chars(str(paths[0]))}: {failure.message}", err=True)
        if is_attempted:
            self.failures.append(failure)
        if len(self.failures) >= FAILURES_MAX:
            raise self._incomplete_error(" The remaining files were skipped.")

    def finish(self, *, is_only_file: bool) -> None:
        """Print the summary. Raise `Failure` if any file failed."""
        if self.counts["failed"]:
            raise self._incomplete_error()
        if self._dry_run or not is_only_file or not self.counts[self._success]:
            click.echo(self.summarize(), err=True)

    def summarize(self) -> str:
        label = _DRY_RUN_LABELS[self._success] if self._dry_run else self._success.capitalize()
        files = format_count(self.counts[self._success], "file")
        sentences = [f"{label}: {files}, {render_size(self._bytes)}."]
        if count := self.counts["unchanged"]:
            sentences.append(f"Unchanged: {format_count(count, 'file')}.")
        if count := self.counts["exists"]:
            sentences.append(f"Skipped because the target exists: {format_count(count, 'file')}.")
        if self._dry_run:
            sentences.append("Nothing was changed.")
        return " ".join(sentences)

    def _incomplete_error(self, note: str = "") -> Failure:
        files = format_count(self.counts["failed"], "file")
        return Failure(f"{files} could not be {self._success}.{note} {self.summarize()}")


def take_error_fields(failure: Failure) -> dict[str, Any]:
    """Return the JSON fields of a failure, which then no longer prints them itself."""
    fields: dict[str, Any] = {}
    with suppress(ValueError, TypeError):  # A proxy's error is no JSON.
        fields = dict(json.loads(failure.document))
    failure.document = b""
    fields.setdefault("detail", failure.message)
    return fields
