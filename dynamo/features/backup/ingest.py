"""Writes restored records into the cluster.

A version keeps its timestamp, id and stored bytes, and gets a new dot. The old timestamp lets
concurrent client writes win. Unreadable versions are replaced in the same way.
"""

from __future__ import annotations

import attrs
from msgspec.structs import replace

from dynamo.errors import (
    BadRequest,
    Corrupt,
    DynamoError,
    NotReady,
    QuorumNotMet,
    Refused,
    StorageFull,
)
from dynamo.features.backup.export import safe_options
from dynamo.features.backup.rules.manifest import (
    SavedRecord,
    SavedVersion,
    describe_version,
    finish_draft,
)
from dynamo.features.backup.rules.protocol import (
    SEGMENT_BYTES,
    RecordOutcome,
    RecordsToRestore,
    SegmentToStore,
    SegmentUpload,
    UploadWanted,
)
from dynamo.features.backup.rules.restoring import is_same_version, missing_versions
from dynamo.features.object_lock.rules import why_locked
from dynamo.features.s3.multipart.import_parts import ImportParts
from dynamo.features.s3.multipart.stored_parts import (
    remove_upload,
)
from dynamo.features.versioning.rules.file_versions import with_position_kept
from dynamo.http.request_body import BufferedBody, incomplete
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import RequestOptions, Upload
from dynamo.kernel.coordinator.version_import import VersionImport
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.parts import PARTS_META, parts_count
from dynamo.kernel.model.formats.upload_names import part_key
from dynamo.kernel.model.formats.versions import NULL, has_versions
from dynamo.kernel.model.record import EMPTY, Context, Record, Version, join_contexts
from dynamo.kernel.wire.peer_messages import Read
from dynamo.runtime.byte_source import LARGE_READ, ByteSource
from dynamo.runtime.outcomes import all_outcomes, results_in_batches

_RESTORE_BESIDE = "Restore it into another bucket with --as NAME."


class BodySection:
    """The next `length` bytes of a request's body, as a `ByteSource`."""

    def __init__(self, body: ByteSource, length: int) -> None:
        self._body = body
        self._left = length
        self.length: int | None = length

    async def read(self, size: int) -> bytes:
        size = min(size, self._left)
        data = await self._body.read(size) if size else b""
        if len(data) < size:
            raise incomplete()
        self._left -= size
        return data

    async def skip(self) -> None:
        """Discard the rest of this section."""
        while await self.read(LARGE_READ):
            pass


