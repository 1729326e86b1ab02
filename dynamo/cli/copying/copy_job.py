"""Copies files into the store, out of it, or within it."""

import os
from contextlib import ExitStack

from dynamo import api
from dynamo.cli.copying.comparison import equals_local_file, equals_stored_file
from dynamo.cli.copying.job import Job, Result
from dynamo.cli.copying.local_upload import check_readable, upload_path
from dynamo.cli.copying.plan import Item
from dynamo.cli.copying.report import Outcome
from dynamo.cli.copying.targets import MAJORITY_READ
from dynamo.cli.path_lookup import StoredFile, read_file_state
from dynamo.cli.support.local_target import (
    DownloadDirectory,
    check_download_path,
    download_to_sink,
    open_stream,
)
from dynamo.cli.support.session import warn
from dynamo.client.calls import NodeAnswer, quote_segment
from dynamo.client.download import Download
from dynamo.client.failure import Failure
from dynamo.client.multipart import UploadTarget
from dynamo.client.paths import StoredPath
from dynamo.client.stored_copy import StoredCopy
from dynamo.client.upload import Uploader
from dynamo.client.upload_source import ProgressCallback
from dynamo.common.paths import lexists

_IF_ABSENT = {"If-None-Match": "*"}


class CopyJob(Job):
    def run(self, uploader: Uploader) -> None:
        plan = self._plan
        options = self._options
        self._uploader = uploader
        for warning in plan.sources.exclusions.check_for_copy(plan.items):
            warn(warning)
        self._check_forgotten_slash()
        self._confirm_sibling_overwrite()
        with ExitStack() as scope:
            if plan.targets and (options.no_clobber or options.dry_run):
                _ = plan.targets.bucket  # It must exist.
            if isinstance(plan.target, str) and not (options.dry_run or plan.is_streamed):
                self._folder = DownloadDirectory(plan.folder, replaces=not options.no_clobber)
                scope.callback(self._folder.close)
            self._process_all()
        if plan.sources.exclusions.has_matched and not self._report.counts.total():
            warn("--exclude leaves out every file.")
        self._report.finish()

    def _handle(self, item: Item, on_progress: ProgressCallback) -> Result | None:
        if item.is_folder_marker:
            return None
        if item.fault:
            raise Failure(item.fault)
        if outcome := self._find_skip_reason(item):
            return outcome, {}
        if self._options.dry_run:
            on_progress(self._check_transfer(item))
            return "copied", {}
        response = self._transfer(item, on_progress)
        return "copied", response.json() if response and self._as_json else {}

    def _find_skip_reason(self, item: Item) -> Outcome | None:
        options = self._options
        if self._plan.is_streamed or not options.may_skip:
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
        return (
            read_file_state(self._client, source, {"version": version} if version else {})
            or StoredFile()
        )

    def _check_transfer(self, item: Item) -> int:
        """Raise the `Failure` that a transfer can be seen to meet, or return its size."""
        if isinstance(item.source, str):
            check_readable(item.source)
            assert isinstance(item.target, StoredPath), "one of the two is in the store"
            quote_segment(item.target.key)  # It refuses a name that is not UTF-8.
            return item.size or 0
        if isinstance(item.target, str) and not self._plan.is_streamed:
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
        if not bucket or (bucket.conflicts, bucket.quorum) == ("latest", "strict"):
            return _IF_ABSENT
        read = api.files.get_object(*target, MAJORITY_READ)
        response = self._client.call(read, headers=_IF_ABSENT, accept=(404,))
        if response.status != 404:
            raise Failure(t"{target} exists.", code="file_exists")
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
            warn(t"{item.target}: {warning}")
        return response

    def _download(self, source: StoredPath, name: str, on_progress: ProgressCallback) -> None:
        plan = self._plan
        file = open_stream(str(plan.target)) if plan.is_streamed else self._folder.open_file(name)
        with file as sink:
            download_to_sink(source, sink, self._client, self._options.version, on_progress)
