"""Finds and authorizes the source of a copy under `/v1`, and describes the new file."""

import re

import attrs
from blake3 import blake3
from msgspec.structs import replace

from dynamo.errors import (
    AccessDenied,
    BadRequest,
    NoSuchBucket,
    NoSuchFile,
    NoSuchVersion,
    TooLarge,
)
from dynamo.features.access.permissions import access_of, object_permissions
from dynamo.features.access.rules.acl import decode_acl
from dynamo.features.access.rules.bucket_rules import ACL, rules_of
from dynamo.features.access.rules.operation import Arguments
from dynamo.features.encryption.service import CLUSTER_KEY, Encryption, default_key
from dynamo.features.file_operations.restored_metadata import RestoreMetadataBuilder
from dynamo.features.s3.copy_source import CopySource, authorize_copy, select_content_meta
from dynamo.features.s3.header_meta import REDIRECT_META, STORAGE_CLASS_META
from dynamo.features.tags.rules import tags_of
from dynamo.features.versioning.version_changes import ConcurrentVersions
from dynamo.http.request import Request
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.kernel.coordinator.client_disconnects import require_client
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import ReadResult, RequestOptions, Upload
from dynamo.kernel.model.documents import text_of
from dynamo.kernel.model.formats.metadata import KEY_META, TAGS_ATTRIBUTE, visible_meta
from dynamo.kernel.model.formats.parts import PARTS_META
from dynamo.kernel.model.formats.versions import has_versions, is_delete_marker, is_version_id
from dynamo.kernel.model.record import Version
from dynamo.rest.siblings import find_sibling

_BLAKE3_ETAG = re.compile("[0-9a-f]{64}")
_S3_HEADER_META = (REDIRECT_META, STORAGE_CLASS_META)