@attrs.define(eq=False)
class RestoreTarget:
    coordinator: Coordinator
    bucket: Bucket
    _options: RequestOptions = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._options = safe_options(self.coordinator, self.bucket)

    async def restore(self, request: RecordsToRestore, body: ByteSource) -> list[RecordOutcome]:
        """Restore records, reading large content from `body`. Raises `StorageFull`."""
        records = request.records
        is_streamed = any(_is_large(version) for each in records for version in each.versions)
        work = (self._restore_or_report(record, body, request) for record in records)
        outcomes = (
            await results_in_batches(work, 1) if is_streamed else await results_in_batches(work)
        )
        await self.coordinator.closing.require_open(self.bucket)
        return outcomes

    async def _restore_or_report(
        self, saved: SavedRecord, body: ByteSource, request: RecordsToRestore
    ) -> RecordOutcome:
        sections = [BodySection(body, _streamed_bytes(version)) for version in saved.versions]
        try:
            # Prevent tombstone purging between the read and the write.
            with self.coordinator.replicas.in_flight.work():
                outcome = await self._restore(saved, sections, request)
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

    async def _restore(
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
        held = await self._read_held(saved)
        damaged: dict[int, Version] = {}
        context: Context = {}
        wanted = missing_versions(saved.versions, [describe_version(v) for v in held.siblings()])
        if wanted is None:
            if not request.overwrites:
                return RecordOutcome("differs")
            for present in held.siblings():
                if why := why_locked(present, coordinator.wall_ms(), bypass=False):
                    return RecordOutcome("locked", why)
            wanted = list(range(len(saved.versions)))
            context = held.context
        elif unreadable := request.repairs.get(saved.name):
            damaged, context = _plan_repair(saved, held, unreadable)
            wanted += damaged
        # Under last-write-wins, the restored version must be newer than the delete it undoes.
        stamps = [max(v.stamp, v.place[0]) for v in held.versions if keeps_latest]
        least = max(stamps, default=0) + 1
        for number, (version, section) in enumerate(zip(saved.versions, sections, strict=True)):
            if number in wanted:
                stamp = max(version.stamp, least)
                await self._write(saved, version, section, stamp, context, damaged.get(number))
                context = {}
            await section.skip()
        return RecordOutcome("restored" if wanted else "same")

    async def _read_held(self, saved: SavedRecord) -> Record:
        """Return the cluster's record, or `EMPTY` if it is corrupt on every owner."""
        replicas = self.coordinator.replicas
        view = self.coordinator.view
        try:
            found = await replicas.read(self.bucket, saved.key, self._options, saved.version_id)
        except QuorumNotMet:
            read = Read(self.bucket.bucket_id, saved.name.encode(), True)
            copies = replicas.quorum_for(self.bucket, self._options, "read").n
            owners = view.ring.owners(view.ring.partition(read.bucket_id, read.key), copies)
            outcomes = await all_outcomes(view.replica(name).call(read) for name in owners)
            if all(not ok and result.check(Corrupt) for ok, result in outcomes):
                return EMPTY
            raise
        return found.record

    async def _write(
        self,
        record: SavedRecord,
        saved: SavedVersion,
        rest: ByteSource,
        stamp: int,
        seen: Context,
        damaged: Version | None,
    ) -> None:
        """Store one version. `rest` is the streamed part of its content.

        `damaged` is the unreadable version that it replaces, if any.
        """
        bucket = self.bucket
        parts = self._parts_of(record.key)
        if record.version_id == NULL and has_versions(bucket.properties):
            # Otherwise it would hide the versions that were written before its delete.
            saved = replace(saved, meta=with_position_kept(saved.meta, saved.stamp, stamp))
        with VersionImport(self.coordinator, bucket, record.name.encode(), self._options) as target:
            part_list = saved.body if PARTS_META in saved.meta else b""
            is_large = _is_large(saved)
            body = rest if is_large else BufferedBody(saved.body)
            draft = await target.receive(Upload(body=body, in_chunks=is_large, is_plain=True))
            if part_list:
                summary = f"{parts_count(saved.meta[PARTS_META])} {len(part_list)}"
                saved = replace(saved, meta={**saved.meta, PARTS_META: summary})
            if part_list or saved.upload_id:
                count = saved.size // SEGMENT_BYTES if saved.upload_id else 0
                segments = await parts.read(saved.upload_id, count)
                if len(segments) < count:
                    raise NotReady(
                        "A client aborted the multipart upload used to restore the file."
                    )
                draft = await parts.join(target, [*segments, draft], part_list)
            if draft.size != saved.size:
                raise BadRequest(
                    "bad_body", "The content length does not match the version's size."
                )
            if damaged is not None:
                self._check_lock(damaged, draft)
            await target.commit(finish_draft(draft, saved, stamp), seen)

    def _check_lock(self, damaged: Version, draft: Version) -> None:
        """Reject the repair of a locked version unless its digests match the backup's."""
        why = why_locked(damaged, self.coordinator.wall_ms(), bypass=False)
        if why and (draft.chunks, draft.body) != (damaged.chunks, damaged.body):
            raise Refused("locked", f"{why} {_RESTORE_BESIDE}")

    def _parts_of(self, key: str) -> ImportParts:
        return ImportParts(self.coordinator, self.bucket, key, self._options)

    async def find_upload(self, wanted: UploadWanted) -> SegmentUpload:
        """Start or resume the multipart upload for a large file's segments."""
        parts = self._parts_of(wanted.key)
        return SegmentUpload(*await parts.resume(wanted.content_name, checks_quota=False))

    async def store_segment(self, wanted: SegmentToStore, body: ByteSource) -> None:
        key = part_key(wanted.key, wanted.upload_id, wanted.number)
        body = BodySection(body, SEGMENT_BYTES)
        upload = Upload(body=body, in_chunks=True, is_plain=True, is_counted=True)
        await self.coordinator.put(self.bucket.name, key, upload, options=self._options)


def _plan_repair(
    saved: SavedRecord, held: Record, unreadable: list[int]
) -> tuple[dict[int, Version], Context]:
    """Return the versions to rewrite, by index in `saved`, and the causal context to use.

    Raise `Refused` if the write would also replace a sibling that the backup lacks.
    """
    others = list(held.siblings())
    matched = dict[int, Version]()
    for number, version in enumerate(saved.versions):
        if same := [each for each in others if is_same_version(version, describe_version(each))]:
            matched[number] = same[0]
            others.remove(same[0])
    if not others:
        return matched, held.context
    context: Context = {}
    for number in filter(matched.__contains__, unreadable):
        context = join_contexts(context, {matched[number].actor: matched[number].counter})
    if any(each.counter <= context.get(each.actor, 0) for each in others):
        raise Refused("siblings", f"Repairing the file would replace a sibling. {_RESTORE_BESIDE}")
    return {n: v for n, v in matched.items() if v.counter <= context.get(v.actor, 0)}, context


def _is_large(version: SavedVersion) -> bool:
    """Return True if a version's content is streamed rather than inline."""
    return PARTS_META in version.meta or len(version.body) != version.size


def _streamed_bytes(version: SavedVersion) -> int:
    if not _is_large(version):
        return 0
    return version.size % SEGMENT_BYTES if version.upload_id else version.size
