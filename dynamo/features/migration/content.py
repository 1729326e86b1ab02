"""Reads the content that follows a request, and encrypts it."""

from collections.abc import Sequence

import attrs
from awscrt.checksums import crc32c
from msgspec.structs import replace

from dynamo.errors import BadRequest
from dynamo.features.encryption.rules.content import CONTENT_KEY_BYTES, NONCE_BYTES
from dynamo.features.encryption.service import CLUSTER_KEY, Encryption
from dynamo.features.migration.rules.protocol import CRC_BYTES
from dynamo.features.migration.rules.state import state_of
from dynamo.features.record_transfer.ingest import BodySection
from dynamo.kernel.coordinator.requests import Upload
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.encryption import ENCRYPTION, encrypts_by_default
from dynamo.kernel.model.formats.metadata import KEY_META
from dynamo.kernel.model.formats.parts import Part
from dynamo.kernel.model.record import make_draft
from dynamo.runtime.byte_source import ByteSource


class CheckedSection(BodySection):
    """Content with its CRC-32C. The last bytes are returned only if that is right."""

    def __init__(self, body: ByteSource, length: int) -> None:
        super().__init__(body, length)
        self._trailer = BodySection(body, CRC_BYTES)
        self._unread_bytes = length
        self._crc = 0

    async def read(self, size: int) -> bytes:
        data = await super().read(size)
        self._crc = crc32c(data, self._crc)
        self._unread_bytes -= len(data)
        trailer = b"" if self._unread_bytes else await self._trailer.read(CRC_BYTES)
        if trailer and int.from_bytes(trailer) != self._crc:
            raise BadRequest("digest_mismatch", "The content was damaged on its way to the node.")
        return data


@attrs.frozen(repr=False)
class ContentCipher:
    """The key of one copy. The source's ciphertext is never seen, so each copy gets a new one."""

    encryption: Encryption
    meta: dict[str, str]
    """`KEY_META` if the copy is encrypted, and otherwise nothing."""

    @classmethod
    async def create(
        cls, encryption: Encryption, bucket: Bucket, *, is_encrypted: bool
    ) -> ContentCipher:
        """Encrypt what the source has encrypted, and everything if that was chosen here."""
        state = state_of(bucket.properties)
        is_own_default = state is not None and ENCRYPTION not in state.copied
        if not (is_encrypted or (is_own_default and encrypts_by_default(bucket.properties))):
            return cls(encryption, {})
        content_key = encryption.random_bytes(CONTENT_KEY_BYTES)
        return cls(encryption, {KEY_META: await encryption.wrap(content_key, CLUSTER_KEY)})

    def add_nonces(self, parts: Sequence[Part]) -> list[Part]:
        if not self.meta:
            return list(parts)
        return [replace(part, nonce=part.number.to_bytes(NONCE_BYTES)) for part in parts]

    def make_upload(self, body: ByteSource, parts: Sequence[Part], offset: int = 0) -> Upload:
        """Return the upload of a file's content from `offset` on."""
        upload = Upload(body=body, is_plain=True, is_counted=True, describe=lambda: {"etag": ""})
        if not self.meta:
            return upload
        holder = make_draft(write=b"", size=0, etag="", meta=self.meta)
        content_key = self.encryption.content_key(holder)
        # In CTR mode, encryption and decryption are the same operation.
        crypt = self.encryption.decryptor(content_key, self.add_nonces(parts), offset)
        return replace(upload, encrypt=crypt)


def check_parts(parts: Sequence[Part], file_bytes: int) -> None:
    """Raise `BadRequest` unless there are no parts, or they count from 1 and make up the file."""
    is_ordered = all(p.number == n and p.size >= 0 for n, p in enumerate(parts, 1))
    if parts and not (is_ordered and sum(part.size for part in parts) == file_bytes):
        raise BadRequest("bad_body", "The parts do not make up the file.")
