"""Stores, updates and removes the versions that a migration copies.

It touches only versions with `ORIGIN_META`. Governance retention and legal holds follow the source,
but compliance retention binds the migration too.
"""

from collections.abc import Awaitable
from functools import partial

import attrs
from msgspec.structs import replace

from dynamo.errors import (
    BadRequest,
    DynamoError,
    MigrationRunEnded,
    OperationRefused,
    StorageFull,
)
from dynamo.features.encryption.service import Encryption
from dynamo.features.migration.buckets import BucketMigrations
from dynamo.features.migration.content import CheckedSection, ContentCipher, check_parts
from dynamo.features.migration.rules.entries import encode_attributes
from dynamo.features.migration.rules.protocol import (
    WHOLE_BYTES_MAX,
    Attributes,
    ChangedVersion,
    NewVersion,
    OfRun,
)
from dynamo.features.migration.uploads import SegmentUploads
from dynamo.features.object_lock.rules import can_change_retention, retention_of
from dynamo.features.record_transfer.export import majority_quorum_options
from dynamo.features.record_transfer.rules.protocol import RecordOutcome
from dynamo.features.versioning.rules.file_versions import preserve_position
from dynamo.features.versioning.version_changes import remove_version, update_attributes
from dynamo.http.request_body import BufferedBody
from dynamo.kernel.coordinator.bodies.uploads import INLINE_MAX
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import ReadResult, RequestOptions
from dynamo.kernel.coordinator.version_import import VersionImport
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.dates import with_imported_date
from dynamo.kernel.model.documents import Document, join_documents, make_documents, text_of
from dynamo.kernel.model.formats.merge_attributes import min_attribute_stamp
from dynamo.kernel.model.formats.migration import ORIGIN_META
from dynamo.kernel.model.formats.parts import PARTS_META, encode_parts
from dynamo.kernel.model.formats.upload_names import UPLOAD_META
from dynamo.kernel.model.formats.versions import (
    DELETE_MARKER,
    NULL,
    PRIVATE_DOT,
    has_versions,
    record_key,
)
from dynamo.kernel.model.record import Version
from dynamo.runtime.byte_source import ByteSource
from dynamo.runtime.outcomes import gather_in_batches

_DONE = RecordOutcome("restored")


