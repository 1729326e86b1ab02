"""Writes restored records into the cluster.

A version keeps its timestamp, id and stored bytes, and gets a new dot. The old timestamp lets
concurrent client writes win, except for conditional ones, which are looked for before the commit.
Unreadable versions are replaced in the same way.
"""

from collections.abc import Sequence

import attrs
from msgspec.structs import replace

from dynamo.errors import (
    BadRequest,
    Corrupt,
    DynamoError,
    NotReady,
    OperationRefused,
    QuorumNotMet,
    StorageFull,
)
from dynamo.features.object_lock.rules import lock_reason
from dynamo.features.record_transfer.content_comparison import has_same_content
from dynamo.features.record_transfer.export import majority_quorum_options
from dynamo.features.record_transfer.rules.histories import is_same_version, missing_versions
from dynamo.features.record_transfer.rules.protocol import (
    HIDES_CURRENT_REASON,
    RecordOutcome,
    RecordsToRestore,
    SegmentToStore,
    SegmentUpload,
    UploadWanted,
    choose_segment_bytes,
)
from dynamo.features.record_transfer.rules.records import (
    SavedRecord,
    SavedVersion,
    apply_saved_metadata,
    to_saved_version,
)
from dynamo.features.s3.multipart.import_parts import ImportUploads
from dynamo.features.s3.multipart.stored_parts import remove_upload
from dynamo.features.versioning.reader import peek_newest
from dynamo.features.versioning.rules.file_versions import preserve_position
from dynamo.features.versioning.rules.import_order import is_later_conditional_write, rank_version
from dynamo.http.request_body import BufferedBody, incomplete_body_error
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import PutRequest, RequestOptions, Upload
from dynamo.kernel.coordinator.version_import import VersionImport
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.parts import PARTS_META, parts_count
from dynamo.kernel.model.formats.upload_names import part_key
from dynamo.kernel.model.formats.versions import NULL, has_versions
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.record import EMPTY, Context, Record, Version, join_contexts
from dynamo.kernel.wire.peer_messages import Read, ReadReply
from dynamo.runtime.byte_source import LARGE_READ, ByteSource
from dynamo.runtime.outcomes import gather_in_batches, gather_outcomes

_RESTORE_AS_ADVICE = "Restore it into another bucket with --as NAME."
_MILLISECOND = 1 << LOGICAL_BITS


class _HidesLaterWrite(Exception):
    """The version would hide or replace one that a client has written since the snapshot."""


class BodySection:
    """The next `length` bytes of a request's body, as a `ByteSource`."""

    def __init__(self, body: ByteSource, length: int) -> None:
        self._body = body
        self._remaining_bytes = length
        self.length: int | None = length

    async def read(self, size: int) -> bytes:
        size = min(size, self._remaining_bytes)
        data = await self._body.read(size) if size else b""
        if len(data) < size:
            raise incomplete_body_error()
        self._remaining_bytes -= size
        return data

    async def skip(self) -> None:
        """Discard the rest of this section."""
        while await self.read(LARGE_READ):
            pass


