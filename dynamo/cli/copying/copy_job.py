"""Runs a `CopyPlan`: skips, transfers or only lists each of its files."""

from __future__ import annotations

import os
import stat
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, suppress
from threading import Lock, Thread
from typing import Any, NamedTuple

from dynamo.cli.copying.comparison import equals_local_file, equals_stored_file
from dynamo.cli.copying.concurrency import FileWindow
from dynamo.cli.copying.local_upload import check_readable, upload_path
from dynamo.cli.copying.no_clobber import EXISTS_CODES, make_creation_headers
from dynamo.cli.copying.plan import CopyItem, CopyPlan
from dynamo.cli.copying.report import JobReport, Outcome
from dynamo.cli.copying.stored_files import StoredFile, TargetFiles, describe_file, fetch_bucket
from dynamo.cli_support.local_target import (
    DownloadDirectory,
    StreamSink,
    check_download_path,
    download_to_sink,
)
from dynamo.cli_support.session import Session, warn
from dynamo.cli_support.terminal import ProgressBar
from dynamo.client.download import Download
from dynamo.client.failure import Failure
from dynamo.client.multipart import UploadTarget
from dynamo.client.node_client import NodeAnswer, quote_segment
from dynamo.client.paths import StoredPath
from dynamo.client.stored_copy import StoredCopy
from dynamo.client.upload import Uploader
from dynamo.client.upload_source import ProgressCallback
from dynamo.runtime.paths import lexists
from dynamo.text.phrases import escape_control_chars


class CopyOptions(NamedTuple):
    version: str | None
    part_size: int | None
    skip_unchanged: bool
    no_clobber: bool
    dry_run: bool
    jobs: int
    content_type: str | None
    cache_control: str | None

    @property
    def may_skip(self) -> bool:
        return self.skip_unchanged or self.no_clobber

    @property
    def headers(self) -> dict[str, str]:
        headers = {"content-type": self.content_type, "cache-control": self.cache_control}
        return {name: value for name, value in headers.items() if value}