@attrs.frozen(repr=False)
class CopyWriter:
    """Writes for one request of a run."""

    migrations: BucketMigrations
    encryption: Encryption
    run: OfRun
    bucket: Bucket
    options: RequestOptions

    @classmethod
    async def open(
        cls, migrations: BucketMigrations, encryption: Encryption, run: OfRun
    ) -> CopyWriter:
        """Raises `MigrationRunEnded`."""
        bucket = await migrations.find_bucket(run)
        options = majority_quorum_options(migrations.coordinator, bucket)
        return cls(migrations, encryption, run, bucket, replace(options, migration_run=run.run_id))

    @property
    def coordinator(self) -> Coordinator:
        return self.migrations.coordinator

    def uploads_of(self, key: str) -> SegmentUploads:
        return SegmentUploads(self.coordinator, self.encryption, self.bucket, key, self.options)

    async def store(self, versions: list[NewVersion], body: ByteSource) -> list[RecordOutcome]:
        """Store several small versions at once, or a single large one. Raises `StorageFull`."""
        contents = list[ByteSource]()
        for version in versions:
            check_parts(version.parts, version.size)
            size = 0 if version.upload_id else version.size
            if ORIGIN_META not in version.meta:
                raise BadRequest("bad_body", "A version lacks its origin.")
            if size > (WHOLE_BYTES_MAX if len(versions) == 1 else INLINE_MAX):
                raise BadRequest("bad_body", "A version is too large for this request.")
            section = CheckedSection(body, size)
            is_streamed = size > INLINE_MAX
            contents.append(section if is_streamed else BufferedBody(await section.read(size)))
        return await gather_in_batches(
            self._report(self._store(*pair)) for pair in zip(versions, contents, strict=True)
        )

    async def change(self, versions: list[ChangedVersion]) -> list[RecordOutcome]:
        return await gather_in_batches(self._report(self._change(v)) for v in versions)

    async def _report(self, work: Awaitable[None]) -> RecordOutcome:
        """Return "locked" for a refusal that a repetition would meet again."""
        try:
            # Prevent tombstone purging between the read and the write.
            with self.coordinator.replicas.in_flight.track():
                await work
        except StorageFull, MigrationRunEnded:
            raise
        except DynamoError as error:
            is_final = isinstance(error, OperationRefused)
            return RecordOutcome("locked" if is_final else "failed", str(error))
        return _DONE

    async def _read_copy(self, key: str, version_id: str) -> ReadResult:
        """Read a record. Raise `OperationRefused` if it has a version that is no copy."""
        options = replace(self.options, brief=True)
        lookup = await self.coordinator.replicas.read(self.bucket, key, options, version_id)
        if any(ORIGIN_META not in version.meta for version in lookup.record.siblings()):
            raise OperationRefused("other_file", "A client has stored a file of that name here.")
        return lookup

    async def _store(self, new: NewVersion, content: ByteSource) -> None:
        if new.version_id != NULL and not has_versions(self.bucket.properties):
            raise OperationRefused("unversioned", "It has a version id, but its bucket has none.")
        uploads = self.uploads_of(new.key)
        if not (new.upload_id and await self._is_joined(new)):
            await self._commit(uploads, new, content)
        if new.upload_id:
            await uploads.remove(new.upload_id)

    async def _is_joined(self, new: NewVersion) -> bool:
        """Return True if an earlier attempt has stored the version from its upload."""
        record = (await self._read_copy(new.key, new.version_id)).record
        return any(v.meta.get(UPLOAD_META) == new.upload_id for v in record.siblings())

    async def _commit(self, uploads: SegmentUploads, new: NewVersion, content: ByteSource) -> None:
        name = record_key(new.key, new.version_id).encode()
        with VersionImport(self.coordinator, self.bucket, name, self.options) as target:
            draft = await self._receive(target, uploads, new, content)
            if new.size > INLINE_MAX:  # A node that is cut off meanwhile may miss the finish.
                await self.migrations.find_bucket(self.run)
            existing = (await self._read_copy(new.key, new.version_id)).record
            for version in existing.siblings():
                if (version.etag, version.size) == (new.etag, new.size):
                    self._require_retention_change(version, new.attributes)
                else:
                    self._require_retention_change(version, Attributes())
            # Under last-write-wins, the copy must be newer than what it replaces.
            stamp = max([new.stamp, *(max(v.stamp, v.place[0]) + 1 for v in existing.versions)])
            await target.commit(_describe(draft, new, stamp), existing.context)

    async def _receive(
        self, target: VersionImport, uploads: SegmentUploads, new: NewVersion, content: ByteSource
    ) -> Version:
        """Return a version with the content, and the metadata that is needed to read it."""
        if new.upload_id:
            cipher = await uploads.read_cipher(new.upload_id)
            pieces = await uploads.read_segments(new.upload_id, new.size)
        else:
            cipher = ContentCipher(self.encryption, {})
            if DELETE_MARKER not in new.meta:
                cipher = await ContentCipher.create(
                    self.encryption, self.bucket, is_encrypted=new.is_encrypted
                )
            upload = replace(cipher.make_upload(content, new.parts), in_chunks=bool(new.parts))
            pieces = [await target.receive(upload)]
        meta = cipher.meta | ({UPLOAD_META: new.upload_id} if new.upload_id else {})
        part_list = b""
        if new.parts:
            part_list, meta[PARTS_META] = encode_parts(cipher.add_nonces(new.parts))
        draft = pieces[0]
        if new.parts or new.upload_id:
            draft = await uploads.imports.join_parts(target, pieces, part_list)
        if draft.size != new.size:
            raise BadRequest("bad_body", "The content length does not match the version's size.")
        return replace(draft, meta=meta)

    async def _change(self, change: ChangedVersion) -> None:
        lookup = await self._read_copy(change.key, change.version_id)
        for version in lookup.record.siblings():
            self._require_retention_change(version, change.attributes or Attributes())
            if change.attributes is None:
                await remove_version(self.coordinator, lookup, version, options=self.options)
                continue
            await update_attributes(
                self.coordinator,
                self.bucket.name,
                change.key,
                partial(_select_changed, change.attributes),
                options=self.options,
                version_id=change.version_id,
            )

    def _require_retention_change(self, version: Version, attributes: Attributes) -> None:
        old = retention_of(version)
        new = retention_of(replace(version, notes=make_documents(encode_attributes(attributes))))
        if not can_change_retention(old, new, self.coordinator.wall_ms(), bypass=True):
            raise OperationRefused(
                "locked", "Compliance retention protects its earlier copy, which stays as it is."
            )


def _select_changed(attributes: Attributes, version: Version) -> dict[str, str]:
    texts = encode_attributes(attributes)
    return {name: text for name, text in texts.items() if text_of(version.notes, name) != text}


def _describe(draft: Version, new: NewVersion, stamp: int) -> Version:
    """Give a draft the source's metadata, date and position, although its timestamp is `stamp`."""
    meta = new.meta | draft.meta
    if new.version_id == NULL:
        meta = preserve_position(meta, new.stamp, stamp)
    else:
        meta[PRIVATE_DOT] = ""
    notes = join_documents(
        Document(name, min_attribute_stamp(name, text), text)
        for name, text in encode_attributes(new.attributes).items()
        if text
    )
    draft = replace(
        draft, stamp=stamp, etag=new.etag, content_type=new.content_type, meta=meta, notes=notes
    )
    return with_imported_date(draft, new.date_ms)
