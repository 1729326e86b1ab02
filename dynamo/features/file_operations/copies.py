"""Finds and authorizes the source of a copy under `/v1`, and describes the new file."""

from __future__ import annotations

import re

import attrs
from blake3 import blake3
from msgspec.structs import replace

from dynamo.errors import BadRequest, NoSuchBucket, NoSuchFile, NoSuchVersion, TooLarge
from dynamo.features.access.permissions import access_of, object_permissions
from dynamo.features.access.rules.operation import Arguments
from dynamo.features.encryption.service import CLUSTER_KEY, Encryption, default_key
from dynamo.features.s3.copy_source import CopySource, authorize_copy, select_content_meta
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
from dynamo.kernel.model.formats.versions import is_delete_marker, is_version_id
from dynamo.kernel.model.record import Version
from dynamo.rest.siblings import find_sibling

_BLAKE3_ETAG = re.compile("[0-9a-f]{64}")


@attrs.frozen
class FileCopier:
    """Prepares one request's copy to the file `key`."""

    coordinator: Coordinator
    encryption: Encryption
    request: Request
    bucket: str
    key: str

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
        except (NoSuchBucket, NoSuchFile, NoSuchVersion, ConcurrentVersions):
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
        """Return the source as it is, but encrypted if the target bucket demands that."""
        encryption_key = default_key(await self.coordinator.find_bucket(self.bucket))
        if KEY_META in source.version.meta:
            encryption_key = CLUSTER_KEY
        content = await self._keep_content(source, encryption_key)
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
        return Upload(body=attrs.evolve(body, etag=digest.hexdigest(), chunks=chunks))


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
