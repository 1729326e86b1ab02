"""Copies files into the store, out of it, or within it."""

from __future__ import annotations

import os
import stat
import sys
from contextlib import ExitStack

from dynamo.cli.copying.comparison import equals_local_file, equals_stored_file
from dynamo.cli.copying.job import Job
from dynamo.cli.copying.local_upload import check_readable, upload_path
from dynamo.cli.copying.options import JobOptions
from dynamo.cli.copying.plan import Item, Plan
from dynamo.cli.copying.report import JobReport, Outcome, Paths
from dynamo.cli.copying.targets import MAJORITY_READ
from dynamo.cli.path_lookup import StoredFile, read_file_state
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

_IF_ABSENT = {"If-None-Match": "*"}


class CopyJob(Job):
    def __init__(
        self, session: Session, uploader: Uploader, plan: Plan, options: JobOptions
    ) -> None:
        self._is_streamed = _has_stream_target(plan)
        # The content of a stream may go to the standard output, under whichever name.
        self._as_json = session.as_json and (options.dry_run or not self._is_streamed)
        report = JobReport(
            "copied",
            as_json=self._as_json,
            dry_run=options.dry_run,
            is_only_file=plan.is_single_file,
        )
        is_bar_hidden = options.dry_run or (plan.target == "-" and sys.stdout.isatty())
        bar = ProgressBar(session.timing, in_bytes=True, hidden=is_bar_hidden)
        super().__init__(uploader.client, plan, options, report, bar)
        self._uploader = uploader
        self._stream: StreamSink | None = None
        self._folder: DownloadDirectory | None = None

    def run(self) -> None:
        plan, exclusions = self._plan, self._plan.sources.exclusions
        exclusions.check_patterns(plan.items, warns=False)
        if plan.targets and plan.targets.may_look:  # Each refusal would count in the metrics.
            self._check_forgotten_slash("copy", retries=False)
        self._confirm_sibling_overwrite()
        # Parallel files would be mixed in a stream.
        jobs = 1 if self._is_streamed else self._options.jobs
        with ExitStack() as scope:
            self._open_target(scope)
            # Ctrl-C also ends a pipe's writer. Another thread could take that for the end.
            self._process_all(0 if plan.is_single_file and not plan.folder else jobs)
        if exclusions.has_matched and not self._report.counts.total():
            warn("--exclude leaves out every file.")
        self._report.finish()

    def _open_target(self, scope: ExitStack) -> None:
        target, options = self._plan.target, self._options
        if isinstance(target, StoredPath):
            if self._plan.targets and (options.no_clobber or options.dry_run):
                _ = self._plan.targets.bucket  # It must exist.
        elif options.dry_run:
            return
        elif self._is_streamed:
            self._stream = _open_stream(target)
        else:
            folder = DownloadDirectory(self._plan.folder, replaces=not options.no_clobber)
            self._folder = scope.enter_context(folder)

    def _handle(self, item: Item, paths: Paths, on_progress: ProgressCallback) -> None:
        size = 0

        def count_bytes(done_bytes: int) -> None:
            nonlocal size
            size = done_bytes
            on_progress(done_bytes)

        if item.is_folder_marker:
            return
        if item.fault:
            raise Failure(item.fault)
        if outcome := self._find_skip_reason(item):
            self._report.add(paths, outcome)
        elif self._options.dry_run:
            self._report.add(paths, "copied", self._check_transfer(item))
        else:
            response = self._transfer(item, count_bytes)
            fields = response.json() if response and self._as_json else {}
            self._report.add(paths, "copied", size, fields)

    def _find_skip_reason(self, item: Item) -> Outcome | None:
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

    def _is_unchanged(self, item: Item) -> bool:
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

    def _describe_source(self, source: StoredPath, item: Item) -> StoredFile:
        version = self._options.version or None
        if item.file is not None and version is None:
            return item.file
        return read_file_state(self._client, source, version=version) or StoredFile()

    def _check_transfer(self, item: Item) -> int:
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

    def _make_creation_headers(self, target: StoredPath) -> dict[str, str]:
        """Return the bucket's best protection of a file that appears after the target was listed.

        A node refuses a condition that it cannot enforce, so that also suits an unknown bucket.
        """
        bucket = self._plan.targets and self._plan.targets.bucket
        if not bucket or (bucket["conflicts"], bucket["quorum"]) == ("latest", "strict"):
            return _IF_ABSENT
        url = target.url_with(**MAJORITY_READ)
        response = self._client.request("GET", url, headers=_IF_ABSENT, accept=(404,))
        if response.status != 404:
            raise Failure(f"{target} exists.", code="file_exists")
        # With this context, a file that appears meanwhile becomes a sibling.
        context = response.headers["X-Dynamo-Context"]
        return {"X-Dynamo-Context": context} if context else {}

    def _transfer(self, item: Item, on_progress: ProgressCallback) -> NodeAnswer | None:
        source = item.source
        if isinstance(item.target, str):
            assert isinstance(source, StoredPath), "one of the two is in the store"
            self._download(source, item.target, on_progress)
            return None
        headers = self._options.headers
        if self._options.no_clobber:
            headers |= self._make_creation_headers(item.target)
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


def _has_stream_target(plan: Plan) -> bool:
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
