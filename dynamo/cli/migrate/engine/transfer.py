"""Copies versions from the source to the cluster. One is committed only after it is verified."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial

import attrs
from msgspec.structs import replace

from dynamo.cli.migrate.engine.attributes import AttributeReader
from dynamo.cli.migrate.engine.files import SourceFiles, VersionChanged
from dynamo.cli.migrate.engine.report import Progress, Report
from dynamo.cli.migrate.engine.source import SourceError
from dynamo.cli.migrate.engine.target import TargetClient, with_crc
from dynamo.cli.migrate.rules.plan import Copy, Review
from dynamo.cli.migrate.rules.verification import ContentMismatch, ContentVerifier, Verdict
from dynamo.client.failure import Failure
from dynamo.features.migration.rules import protocol, routes
from dynamo.features.migration.rules.entries import (
    ENCRYPTION_HEADER,
    Headers,
    SourceEntry,
    decode_attributes,
    read_meta,
)
from dynamo.features.migration.rules.protocol import (
    CRC_BYTES,
    WHOLE_BYTES_MAX,
    ChangedVersion,
    NewVersion,
    OfRun,
)
from dynamo.features.record_transfer.rules.protocol import RecordOutcome, choose_segment_bytes
from dynamo.kernel.model.formats.metadata import visible_meta
from dynamo.kernel.model.formats.migration import ORIGIN_META
from dynamo.kernel.model.formats.parts import Part
from dynamo.kernel.model.formats.versions import DELETE_MARKER, NULL

ATTEMPTS = 3
"""Attempts for a file, and within it for each segment."""

SMALL_BYTES_MAX = 64 * 1024
"""The largest file that shares its request with others."""

LONG_JOIN_BYTES = 10 * 1024**3


@attrs.frozen
class _Download:
    """A verified version, whose content is here or in an upload of the cluster."""

    entry: SourceEntry
    version: NewVersion
    content: bytes = b""
    is_proven: bool = True
    had_kms: bool = False


@attrs.frozen(repr=False)
class VersionTransfer:
    """Threads may share it. Its methods raise `Failure` if the other files would fail too."""

    files: SourceFiles
    target: TargetClient
    run: OfRun
    report: Report
    progress: Progress
    _attributes: AttributeReader = attrs.field(init=False)

    @_attributes.default
    def _make_attribute_reader(self) -> AttributeReader:
        return AttributeReader(self.files, self.report)

    def perform(self, steps: Sequence[Copy | Review]) -> None:
        """Perform reviews and copies of small files together, or one step for a larger file."""
        downloads = []
        changes = []
        for step in steps:
            entry = step.entry if isinstance(step, Copy) else step.copy.entry
            try:
                result = step if isinstance(step, Copy) else self._review(step)
                if isinstance(result, Copy):
                    downloads.append(self._repeat(partial(self._download, result)))
                elif result is not None:
                    changes.append(result)
            except (SourceError, ContentMismatch) as error:
                self._explain_failure(entry, error)
            self.progress.advance(versions=1)
        self._store(downloads)
        self.change(changes, "updated")

    def change(self, changes: list[ChangedVersion], category: str) -> None:
        """Update or remove copies, and count them under `category`."""

        def send(batch: list[ChangedVersion]) -> list[RecordOutcome]:
            request = protocol.VersionsToChange(self.run.bucket, self.run.run_id, batch)
            return self.target.migrations.send(routes.change_migrated_versions(request))

        for change, reason in self._send_repeatedly(changes, send):
            if reason:
                self.report.add_loss(f"Its copy was not {category}. {reason}", change.key)
            else:
                self.report.count(**{category: 1})

    def _review(self, review: Review) -> Copy | ChangedVersion | None:
        copy = review.copy
        headers = self.files.describe(copy.entry)
        if (headers.get("content-type", ""), visible_meta(read_meta(headers))) != review.headers:
            return copy
        copied = decode_attributes(review.notes)
        if (attributes := self._attributes.read(copy.entry, headers, copied)) == copied:
            return None
        return ChangedVersion(copy.entry.key, copy.version_id, attributes)

    def _download(self, copy: Copy) -> _Download:
        entry = copy.entry
        if entry.is_marker:
            return self._describe(copy, {}, Verdict(True, (), {DELETE_MARKER: ""}))
        part_sizes = self.files.read_part_sizes(entry)
        if entry.size > WHOLE_BYTES_MAX:
            return self._upload_segments(copy, part_sizes)
        response = self.files.open(entry)
        content = response.read_all(entry.size)
        verifier = ContentVerifier.from_headers(response.headers, entry.size, part_sizes)
        verifier.update(content)
        download = self._describe(copy, response.headers, verifier.conclude())
        self.progress.advance(size=entry.size)
        return attrs.evolve(download, content=content)

    def _upload_segments(self, copy: Copy, part_sizes: list[int]) -> _Download:
        """Stream a large file into a new upload, which no client can read."""
        entry = copy.entry
        headers = self.files.describe(entry)
        verifier = ContentVerifier.from_headers(headers, entry.size, part_sizes)
        client = self.target.migrations
        file_ref = self.run.bucket, self.run.run_id, entry.key
        request = protocol.UploadToBegin(*file_ref, ENCRYPTION_HEADER in headers)
        upload_id = client.send(routes.begin_migration_upload(request))
        parts = tuple(Part(number, size) for number, size in enumerate(part_sizes, 1))
        segment_bytes = choose_segment_bytes(entry.size)
        sent_bytes = 0
        try:
            for number, start in enumerate(range(0, entry.size, segment_bytes), 1):
                span = start, min(start + segment_bytes, entry.size)
                segment = protocol.SegmentToStore(*file_ref, upload_id, number, entry.size, parts)
                verifier = self._repeat(partial(self._send_segment, entry, segment, span, verifier))
                sent_bytes = span[1]
            download = self._describe(copy, headers, verifier.conclude())
        except SourceError, ContentMismatch:
            self.progress.advance(size=-sent_bytes)
            client.send(
                routes.abort_migration_upload(protocol.UploadToRemove(*file_ref, upload_id))
            )
            raise
        return attrs.evolve(download, version=replace(download.version, upload_id=upload_id))

    def _send_segment(
        self,
        entry: SourceEntry,
        segment: protocol.SegmentToStore,
        span: tuple[int, int],
        verifier: ContentVerifier,
    ) -> ContentVerifier:
        """Return a verifier that has also seen the segment, as the node has stored it."""
        size = span[1] - span[0]
        attempt_verifier = verifier
        read_bytes = 0

        def read_pieces() -> Iterator[bytes]:
            nonlocal attempt_verifier, read_bytes
            attempt_verifier = verifier.fork()
            self.progress.advance(size=-read_bytes)
            read_bytes = 0
            for piece in self.files.open(entry, span).pieces():
                if read_bytes + len(piece) > size:
                    break
                attempt_verifier.update(piece)
                read_bytes += len(piece)
                self.progress.advance(size=len(piece))
                yield piece
            if read_bytes != size:
                raise SourceError("The source sent another range than was requested.")

        try:
            self.target.migrations.send(
                routes.store_migration_segment(segment),
                lambda: with_crc(read_pieces()),
                size + CRC_BYTES,
            )
        except SourceError, Failure:
            self.progress.advance(size=-read_bytes)
            raise
        return attempt_verifier

    def _describe(self, copy: Copy, headers: Headers, verdict: Verdict) -> _Download:
        entry = copy.entry
        attributes = protocol.Attributes()
        if not entry.is_marker:
            attributes = self._attributes.read(entry, headers, attributes)
        version = NewVersion(
            entry.key,
            copy.version_id,
            copy.stamp,
            entry.date_ms,
            entry.size,
            entry.etag,
            headers.get("content-type", ""),
            read_meta(headers) | verdict.meta | {ORIGIN_META: entry.version_id},
            attributes,
            ENCRYPTION_HEADER in headers,
            verdict.parts,
        )
        had_kms = headers.get(ENCRYPTION_HEADER, "").startswith("aws:")
        return _Download(entry, version, is_proven=verdict.is_proven, had_kms=had_kms)

    def _store(self, downloads: list[_Download]) -> None:
        """Send the small versions in one request. A review may have added larger ones."""
        small = [download for download in downloads if download.entry.size <= SMALL_BYTES_MAX]
        batches = [small, *([d] for d in downloads if d.entry.size > SMALL_BYTES_MAX)]
        for batch in batches:
            for download, reason in self._send_repeatedly(batch, self._send_versions):
                if reason:
                    self._add_loss(download.entry, reason)
                    continue
                self.report.count(
                    copied=1,
                    bytes=download.entry.size,
                    checked_by_size=not download.is_proven,
                    kms_to_sse_s3=download.had_kms,
                )

    def _send_versions(self, downloads: list[_Download]) -> list[RecordOutcome]:
        versions = [download.version for download in downloads]
        request = protocol.VersionsToStore(self.run.bucket, self.run.run_id, versions)
        pieces = [piece for download in downloads for piece in with_crc([download.content])]
        body = pieces if len(downloads) == 1 else [b"".join(pieces)]
        is_long = versions[0].size >= LONG_JOIN_BYTES
        client = self.target.joins if is_long else self.target.migrations
        return client.send(
            routes.store_migrated_versions(request), lambda: body, sum(map(len, body))
        )

    def _send_repeatedly[T](
        self, items: list[T], send: Callable[[list[T]], list[RecordOutcome]]
    ) -> Iterator[tuple[T, str]]:
        """Yield each item with "", or with the reason why the cluster has not accepted it."""
        for attempt in range(1, ATTEMPTS + 1):
            if not items:
                return
            if attempt > 1:
                self.target.migrations.pause(attempt)
            failed_items = []
            for item, result in zip(items, self._repeat(partial(send, items)), strict=True):
                if result.outcome != "failed":
                    yield item, result.reason
                elif attempt == ATTEMPTS:
                    # No file is given up because the cluster is unwell.
                    raise Failure(t"The cluster cannot store a file. {result.reason}")
                else:
                    failed_items.append(item)
            items = failed_items

    def _repeat[T](self, work: Callable[[], T]) -> T:
        """Repeat a transfer that was damaged or broken off. Requests have their own retries."""
        for attempt in range(1, ATTEMPTS):
            try:
                return work()
            except SourceError as error:
                if error.status:
                    raise
            except ContentMismatch:
                pass
            except Failure as failure:
                if failure.code not in ("digest_mismatch", "incomplete_body", "request_timeout"):
                    raise
            self.target.migrations.pause(attempt)
        return work()

    def _explain_failure(self, entry: SourceEntry, error: SourceError | ContentMismatch) -> None:
        """Name a version that stays behind, unless a writer has just changed it."""
        if isinstance(error, SourceError) and error.is_denial:
            self.report.count(denied=1)
            self._add_loss(entry, str(error))
            return
        try:
            if self._has_changed(entry, error):
                self.report.count(changed_meanwhile=1)
                return
        except SourceError as second_error:
            error = second_error if second_error.is_temporary else error
        if isinstance(error, SourceError) and error.is_temporary:
            self._postpone(entry, error)
        else:
            self._add_loss(entry, str(error))

    def _has_changed(self, entry: SourceEntry, error: SourceError | ContentMismatch) -> bool:
        if (listed := self.files.find_listed(entry.key, entry.version_id)) is not None:
            return (listed.date_ms, listed.etag) != (entry.date_ms, entry.etag)
        # MinIO may have it without listing it.
        return isinstance(error, VersionChanged) or not self.files.exists(
            entry.key, entry.version_id
        )

    def _postpone(self, entry: SourceEntry, error: SourceError) -> None:
        """Leave the bucket unfinished, since a finish is final. Its other files are copied."""
        self.files.store.list_buckets()  # This ends the run if the whole source is down.
        self.report.postpone(f"{_name_version(entry)} could not be read. {error}", entry.key)

    def _add_loss(self, entry: SourceEntry, reason: str) -> None:
        self.report.add_loss(describe_loss(entry, reason), entry.key)


def describe_loss(entry: SourceEntry, reason: str) -> str:
    return (
        f"{_name_version(entry)} was not copied. {reason} Any earlier content that was copied "
        "stays here."
    )


def _name_version(entry: SourceEntry) -> str:
    return "It" if entry.version_id == NULL else f"The version {entry.version_id}"