@attrs.define(eq=False, repr=False)
class RecordImporter:
    coordinator: Coordinator
    bucket: Bucket
    _options: RequestOptions = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._options = majority_quorum_options(self.coordinator, self.bucket)

    async def restore(self, request: RecordsToRestore, body: ByteSource) -> list[RecordOutcome]:
        """Restore records, reading large content from `body`. Raises `StorageFull`."""
        records = request.records
        is_streamed = any(_is_large(version) for record in records for version in record.versions)
        restores = (self._restore_or_report(record, body, request) for record in records)
        outcomes = (
            await gather_in_batches(restores, 1)
            if is_streamed
            else await gather_in_batches(restores)
        )
        await self.coordinator.closer.require_open(self.bucket)
        return outcomes

    async def _restore_or_report(
        self, saved: SavedRecord, body: ByteSource, request: RecordsToRestore
    ) -> RecordOutcome:
        sections = [BodySection(body, _streamed_bytes(version)) for version in saved.versions]
        try:
            # Prevent tombstone purging between the read and the write.
            with self.coordinator.replicas.in_flight.track():
                outcome = await self._restore_record(saved, sections, request)
            for version in saved.versions:
                if version.upload_id:
                    name = self.bucket.name
                    await remove_upload(self.coordinator, name, saved.key, version.upload_id)
        except StorageFull:
            raise
        except DynamoError as error:
            outcome = RecordOutcome("failed", str(error))
        for section in sections:
            await section.skip()
        return outcome

    async def _restore_record(
        self, saved: SavedRecord, sections: list[BodySection], request: RecordsToRestore
    ) -> RecordOutcome:
        coordinator = self.coordinator
        properties = self.bucket.properties
        keeps_latest = properties.conflicts == "latest"
        if keeps_latest and len(saved.versions) > 1:
            return RecordOutcome(
                "failed", "The file has siblings, but the bucket uses last-write-wins."
            )
        if saved.version_id != NULL and not has_versions(properties):
            return RecordOutcome(
                "failed", "The file has a version id, but the bucket is unversioned."
            )
        existing = await self._read_existing(saved)
        repairs: dict[int, Version] = {}
        context: Context = {}
        indexes = missing_versions(
            saved.versions, [to_saved_version(v) for v in existing.siblings()]
        )
        if indexes is None:
            if not request.overwrites:
                return RecordOutcome("differs")
            for sibling in existing.siblings():
                if reason := lock_reason(sibling, coordinator.wall_ms(), bypass=False):
                    return RecordOutcome("locked", reason)
            indexes = list(range(len(saved.versions)))
            context = existing.context
        elif unreadable_indexes := request.repairs.get(saved.name):
            repairs, context = _plan_repair(saved, existing, unreadable_indexes)
            indexes += repairs
        # Under last-write-wins, the restored version must be newer than the delete it undoes.
        stamps = [max(v.stamp, v.place[0]) for v in existing.versions if keeps_latest]
        min_stamp = max(stamps, default=0) + 1
        for index, (version, section) in enumerate(zip(saved.versions, sections, strict=True)):
            if index in indexes:
                stamp = max(version.stamp, min_stamp)
                try:
                    await self._write_version(
                        saved, version, section, stamp, context, repairs.get(index), request
                    )
                except _HidesLaterWrite:
                    return RecordOutcome("differs", HIDES_CURRENT_REASON)
                context = {}
            await section.skip()
        return RecordOutcome("restored" if indexes else "same")

    async def _read_existing(self, saved: SavedRecord) -> Record:
        """Return the cluster's record, or `EMPTY` if it is corrupt on every owner that has it."""
        replicas = self.coordinator.replicas
        view = self.coordinator.view
        try:
            lookup = await replicas.read(self.bucket, saved.key, self._options, saved.version_id)
        except QuorumNotMet:
            request = Read(self.bucket.bucket_id, saved.name.encode(), True)
            copies = replicas.quorum_for(self.bucket, self._options, "read").n
            owners = view.ring.owners(view.ring.partition(request.bucket_id, request.key), copies)
            outcomes = await gather_outcomes(view.replica(name).call(request) for name in owners)
            # An owner that recovers its disk cannot get the record from a corrupt one.
            if not all(ok for ok, _ in outcomes) and all(
                _lacks_record(result, owners) if ok else result.check(Corrupt)
                for ok, result in outcomes
            ):
                return EMPTY
            raise
        return lookup.record

    async def _write_version(
        self,
        record: SavedRecord,
        saved: SavedVersion,
        stream: ByteSource,
        stamp: int,
        context: Context,
        damaged_version: Version | None,
        request: RecordsToRestore,
    ) -> None:
        """Store one version. `stream` is the streamed part of its content.

        `damaged_version` is the unreadable version that it replaces, if any.
        """
        bucket = self.bucket
        parts = self._parts_of(record.key)
        if record.version_id == NULL and has_versions(bucket.properties):
            # Otherwise it would hide the versions that were written before its delete.
            saved = replace(saved, meta=preserve_position(saved.meta, saved.stamp, stamp))
        with VersionImport(self.coordinator, bucket, record.name.encode(), self._options) as target:
            part_list = saved.body if PARTS_META in saved.meta else b""
            is_large = _is_large(saved)
            body = stream if is_large else BufferedBody(saved.body)
            segments = await self._read_segments(parts, saved)
            has_large_chunks = (
                segments[0].chunk_size > self.coordinator.bodies.chunk_bytes if segments else None
            )
            draft = await target.receive(
                Upload(
                    body=body, in_chunks=is_large, has_large_chunks=has_large_chunks, is_plain=True
                )
            )
            if part_list:
                summary = f"{parts_count(saved.meta[PARTS_META])} {len(part_list)}"
                saved = replace(saved, meta={**saved.meta, PARTS_META: summary})
            if part_list or saved.upload_id:
                draft = await parts.join_parts(target, [*segments, draft], part_list)
            if draft.size != saved.size:
                raise BadRequest(
                    "bad_body", "The content length does not match the version's size."
                )
            if damaged_version is not None:
                await self._check_locked_repair(damaged_version, draft)
            draft = apply_saved_metadata(draft, saved, stamp)
            # The only record of a small, unversioned file has just been read.
            needs_check = is_large or has_versions(bucket.properties)
            if needs_check and damaged_version is None and not request.overwrites:
                await self._require_no_later_write(record, draft, request)
            await target.commit(draft, context)

    async def _require_no_later_write(
        self, record: SavedRecord, draft: Version, request: RecordsToRestore
    ) -> None:
        replicas = self.coordinator.replicas
        quorum = replicas.quorum_for(self.bucket, self._options, "read")
        current = await peek_newest(replicas, self.bucket.bucket_id, quorum, record.key)
        if current is None:
            return
        # A version that was restored over its tombstone is a tick later than in the snapshot.
        saved_stamp = request.latest_stamps.get(record.key, draft.stamp) + _MILLISECOND
        if is_later_conditional_write(current.id, current.version, saved_stamp) and (
            current.id == record.version_id == NULL
            or rank_version(record.version_id, draft) > rank_version(current.id, current.version)
        ):
            raise _HidesLaterWrite

    async def _read_segments(self, parts: ImportUploads, saved: SavedVersion) -> list[Version]:
        if not saved.upload_id:
            return []
        segment_count = saved.size // choose_segment_bytes(saved.size)
        segments = await parts.read_parts(saved.upload_id, segment_count)
        if len(segments) < segment_count:
            raise NotReady("A client aborted the multipart upload used to restore the file.")
        return segments

    async def _check_locked_repair(self, damaged_version: Version, draft: Version) -> None:
        """Reject the repair of a locked version unless its digests match the backup's content."""
        reason = lock_reason(damaged_version, self.coordinator.wall_ms(), bypass=False)
        if reason and not await has_same_content(self.coordinator, draft, damaged_version):
            raise OperationRefused("locked", f"{reason} {_RESTORE_AS_ADVICE}")

    def _parts_of(self, key: str) -> ImportUploads:
        return ImportUploads(self.coordinator, self.bucket, key, self._options)

    async def find_upload(self, request: UploadWanted) -> SegmentUpload:
        """Start or resume the multipart upload for a large file's segments."""
        parts = self._parts_of(request.key)
        upload_id, numbers = await parts.resume(request.content_name, checks_quota=False)
        return SegmentUpload(upload_id, numbers)

    async def store_segment(self, request: SegmentToStore, body: ByteSource) -> None:
        key = part_key(request.key, request.upload_id, request.number)
        upload = Upload(
            body=BodySection(body, choose_segment_bytes(request.file_bytes)),
            in_chunks=True,
            has_large_chunks=request.has_large_chunks,
            is_plain=True,
            is_counted=True,
        )
        await self.coordinator.put(PutRequest(self.bucket.name, key, upload, options=self._options))


