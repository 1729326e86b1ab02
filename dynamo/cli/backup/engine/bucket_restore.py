"""Restores the files of one bucket, page by page.

Each page's key range is listed first, and only missing or unreadable files are sent, so an
interrupted restore resumes where it stopped. The node checks again before storing each file.
"""

from bisect import bisect_right
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import nullcontext
from functools import lru_cache, partial
from itertools import accumulate

import attrs
from blake3 import blake3
from msgspec.structs import replace

from dynamo.cli.backup.engine import check, pages
from dynamo.cli.backup.engine.cluster_client import ATTEMPTS, THREADS, BackupClient
from dynamo.cli.backup.engine.progress import MESSAGES_MAX, BackupProgress, format_record
from dynamo.cli.backup.engine.repository import BackupFileDamaged
from dynamo.cli.backup.engine.restore_options import RestoreOptions
from dynamo.cli.backup.engine.restore_verification import find_unreadable
from dynamo.cli.backup.engine.snapshots import SnapshotBrowser
from dynamo.cli.backup.permissions.anonymous import make_version_private
from dynamo.cli.backup.rules.snapshots import BucketState, PageEntry
from dynamo.cli.backup.rules.visibility import OrderConflicts
from dynamo.cli.support.threads import run_in_threads
from dynamo.client.failure import EXIT_DENIED, Failure
from dynamo.features.backup.permissions.settings import acl_of, restrict_acl
from dynamo.features.backup.rules import routes
from dynamo.features.backup.rules.manifest import SavedBucket
from dynamo.features.record_transfer.rules.histories import missing_versions
from dynamo.features.record_transfer.rules.protocol import (
    HIDES_CURRENT_REASON,
    RECORDS_MAX,
    SMALL_CHUNK_BYTES,
    RecordOutcome,
    RecordsToRestore,
    SegmentToStore,
    SegmentUpload,
    UploadWanted,
    choose_segment_bytes,
)
from dynamo.features.record_transfer.rules.records import SavedRecord, SavedVersion, StoredPiece
from dynamo.kernel.model.formats.parts import PARTS_META

LONG_JOIN_BYTES = 10 * 1024**3
"""The file size from which a node may need longer than the usual timeout to join the segments."""

_DIFFERS_REASON = "The file in the cluster differs, and is kept."
_REPLACES_REASON = (
    "This version or delete marker is newer than the bucket's version, and takes its place. "
    "If it was erased on purpose, erase it again with `dynamo rm --version`."
)
_RESTRICTED_REASON = (
    "Its ACL was restricted after the snapshot. The removed grants are not restored."
)
_UNREADABLE_REASON = "The cluster still cannot read it."

_VersionsByName = dict[str, tuple[SavedVersion, ...]]


