"""Runs a `MovePlan`: skips, moves or only lists each of its files."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from threading import Lock
from typing import Any, NamedTuple

import click

from dynamo.cli.copying.concurrency import FileWindow
from dynamo.cli.copying.move_plan import Move, MovePlan
from dynamo.cli.copying.report import JobReport, take_error_fields
from dynamo.cli.copying.stored_files import TargetFiles, fetch_bucket
from dynamo.cli_support.session import Session, warn
from dynamo.cli_support.terminal import ProgressBar
from dynamo.client.failure import EXIT_NOT_FOUND, Failure
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import StoredPath
from dynamo.client.stored_move import require_source_deleted, send_move
from dynamo.text.phrases import escape_control_chars


class MoveOptions(NamedTuple):
    no_clobber: bool
    dry_run: bool
    jobs: int


class MoveJob:
    """Moves files in parallel, and goes on if one of several fails."""

    def __init__(
        self,
        session: Session,
        client: NodeClient,
        plan: MovePlan,
        options: MoveOptions,
        protected_targets: set[StoredPath],
    ) -> None:
        self._as_json = session.as_json
        self._client = client
        self._plan = plan
        self._options = options
        self._protected_targets = protected_targets
        self._bar = ProgressBar(session.timing, hidden=options.dry_run or plan.is_single_file)
        self._bar_lock = Lock()
        self.report = JobReport("moved", as_json=session.as_json, dry_run=options.dry_run)

    def run(self, file_count: int) -> None:
        plan = self._plan
        if self._options.dry_run:
            fetch_bucket(self._client, plan.target)  # It must exist.
        for move, failure in plan.missing_sources.items():
            click.echo(failure.message, err=True)
            self.report.add((move.source, move.target), "failed", fields=take_error_fields(failure))
        with self._bar:
            self._bar.show("Moving", total=file_count)
            window = FileWindow(self._client, self._options.jobs)
            window.run(self._list_due_moves(), self._process, lambda move: move.size)
        if plan.missing_sources and not self.report.failures:
            raise Failure(self.report.summarize(), EXIT_NOT_FOUND)
        self.report.finish(is_only_file=plan.is_single_file)

    def _list_due_moves(self) -> Iterator[Move]:
        plan = self._plan
        targets = TargetFiles(self._client, plan.target, [root.target for root in plan.roots])
        for move in plan.files():
            if self._options.no_clobber and targets.find(move.target) is not None:
                self.report.add((move.source, move.target), "exists")
            else:
                yield move

    def _process(self, move: Move) -> bool:
        """Return False if the file has failed."""
        paths = move.source, move.target
        try:
            if move.source in self._plan.read_failures:
                raise self._plan.read_failures[move.source]
            result = self._check_move(move) if self._options.dry_run else self._move_file(move)
        except Failure as failure:
            if self._options.no_clobber and failure.code == "file_exists":
                self.report.add(paths, "exists")
                return True
            explanation = _explain_refusal(move, failure)
            self.report.add_failure(paths, explanation, is_only_file=self._plan.is_single_file)
            return False
        self.report.add(paths, "moved", result["size"], result)
        with self._bar_lock:
            self._bar.show(done=self.report.counts["moved"] + self.report.counts["exists"])
        return True

    def _check_move(self, move: Move) -> dict[str, Any]:
        file = self._plan.describe_source(move)
        if file.has_siblings:
            raise Failure("The file has siblings.", code="concurrent_versions")
        return {"size": file.size or 0}

    def _move_file(self, move: Move) -> dict[str, Any]:
        is_protected = self._options.no_clobber or move.target in self._protected_targets
        response = send_move(self._client, move.source, move.target, overwrite=not is_protected)
        result: dict[str, Any] = response.json()
        for warning in result.get("warnings", ()):
            warn(f"{move.target}: {escape_control_chars(warning)}")
        try:
            require_source_deleted(response, move.target)
        except Failure as failure:
            failure.document = response.body if self._as_json else b""
            raise
        return result


def _explain_refusal(move: Move, failure: Failure) -> Failure:
    if failure.code == "file_exists":
        message = f"The file {move.target} exists, so nothing was moved. Add --yes to replace it."
    elif failure.code == "concurrent_versions":
        name = shlex.quote(str(move.source))
        message = (
            f"The file has siblings, so it stays. `dynamo versions {name}` lists them, and "
            f"`dynamo cp --version ID {name} {name}` keeps one."
        )
    else:
        return failure
    return Failure(message, code=failure.code, document=failure.document)