@attrs.frozen
class FileCopier:
    """Prepares one request's copy to the file `key`."""

    coordinator: Coordinator
    encryption: Encryption
    request: Request
    bucket: str
    key: str
    warnings: list[str] = attrs.field(factory=list, init=False)
    """The attributes that the described file has lost, in sentences for the client."""

    async def find_source(
        self, bucket: str, key: str, public_id: str, options: RequestOptions, *, copies_tags: bool
    ) -> CopySource:
        """Read the source, and authorize the copy. `public_id` may name a version or a sibling."""
        access = access_of(self.request)
        version_id = public_id if is_version_id(public_id) else ""
        action = "GetObjectVersion" if version_id else "GetObject"
        arguments = Arguments(version_id=version_id or None)
        try:
            read_result = await self.coordinator.get(
                bucket, key, options=options, version_id=version_id
            )
            version = _select_version(read_result, public_id)
        except NoSuchBucket, NoSuchFile, NoSuchVersion, ConcurrentVersions:
            access.require(action, bucket, key, None, arguments)
            raise
        access.require(action, bucket, key, object_permissions(version), arguments)
        target = self.bucket, self.key
        authorize_copy(access, *target, read_result, version, arguments, copies_tags=copies_tags)
        if copies_tags and tags_of(version):
            access.require("PutObjectTagging", *target, access.describe_upload(*target))
        if KEY_META in version.meta:
            self.encryption.content_key(version)  # Refuses SSE-C.
        return CopySource(self.coordinator, self.encryption, read_result, version)

    async def describe_copy(self, source: CopySource, *, copies_tags: bool) -> Upload:
        """Return the file that a download and a PUT would store, with the same ETag."""
        version = source.version
        encryption_key = default_key(await self.coordinator.find_bucket(self.bucket))
        fits_put = version.size <= self.coordinator.bodies.max_bytes
        if fits_put and not _BLAKE3_ETAG.fullmatch(version.etag):
            content = await self._convert_content(source, encryption_key)
        else:
            content = await self._keep_content(source, encryption_key)
        return _with_attributes(content, version, copies_tags=copies_tags)

    async def describe_moved_file(self, source: CopySource) -> Upload:
        """Return the source without its ACL and locks."""
        acl = text_of(source.version.notes, ACL)
        if acl and not decode_acl(acl).is_private and rules_of(source.read_result.bucket).has_acls:
            self.warnings.append(
                "A move drops the file's ACL, and the access that it gave. Set it again with S3's "
                "PutObjectAcl."
            )
        return await self._keep_file(source)

    async def describe_self_copy(self, source: CopySource, *, keeps_tags: bool) -> Upload:
        """Return the source with all attributes that a restore would keep.

        The current tags and ACL need no permission, since they do not change.
        """
        version = source.version
        if not keeps_tags:
            other_notes = tuple(note for note in version.notes if note.name != TAGS_ATTRIBUTE)
            version = replace(version, notes=other_notes)
        if await self._is_current(source.read_result):
            unchanged_notes = {name: text_of(version.notes, name) for name in (TAGS_ATTRIBUTE, ACL)}
        else:
            unchanged_notes = {}
        restored_notes = tuple(note for note in version.notes if note.name not in unchanged_notes)
        notes = self._restore_notes(source.read_result, replace(version, notes=restored_notes))
        notes = {name: text for name, text in (notes | unchanged_notes).items() if text}
        return replace(await self._keep_file(source), notes=notes)

    async def _is_current(self, file: ReadResult) -> bool:
        if not has_versions(file.bucket.properties):
            return True
        options = RequestOptions(brief=True)
        current = await self.coordinator.get(self.bucket, self.key, options=options)
        return current.version_id == file.version_id

    def _restore_notes(self, file: ReadResult, version: Version) -> dict[str, str]:
        if not any(note.text for note in version.notes):
            return {}
        arguments = Arguments(version_id=file.version_id or None)
        access = access_of(self.request)
        metadata = RestoreMetadataBuilder(access, file.bucket, self.key, version, arguments)
        try:
            metadata.collect_attributes(self.coordinator.wall_ms())
        except AccessDenied as error:
            self.warnings.append(f"Tags, ACL or locks stay only on the old version. {error}")
        self.warnings.extend(remark.detail for remark in metadata.remarks)
        return metadata.notes

    async def _keep_file(self, source: CopySource) -> Upload:
        """Return the source as it is, but encrypted if the target bucket demands that."""
        encryption_key = default_key(await self.coordinator.find_bucket(self.bucket))
        if KEY_META in source.version.meta:
            encryption_key = CLUSTER_KEY
        content = await self._keep_content(source, encryption_key)
        meta = {name: text for name, text in source.version.meta.items() if name in _S3_HEADER_META}
        content = replace(content, meta={**meta, **content.meta})
        return _with_attributes(content, source.version, copies_tags=True)

    async def _keep_content(self, source: CopySource, encryption_key: bytes | None) -> Upload:
        """Keep the ETag and the checksums, unless they describe parts that cannot be kept."""
        version = source.version
        if source.can_share_chunks(encryption_key):
            return await source.share_chunks(encryption_key, version.etag)
        if version.size > self.coordinator.bodies.max_bytes:
            raise BadRequest(
                TooLarge.code,
                "The target has another encryption, and the file is too large to convert in one "
                "request. Copy it with `dynamo cp`.",
                TooLarge.http_status,
            )
        content = Upload(body=source.open(), key=encryption_key)
        if PARTS_META in version.meta:
            return content
        return replace(
            content, meta=select_content_meta(version), describe=lambda: {"etag": version.etag}
        )

    async def _convert_content(self, source: CopySource, encryption_key: bytes | None) -> Upload:
        """Give a file from S3 or from a multipart upload the form of a PUT."""
        version = source.version
        has_plain_chunks = encryption_key is None and source.can_share_chunks(None)
        if not has_plain_chunks or version.sizes or not version.size:
            return Upload(body=source.open(), key=encryption_key)
        digest = blake3()
        content = source.open()
        while piece := await content.read(CHUNK_BYTES):
            require_client(self.request.check_client_left)
            digest.update(piece)
        chunks = version.chunks[:-1] if PARTS_META in version.meta else version.chunks
        body = self.coordinator.contents.stored_body(source.read_result, version)
        body = attrs.evolve(body, etag=digest.hexdigest(), chunks=chunks, is_checked=True)
        return Upload(body=body)


def _select_version(read_result: ReadResult, public_id: str) -> Version:
    siblings = [
        version for version in read_result.record.siblings() if not is_delete_marker(version)
    ]
    if is_version_id(public_id):
        if not siblings:
            raise NoSuchVersion(f"The version {public_id!r} does not exist, or is a delete marker.")
    elif not siblings:
        raise NoSuchFile(read_result.bucket.name, read_result.key)
    elif public_id:
        return find_sibling(siblings, public_id)
    if len(siblings) > 1:
        raise ConcurrentVersions(read_result.bucket.name, read_result.key, len(siblings))
    return siblings[0]


def _with_attributes(content: Upload, source: Version, *, copies_tags: bool) -> Upload:
    tags = text_of(source.notes, TAGS_ATTRIBUTE) if copies_tags else ""
    return replace(
        content,
        content_type=source.content_type,
        meta={**visible_meta(source.meta), **content.meta},
        notes={TAGS_ATTRIBUTE: tags} if tags else {},
    )