@attrs.define(eq=False)
class BucketRestorer:
    """Restores one bucket, and counts versions by `Outcome`.

    Versions that are unreadable in the backup count as "damaged", and those never saved as "gaps".
    """

    client: BackupClient
    snapshots: SnapshotBrowser
    progress: BackupProgress
    saved_state: BucketState
    target: SavedBucket | None
    """The destination bucket, or None if it does not exist in a dry run."""

    original: SavedBucket | None
    """When restoring under a new name, the original bucket if it still exists."""

    conflicts: OrderConflicts
    options: RestoreOptions
    verifies: bool = True

    def upload_files(self) -> None:
        """Upload the missing files. Raise `Failure` on an error that affects all files."""
        name = self.saved_state.bucket.name
        if self.saved_state.problem:
            self.progress.count(
                "gaps", line=check.describe_unreadable_item(name, self.saved_state.problem)
            )
        indexes, damaged_files = pages.separate_damaged_indexes(
            self.snapshots.repo, self.saved_state.indexes
        )
        for file in damaged_files:
            advice = self.snapshots.suggest_snapshot_for_range(name)
            self.progress.count("damaged", line=f"{check.describe_lost_index(name, file)} {advice}")
        prefix = self.options.prefix
        matching_pages = (
            (after, page)
            for after, page in pages.list_pages(self.snapshots.repo, indexes)
            if page.last >= prefix and after[: len(prefix)] <= prefix
        )
        run_in_threads(
            matching_pages,
            lambda: lambda bounds_and_page: self._send_page(*bounds_and_page),
            THREADS,
        )

    def _send_page(self, after: str, page: PageEntry) -> None:
        name = self.saved_state.bucket.name
        try:
            records = pages.read_page(self.snapshots.repo, page, after)
        except BackupFileDamaged:
            advice = self.snapshots.suggest_snapshot_for_range(name, after + "\0", page.last)
            line = f"{check.describe_lost_page(name, page)} {advice}"
            self.progress.count("damaged", page.versions, line)
            return
        saved_records = {
            record.name: record for record in records if record.key.startswith(self.options.prefix)
        }
        cluster_versions = self._list_versions(self.target, after, page, saved_records)
        if acl_records := {n: r for n, r in saved_records.items() if any(map(acl_of, r.versions))}:
            original_versions = self._list_versions(self.original, after, page, acl_records)
            if self.options.is_private_copy:
                acl_records = {
                    n: self._make_private(r, cluster_versions.get(n, ()))
                    for n, r in acl_records.items()
                }
            saved_records |= self._restrict_acls(acl_records, cluster_versions, original_versions)
        present_records = [
            record
            for record in saved_records.values()
            if cluster_versions.get(record.name)
            and missing_versions(record.versions, cluster_versions[record.name]) is not None
        ]
        repairs = self._find_unreadable(present_records) if self.verifies else {}
        small_records = []
        read_bundle = lru_cache(maxsize=4)(self.snapshots.repo.get_blob)
        for record in saved_records.values():
            if not self._triage_record(
                record, cluster_versions.get(record.name, ()), record.name in repairs
            ):
                continue
            try:
                record = _with_bodies(record, read_bundle)
                if record.name in repairs:
                    self._store_records([record], {record.name: repairs[record.name]})
                elif any(v.chunks or PARTS_META in v.meta for v in record.versions):
                    self._store_records([record], {})
                else:
                    small_records.append(record)
            except BackupFileDamaged:
                advice = self._suggest_snapshot(record, "damaged")
                self._count_outcome(record, "damaged", check.DAMAGED_CONTENT + advice)
        for start in range(0, len(small_records), RECORDS_MAX):
            self._store_records(small_records[start : start + RECORDS_MAX], {})

    def _list_versions(
        self, bucket: SavedBucket | None, after: str, page: PageEntry, names: Container[str]
    ) -> _VersionsByName:
        records = self.client.list_records(bucket.reference, after, page.last) if bucket else ()
        return {record.name: record.versions for record in records if record.name in names}

    def _make_private(self, record: SavedRecord, existing: tuple[SavedVersion, ...]) -> SavedRecord:
        """Remove anonymous access from a record, unless the copy has already published it."""
        public_etags = {v.etag for v in existing if make_version_private(v) != v}
        versions = tuple(
            version if version.etag in public_etags else make_version_private(version)
            for version in record.versions
        )
        if versions != record.versions:
            self.progress.count("made private")
        return replace(record, versions=versions)

    def _restrict_acls(
        self, records: dict[str, SavedRecord], *listings: _VersionsByName
    ) -> dict[str, SavedRecord]:
        """Return records without the grants that a later snapshot or the cluster has removed."""
        later_versions = self.snapshots.find_later_versions(
            self.saved_state.bucket, list(records.values())
        )
        owner = (self.target or self.saved_state.bucket).properties.get("owner", "")
        restricted_records = {}
        for name, record in records.items():
            other_versions = later_versions[name] + [
                v for listing in listings for v in listing.get(name, ())
            ]
            versions = tuple(restrict_acl(v, other_versions, owner) for v in record.versions)
            if versions != tuple(restrict_acl(version, (), owner) for version in record.versions):
                self._count_outcome(record, "restricted", _RESTRICTED_REASON)
            restricted_records[name] = replace(record, versions=versions)
        return restricted_records

    def _suggest_snapshot(self, record: SavedRecord, category: str) -> str:
        """Suggest another snapshot that has this record, unless such messages are suppressed."""
        if self.progress.counts[f"{category} lines"] > MESSAGES_MAX:
            return ""
        return " " + self.snapshots.suggest_snapshot_for_record(
            self.saved_state.bucket.name, record.name
        )

    def _find_unreadable(self, records: list[SavedRecord]) -> dict[str, list[int]]:
        return find_unreadable(self.client, self.target, records) if self.target else {}

    def _triage_record(
        self, record: SavedRecord, cluster_versions: tuple[SavedVersion, ...], is_unreadable: bool
    ) -> bool:
        """Return True if a record must be uploaded. Otherwise count its outcome."""
        if record.problem:
            name = format_record(self.saved_state.bucket.name, record)
            advice = "" if record.versions else self._suggest_snapshot(record, "gaps")
            self.progress.count(
                "gaps", line=check.describe_unreadable_item(name, record.problem) + advice
            )
        missing_indexes = missing_versions(record.versions, cluster_versions)
        hides_current = not cluster_versions and self.conflicts.hides_current(record)
        if hides_current and not self.options.overwrites:
            self._count_outcome(record, "differs", HIDES_CURRENT_REASON)
        elif missing_indexes is None and not self.options.overwrites:
            self._count_outcome(record, "differs", _DIFFERS_REASON)
        elif missing_indexes == [] and not is_unreadable:
            self._count_outcome(record, "same")
        elif not self.options.is_dry_run:
            return True
        elif missing_indexes is None:
            self._count_outcome(record, "overwritten", "The backup would replace it.")
        elif hides_current:
            self._count_outcome(record, "overwritten", "It would hide the current version.")
        else:
            self._count_outcome(record, "restored")
        self.progress.advance(record.size)
        return False

    def _count_outcome(self, record: SavedRecord, category: str, reason: str = "") -> None:
        bucket = self.target or self.saved_state.bucket
        if category == "restored" and self.conflicts.replaces_current(record):
            reason = _REPLACES_REASON
        line = reason and f"{format_record(bucket.name, record)}: {reason}"
        self.progress.count(category, len(record.versions), line)

    def _store_records(self, records: list[SavedRecord], repairs: dict[str, list[int]]) -> None:
        """Upload records, retrying failures. Raises `BackupFileDamaged`."""
        for attempt in range(1, ATTEMPTS + 1):
            try:
                if attempt > 1 and not repairs and self._is_huge_file_stored(records):
                    outcomes = [RecordOutcome("restored")]
                else:
                    outcomes = self._send_records(records, repairs)
                is_stored = outcomes[0].outcome in ("restored", "same")
                if repairs and is_stored and self._find_unreadable(records):
                    outcomes = [RecordOutcome("failed", _UNREADABLE_REASON)]
            except Failure as failure:
                if failure.ends_all or failure.exit_code == EXIT_DENIED:
                    raise
                outcomes = [RecordOutcome("failed", failure.message)] * len(records)
            failed_records = []
            for record, result in zip(records, outcomes, strict=True):
                if result.outcome == "failed" and attempt < ATTEMPTS:
                    failed_records.append(record)
                else:
                    reason = _DIFFERS_REASON if result.outcome == "differs" else ""
                    self._count_outcome(record, result.outcome, result.reason or reason)
                    self.progress.advance(sum(v.size for v in record.versions if not v.chunks))
            if not (records := failed_records):
                return
            self.client.pause(attempt)

    def _is_huge_file_stored(self, records: list[SavedRecord]) -> bool:
        """Return True if an attempt without a response has succeeded, and freed its segments."""
        assert self.target is not None
        record = records[0]
        if len(records) > 1 or record.size < LONG_JOIN_BYTES:
            return False
        existing = self.client.read_records(self.target.reference, records)[0]
        return missing_versions(record.versions, existing.versions) == []

    def _send_records(
        self, records: list[SavedRecord], repairs: dict[str, list[int]]
    ) -> list[RecordOutcome]:
        assert self.target is not None
        wire_records = []
        spans = list[tuple[SavedVersion, int]]()
        for record in records:
            versions = []
            for version in record.versions:
                upload_id = self._send_segments(record, version)
                versions.append(replace(version, chunks=(), upload_id=upload_id))
                if version.chunks:
                    tail_bytes = version.size % choose_segment_bytes(version.size)
                    spans.append((version, version.size - tail_bytes))
            wire_records.append(replace(record, versions=tuple(versions), problem=""))

        def read_contents() -> Iterator[bytes]:
            for version, start in spans:
                yield from self._read_range(
                    version.chunks, _list_offsets(version), start, version.size
                )

        stamps = self.conflicts.latest_stamps
        latest_stamps = {r.key: stamps[r.key] for r in records if r.key in stamps}
        target = self.target
        request = RecordsToRestore(
            target.name, target.id, wire_records, self.options.overwrites, repairs, latest_stamps
        )
        size = sum(version.size - start for version, start in spans)
        is_long = any(record.size >= LONG_JOIN_BYTES for record in records)
        with self.client.waiting_for_join() if is_long else nullcontext(self.client) as client:
            return client.send(routes.restore_records(request), read_contents, size)

    def _send_segments(self, record: SavedRecord, version: SavedVersion) -> str:
        """Upload a large file's missing full-size segments, and return the upload id."""
        segment_bytes = choose_segment_bytes(version.size)
        if version.size < segment_bytes:
            return ""
        assert self.target is not None
        file_ref = self.target.name, self.target.id, record.key
        content_name = blake3(repr((record.version_id, version.content_id)).encode()).hexdigest(16)
        request = UploadWanted(*file_ref, content_name)
        upload: SegmentUpload = self.client.send(routes.find_upload(request))
        stored_numbers = set(upload.numbers)
        offsets = _list_offsets(version)
        has_large_chunks = any(chunk.size > SMALL_CHUNK_BYTES for chunk in version.chunks)
        for number in range(1, version.size // segment_bytes + 1):
            if number in stored_numbers:
                self.progress.advance(segment_bytes)
                continue
            stop = number * segment_bytes
            contents = partial(
                self._read_range, version.chunks, offsets, stop - segment_bytes, stop
            )
            segment = SegmentToStore(*file_ref, upload.id, number, version.size, has_large_chunks)
            self.client.send(routes.store_segment(segment), contents, segment_bytes)
        return upload.id

    def _read_range(
        self, chunks: tuple[StoredPiece, ...], offsets: list[int], start: int, stop: int
    ) -> Iterable[bytes]:
        """Yield a byte range of a file from its chunks in the backup, which begin at `offsets`."""
        for index in range(bisect_right(offsets, start) - 1, len(chunks)):
            if (offset := offsets[index]) >= stop:
                return
            data = self.snapshots.repo.get_blob(chunks[index])
            data = data[max(start - offset, 0) : stop - offset]
            yield data
            self.progress.advance(len(data))


def _list_offsets(version: SavedVersion) -> list[int]:
    """Return the offset of each chunk, and the file's size."""
    return [*accumulate((chunk.size for chunk in version.chunks), initial=0)]


def _with_bodies(record: SavedRecord, read_bundle: Callable[[StoredPiece], bytes]) -> SavedRecord:
    versions = (
        version
        if (part := version.bundled) is None
        else replace(version, body=read_bundle(part.bundle)[part.start : part.stop], bundled=None)
        for version in record.versions
    )
    return replace(record, versions=tuple(versions))
