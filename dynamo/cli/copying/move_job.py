"""Moves files. The node deletes each source, because it knows what it has copied."""

import shlex
from contextlib import suppress
from math import ceil

import click

from dynamo import api
from dynamo.api.copies import MovedFile
from dynamo.cli.copying.job import Job, Result
from dynamo.cli.copying.plan import Item, Plan
from dynamo.cli.path_lookup import StoredFile, inspect_file, read_file_state
from dynamo.cli.support.path_arguments import Probe
from dynamo.cli.support.session import Session, confirm, warn
from dynamo.client.calls import Answer
from dynamo.client.failure import Failure
from dynamo.client.paths import StoredPath
from dynamo.client.stored_move import require_source_deleted, send_move
from dynamo.client.upload_limits import MIB
from dynamo.client.upload_source import ProgressCallback
from dynamo.text.phrases import escape_control_chars, format_seconds, render_size

_REPEAT_ADVICE = "A move is not atomic. Repeat the command to finish it."
_UNCODED_BYTES_MAX = MIB


class MoveJob(Job):
    def __init__(self, session: Session, plan: Plan) -> None:
        super().__init__(session, plan)
        assert isinstance(plan.target, StoredPath), "mv works only within the store"
        self._target = plan.target
        self._overwrites = not plan.options.no_clobber

    def run(self) -> None:
        # This also checks every target and pattern before anything is changed.
        total_bytes = large_bytes = 0
        for size in (item.size or 0 for item in self._plan.items):
            total_bytes += size
            large_bytes += size if size > _UNCODED_BYTES_MAX else 0
        for warning in self._plan.sources.exclusions.check_for_delete(()):
            warn(warning)
        if large_bytes:
            self._warn_of_replicas(large_bytes)
        self._confirm_folder_clash()
        self._confirm_sibling_overwrite()
        if self._options.dry_run and self._plan.targets:
            _ = self._plan.targets.bucket  # It must exist.
        try:
            self._process_all()
            self._report.finish()
        except KeyboardInterrupt:
            click.echo(_REPEAT_ADVICE, err=True)
            raise
        except Failure as failure:
            if advice := self._choose_advice(failure, total_bytes - self._report.size):
                failure.add_advice(advice)
            raise

    def _confirm_folder_clash(self) -> None:
        try:
            is_folder = self._check_forgotten_slash()
        except Failure as failure:  # A listing needs more nodes than a write.
            if failure.is_temporary:
                warn(t"It is unknown whether the target is also a folder. {failure.message:lines}")
            return
        if is_folder and self._overwrites and not (self._options.yes or self._options.dry_run):
            # Without a file there is no question, but another move may get there first.
            self._overwrites = bool(Probe(inspect_file, self._client, self._target).result)
            if self._overwrites:
                confirm(t"Replace the existing file {self._target}?", yes=False)

    def _handle(self, item: Item, on_progress: ProgressCallback) -> Result | None:
        source = item.source
        target = item.target
        file = item.file or StoredFile()
        assert isinstance(source, StoredPath)
        assert isinstance(target, StoredPath)
        is_dry = self._options.dry_run
        if item.is_folder_marker and not file.has_siblings:
            if not is_dry:
                self._client.call(api.files.delete_object(*source, {}))
            return None
        existing = item.existing_target if self._options.no_clobber else None
        # Only the node can tell whether an equal target is the copy of an interrupted run.
        if existing and (is_dry or not file.etag or existing.etag != file.etag):
            return "exists", {}
        if file.failure:
            raise file.failure
        if file.has_siblings and is_dry:
            raise _siblings_error(source)
        if file.size is None:  # A lost file must not replace an intact one.
            file = read_file_state(self._client, source) or file
        if is_dry:
            on_progress(file.size or 0)
            return "moved", {"size": file.size or 0}
        response = self._move(source, target, bool(existing))
        on_progress(response.value.size)
        return "moved", response.json()

    def _move(self, source: StoredPath, target: StoredPath, resume: bool) -> Answer[MovedFile]:
        try:
            response = send_move(
                self._client, source, target, overwrite=self._overwrites, resume=resume
            )
        except Failure as failure:
            if failure.code == "concurrent_versions":
                raise _siblings_error(source, failure.document) from None
            # The key may not be allowed to resume.
            if failure.code == "file_exists" or (resume and not failure.is_temporary):
                message = (
                    f"The file {target} exists, so nothing was moved. Add --yes to replace it."
                )
                raise Failure(message, code="file_exists", document=failure.document) from None
            raise
        for warning in response.value.warnings or ():
            warn(t"{target}: {warning}")
        try:
            require_source_deleted(response, target)
        except Failure as failure:
            failure.document = response.body if self._as_json else b""
            raise
        return response

    def _warn_of_replicas(self, large_bytes: int) -> None:
        """Warn if large files go to a bucket with erasure coding, where they begin as replicas."""
        with suppress(Failure):  # The move needs no permission to see the bucket.
            code = self._client.call(api.erasure_coding.get_code(self._target.bucket, {})).value
            if code.in_use != "off":
                warn(
                    t"Moved files are stored as full replicas until erasure coding converts them, "
                    t"after {format_seconds(code.after_s)}. Until then they need "
                    t"{render_size(large_bytes * code.copies)} of disk space instead of "
                    t"{render_size(large_bytes * code.disk_per_byte)}. If space is short, move "
                    t"a part at a time."
                )

    def _choose_advice(self, last_failure: Failure, remaining_bytes: int) -> str:
        failures = [*self._report.failures.values(), last_failure]
        codes = {failure.code for failure in failures}
        if "storage_full" in codes:
            return "A file is copied before it is deleted. Free or add disk space, then move again."
        if "bucket_full" in codes:
            return self._advise_on_quota(remaining_bytes)
        is_repeatable = any(f.is_temporary or f.is_outcome_unknown for f in failures)
        if is_repeatable and "missing_chunks" not in codes:
            return _REPEAT_ADVICE
        return "Resolve the errors above, then move again." if len(failures) > 1 else ""

    def _advise_on_quota(self, remaining_bytes: int) -> str:
        """Name a quota that suffices even if the sources stay as old versions."""
        quota = "SIZE"
        with suppress(Failure):
            bucket = self._client.call(api.buckets.get_bucket(self._target.bucket)).value
            # The count of bytes may lag behind.
            used_bytes = max(bucket.max_bytes or 0, bucket.bytes or 0)
            quota = f"{ceil((used_bytes + remaining_bytes) / MIB)}MiB"
        name = shlex.quote(escape_control_chars(self._target.bucket))
        return (
            "A file is copied before it is deleted, so the quota needs room for the copy. Delete "
            f"other files, or raise it with `dynamo bucket set {name} --max {quota}`. Then move "
            "again."
        )


def _siblings_error(source: StoredPath, document: bytes = b"") -> Failure:
    name = shlex.quote(str(source))
    return Failure(
        t"The file has siblings, so it stays. `dynamo versions {name}` lists them, and "
        t"`dynamo cp --version ID {name} {name}` keeps one.",
        code="concurrent_versions",
        document=document,
    )
