"""Runs a `Plan`: asks what has to be asked, then skips, transfers or only lists each file."""

import shlex
import sys
from abc import ABC, abstractmethod
from contextlib import suppress
from threading import Lock, Thread
from typing import Any

from dynamo.cli.copying.concurrency import FileWindow
from dynamo.cli.copying.plan import Item, Plan
from dynamo.cli.copying.report import JobReport, Outcome
from dynamo.cli.support.session import Session, confirm_or_warn, warn
from dynamo.cli.support.terminal import ProgressBar
from dynamo.client.failure import Failure
from dynamo.client.paths import StoredPath
from dynamo.client.upload_source import ProgressCallback
from dynamo.text.phrases import escape_control_chars, render_names

_EXISTS_CODES = ("file_exists", "precondition_failed", "target_changed")

Result = tuple[Outcome, dict[str, Any]]
"""With the fields of the node's response. The size is the last progress."""


class Job(ABC):
    """The state of one run, shared by its worker threads. It goes on if one of several fails."""

    def __init__(self, session: Session, plan: Plan) -> None:
        self._client = plan.client
        self._plan = plan
        self._options = options = plan.options
        # The content of a stream may go to the standard output, under whichever name.
        self._as_json = session.as_json and (options.dry_run or not plan.is_streamed)
        self._report = JobReport(plan.verb, plan.sources, self._as_json, options.dry_run)
        is_bar_hidden = options.dry_run or (plan.target == "-" and sys.stdout.isatty())
        self._bar = ProgressBar(session.timing, in_bytes=True, hidden=is_bar_hidden)
        self._bar_lock = Lock()

    @abstractmethod
    def _handle(self, item: Item, on_progress: ProgressCallback) -> Result | None:
        """Return the outcome of a file, or None for a folder marker. Raise `Failure`."""

    def _check_forgotten_slash(self) -> bool:
        """Warn if the user has named a file as the target, and there is such a folder."""
        plan = self._plan
        if plan.targets is None or plan.keeps_names or not plan.is_single_file:
            return False
        if is_folder := plan.targets.is_named_like_folder(retries=plan.verb == "move"):
            warn(
                t"The target {plan.target} names a file, but there is also a folder of that name. "
                t"To {plan.verb} into the folder, write {shlex.quote(f'{plan.target}/')} with the "
                t"slash."
            )
        return is_folder

    def _confirm_sibling_overwrite(self) -> None:
        targets = self._plan.targets
        if targets is None or self._options.no_clobber:
            return
        items = self._plan.items if targets.may_have_siblings else ()
        names = sorted(
            str(i.target) for i in items if i.existing_target and i.existing_target.has_siblings
        )
        yes = self._options.yes or self._options.dry_run
        if failure := targets.failure:
            confirm_or_warn(
                t"The target cannot be checked for siblings. {failure.message:lines}", yes
            )
        elif names:
            confirm_or_warn(t"This overwrites all siblings of {render_names(names)}.", yes)

    def _process_all(self) -> None:
        plan = self._plan
        for source, failure in plan.sources.missing.items():
            target = plan.full_target(plan.find_target(source))
            self._report.add_missing((source, target), failure)
        plan.items.is_recording = self._bar.is_visible
        with self._bar:
            if self._bar.is_visible:
                Thread(target=self._measure_total, daemon=True).start()
            if plan.is_single_file and not plan.folder:
                # Ctrl-C also ends a pipe's writer. Another thread could take that for the end.
                for item in plan.items:
                    self._process(item)
            else:
                # Parallel files would be mixed in a stream.
                window = FileWindow(self._client, 1 if plan.is_streamed else self._options.jobs)
                window.run(plan.items, self._process, lambda item: item.size)

    def _measure_total(self) -> None:
        with suppress(Exception):  # The job meets the same error.
            self._bar.show(total=sum(item.size or 0 for item in self._plan.items) or None)

    def _process(self, item: Item) -> bool:
        """Return False if the file has failed."""
        done_bytes = 0

        def on_progress(new_done_bytes: int) -> None:
            nonlocal done_bytes
            with self._bar_lock:
                label = escape_control_chars(str(item.source))[-40:] if self._bar.is_visible else ""
                self._bar.show(label, done=self._bar.done + new_done_bytes - done_bytes)
            done_bytes = new_done_bytes

        paths = item.source, self._plan.full_target(item.target)
        try:
            result = self._handle(item, on_progress)
        except Failure as failure:
            on_progress(0)
            if not (self._options.no_clobber and failure.code in _EXISTS_CODES):
                is_damaged = isinstance(item.source, StoredPath) and item.file and item.size is None
                self._report.add_failure(paths, failure, is_damaged=bool(is_damaged))
                return False
            result = "exists", {}
        if result is not None:
            self._report.add(paths, result[0], done_bytes, result[1])
        if not done_bytes:
            on_progress(item.size or 0)
        return True