class CopyJob:
    """The state of one `dynamo cp` run, shared by its worker threads."""

    def __init__(
        self, session: Session, uploader: Uploader, plan: CopyPlan, options: CopyOptions
    ) -> None:
        self._session = session
        self._uploader = uploader
        self._client = uploader.client
        self._plan = plan
        self._options = options
        self._is_streamed = _has_stream_target(plan)
        self._stream: StreamSink | None = None
        self._folder: DownloadDirectory | None = None
        self._bucket: Mapping[str, Any] = {}
        # The content of a stream may go to the standard output, under whichever name.
        as_json = session.as_json and (options.dry_run or not self._is_streamed)
        self._report = JobReport("copied", as_json=as_json, dry_run=options.dry_run)
        is_bar_hidden = options.dry_run or (plan.target == "-" and sys.stdout.isatty())
        self._bar = ProgressBar(session.timing, in_bytes=True, hidden=is_bar_hidden)
        self._bar_lock = Lock()

    def run(self) -> None:
        plan = self._plan
        with ExitStack() as scope, self._bar:
            self._open_target(scope)
            if self._bar.is_visible:
                Thread(target=self._measure_total, daemon=True).start()
            if plan.is_single_file and not plan.folder:
                # Ctrl-C also ends a pipe's writer. Another thread could take that for the end.
                for item in self._list_items():
                    self._process(item)
            else:
                # Parallel files would be mixed in a stream.
                window = FileWindow(self._client, 1 if self._is_streamed else self._options.jobs)
                window.run(self._list_items(), self._process, lambda item: item.size)
        self._report.finish(is_only_file=plan.is_single_file)

    def _open_target(self, scope: ExitStack) -> None:
        target = self._plan.target
        if isinstance(target, StoredPath):
            if self._options.no_clobber or self._options.dry_run:
                self._bucket = fetch_bucket(self._client, target)
        elif self._options.dry_run:
            return
        elif self._is_streamed:
            self._stream = _open_stream(target)
        else:
            folder = DownloadDirectory(self._plan.folder, replaces=not self._options.no_clobber)
            self._folder = scope.enter_context(folder)

    def _measure_total(self) -> None:
        with suppress(Failure):
            total_bytes = sum(item.size or 0 for item in self._plan.items(self._session.client()))
            self._bar.show(total=total_bytes or None)

    def _list_items(self) -> Iterator[CopyItem]:
        plan = self._plan
        if isinstance(plan.target, str) or not self._options.may_skip:
            yield from plan.items()
            return
        targets = TargetFiles(self._client, plan.target, list(plan.stored_targets()))
        for item in plan.items():
            assert isinstance(item.target, StoredPath)
            yield item._replace(existing_target=targets.find(item.target))

    def _process(self, item: CopyItem) -> bool:
        """Return False if the file has failed."""
        done_bytes = 0

        def on_progress(new_done_bytes: int) -> None:
            nonlocal done_bytes
            with self._bar_lock:
                label = escape_control_chars(str(item.source))[-40:]
                self._bar.show(label, done=self._bar.done + new_done_bytes - done_bytes)
            done_bytes = new_done_bytes

        paths = item.source, self._plan.full_target(item)
        try:
            if item.fault:
                raise Failure(item.fault)
            if outcome := self._find_skip_reason(item):
                on_progress(item.size or 0)
                self._report.add(paths, outcome)
            elif self._options.dry_run:
                self._report.add(paths, "copied", self._check_transfer(item))
            else:
                response = self._transfer(item, on_progress)
                fields = response.json() if response and self._session.as_json else {}
                self._report.add(paths, "copied", done_bytes, fields)
        except Failure as failure:
            on_progress(0)
            if self._options.no_clobber and failure.code in EXISTS_CODES:
                self._report.add(paths, "exists")
                return True
            self._report.add_failure(
                paths, failure, is_only_file=self._plan.is_single_file, is_attempted=not item.fault
            )
            return False
        return True

    def _find_skip_reason(self, item: CopyItem) -> Outcome | None:
        options = self._options
        if self._is_streamed or not options.may_skip:
            return None
        if isinstance(item.target, str):
            check_download_path(self._plan.folder, item.target)
            exists = lexists(os.path.join(self._plan.folder, item.target))
        else:
            exists = item.existing_target is not None
        if exists and options.skip_unchanged and self._is_unchanged(item):
            return "unchanged"
        return "exists" if exists and options.no_clobber else None

    def _is_unchanged(self, item: CopyItem) -> bool:
        part_bytes = self._options.part_size
        target_file = item.existing_target or StoredFile()
        if isinstance(item.source, str):
            return item.source != "-" and equals_local_file(target_file, item.source, part_bytes)
        source_file = self._describe_source(item.source, item)
        if isinstance(item.target, str):
            path = os.path.join(self._plan.folder, item.target)
            return not os.path.islink(path) and equals_local_file(source_file, path, part_bytes)
        version = self._options.version
        return equals_stored_file(self._client, target_file, source_file, item.source, version)

    def _describe_source(self, source: StoredPath, item: CopyItem) -> StoredFile:
        version = self._options.version or None
        if item.listed_source is not None and version is None:
            return item.listed_source
        return describe_file(self._client, source, version=version) or StoredFile()

    def _check_transfer(self, item: CopyItem) -> int:
        """Raise the `Failure` that a transfer can be seen to meet, or return its size."""
        if isinstance(item.source, str):
            check_readable(item.source)
            assert isinstance(item.target, StoredPath), "one of the two is in the store"
            quote_segment(item.target.key)  # It refuses a name that is not UTF-8.
            return item.size or 0
        if isinstance(item.target, str) and not self._is_streamed:
            check_download_path(self._plan.folder, item.target)
        file = self._describe_source(item.source, item)
        if file.etag:
            return file.size or 0
        # This explains why the source cannot be read.
        return Download(self._client, item.source, self._options.version).size

    def _transfer(self, item: CopyItem, on_progress: ProgressCallback) -> NodeAnswer | None:
        source = item.source
        if isinstance(item.target, str):
            assert isinstance(source, StoredPath), "one of the two is in the store"
            self._download(source, item.target, on_progress)
            return None
        headers = self._options.headers
        if self._options.no_clobber:
            headers |= make_creation_headers(self._client, self._bucket, item.target)
        target = UploadTarget(item.target, headers)
        if isinstance(source, str):
            return upload_path(self._uploader, source, target, on_progress)
        copy = StoredCopy(self._uploader, source, target, self._options.version)
        response = copy.rewrite(on_progress) if source == item.target else copy.run(on_progress)
        for warning in copy.warnings:
            warn(f"{item.target}: {escape_control_chars(warning)}")
        return response

    def _download(self, source: StoredPath, name: str, on_progress: ProgressCallback) -> None:
        version = self._options.version
        if self._stream is not None:
            download_to_sink(source, self._stream, self._client, version, on_progress)
            self._stream.finish()
            return
        assert self._folder is not None, "a file needs a folder"
        draft = self._folder.begin_file(name)
        is_complete = False
        try:
            download_to_sink(source, draft, self._client, version, on_progress)
            is_complete = True
        finally:
            self._folder.end_file(draft, complete=is_complete)


def _has_stream_target(plan: CopyPlan) -> bool:
    """Return True if the target is the standard output, a pipe or a device."""
    if plan.target == "-":
        return True
    if isinstance(plan.target, StoredPath) or not plan.is_single_file:
        return False
    try:
        mode = os.stat(plan.target).st_mode
    except OSError:
        return False
    return not (stat.S_ISREG(mode) or stat.S_ISDIR(mode))


def _open_stream(path: str) -> StreamSink:
    try:
        return StreamSink(sys.stdout.buffer if path == "-" else open(path, "wb"))
    except OSError as error:
        raise Failure(f"The file cannot be written: {error.strerror}.") from None