def _lacks_record(reply: ReadReply, owners: Sequence[str]) -> bool:
    """Return True if an owner has no record, and expects none from a node that is no owner."""
    return reply.record == EMPTY and set(reply.awaiting) <= set(owners)


def _plan_repair(
    saved: SavedRecord, existing: Record, unreadable_indexes: list[int]
) -> tuple[dict[int, Version], Context]:
    """Return the versions to rewrite, by index in `saved`, and the causal context to use.

    Raise `OperationRefused` if the write would also replace a sibling that the backup lacks.
    """
    other_siblings = list(existing.siblings())
    matches = dict[int, Version]()
    for index, version in enumerate(saved.versions):
        if candidates := [
            v for v in other_siblings if is_same_version(version, to_saved_version(v))
        ]:
            matches[index] = candidates[0]
            other_siblings.remove(candidates[0])
    if not other_siblings:
        return matches, existing.context
    context: Context = {}
    for index in filter(matches.__contains__, unreadable_indexes):
        context = join_contexts(context, {matches[index].actor: matches[index].counter})
    if any(sibling.counter <= context.get(sibling.actor, 0) for sibling in other_siblings):
        raise OperationRefused(
            "siblings", f"Repairing the file would replace a sibling. {_RESTORE_AS_ADVICE}"
        )
    return {n: v for n, v in matches.items() if v.counter <= context.get(v.actor, 0)}, context


def _is_large(version: SavedVersion) -> bool:
    """Return True if a version's content is streamed rather than inline."""
    return PARTS_META in version.meta or len(version.body) != version.size


def _streamed_bytes(version: SavedVersion) -> int:
    if not _is_large(version):
        return 0
    return version.size % choose_segment_bytes(version.size) if version.upload_id else version.size
