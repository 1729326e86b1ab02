"""The authorization and the content of a copy, for S3 and `/v1` alike."""

from urllib.parse import quote

import attrs
from msgspec.structs import replace

from dynamo.features.access.permissions import RequestAccess, object_permissions
from dynamo.features.access.rules.operation import Arguments
from dynamo.features.encryption.service import Encryption, key_kind, kind_of
from dynamo.features.s3.checksums import checksums_of
from dynamo.features.tags.rules import tags_of
from dynamo.kernel.coordinator.bodies.uploads import StreamedBody
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import ReadResult, Upload
from dynamo.kernel.model.formats.metadata import CHECKSUM_META_PREFIX, KEY_META
from dynamo.kernel.model.formats.parts import PARTS_META
from dynamo.kernel.model.record import Version


def authorize_copy(
    access: RequestAccess,
    bucket: str,
    key: str,
    source_read: ReadResult,
    source: Version,
    source_arguments: Arguments,
    *,
    copies_tags: bool,
) -> None:
    """Authorize the write to `key`, now that its source and the tags that it copies are known."""
    source_name = source_read.bucket.name, source_read.key
    copy_source = quote("/".join(source_name))
    if source_arguments.version_id:
        copy_source += f"?versionId={source_arguments.version_id}"
    tags = tags_of(source) if copies_tags else access.arguments.tags
    access.set_arguments(replace(access.arguments, copy_source=copy_source, tags=tags))
    access.require("write", bucket, key)
    if copies_tags and tags:
        access.require("CopyTags", *source_name, object_permissions(source), source_arguments)


@attrs.frozen
class CopySource:
    """A stored version whose content becomes that of another file."""

    coordinator: Coordinator
    encryption: Encryption
    read_result: ReadResult
    version: Version
    customer_key: bytes | None = None

    def open(self) -> StreamedBody:
        """Return the decrypted content."""
        size = self.version.size
        pieces = self.coordinator.stream(self.read_result, self.version, 0, size, self.customer_key)
        return StreamedBody(pieces, size)

    def can_share_chunks(self, encryption_key: bytes | None) -> bool:
        """Return True if a copy that is encrypted with this key has the same chunks."""
        return bool(self.version.chunks) and key_kind(self.version) == kind_of(encryption_key)

    async def share_chunks(self, encryption_key: bytes | None, etag: str) -> Upload:
        """Return an upload of the same chunks, with the metadata that is needed to read them."""
        meta = select_content_meta(self.version)
        if encryption_key is not None:
            # Reuse the ciphertext, and only rewrap the content key.
            content_key = self.encryption.content_key(self.version, self.customer_key)
            meta[KEY_META] = await self.encryption.wrap(content_key, encryption_key)
        body = self.coordinator.contents.stored_body(self.read_result, self.version)
        return Upload(body=body, meta=meta, describe=lambda: {"etag": etag})


def select_content_meta(version: Version) -> dict[str, str]:
    """Return the metadata that describes a version's parts and checksums."""
    names = (PARTS_META, *(CHECKSUM_META_PREFIX + name for name in checksums_of(version)))
    return {name: version.meta[name] for name in names if name in version.meta}
