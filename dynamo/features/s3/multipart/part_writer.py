"""Stores the parts of a multipart upload."""

import base64
from functools import partial

import attrs
from msgspec.structs import replace

from dynamo.features.encryption.rules.content import NO_NONCE, NONCE_BYTES, make_stream_cipher
from dynamo.features.encryption.service import Encryption
from dynamo.features.s3.checksums import encode_digest
from dynamo.features.s3.multipart.errors import NoSuchUpload
from dynamo.features.s3.multipart.pending import NONCE_META, PendingUpload, find_upload
from dynamo.features.s3.multipart.stored_parts import find_parts, join_chunks
from dynamo.http.request import Request
from dynamo.kernel.coordinator.bodies.uploads import LARGE_CHUNK_BYTES
from dynamo.kernel.coordinator.client_disconnects import run_shielded
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import (
    STRICT,
    PutRequest,
    ReceivedContent,
    RequestOptions,
    Upload,
)
from dynamo.kernel.model.formats.metadata import CHECKSUM_META_PREFIX, KEY_META
from dynamo.kernel.model.record import Version
from dynamo.kernel.model.size_limits import CHUNKS_MAX, TooManyChunks
from dynamo.rest.parameters import read_idempotent_attempt

LARGE_CHUNKS_OFFSET = 96 * 1024 * 1024
"""The position in a file from which even short parts get large chunks. These cost less CPU, but in
a smaller file erasure coding would pad them by too large a share."""


@attrs.frozen
class PartWriter:
    """Adds a part to an upload for an authorized request."""

    coordinator: Coordinator
    encryption: Encryption
    request: Request
    upload: PendingUpload
    options: RequestOptions

    async def store(self, number: int, part: Upload) -> Version:
        """Store a part, encrypted if the upload is, and return its version."""
        size = part.body.length or 0
        await _check_chunk_limit(self.coordinator, self.upload, number, size)
        if suits_large_chunks(number, size):
            part = replace(part, has_large_chunks=True)
        nonce = b""
        if KEY_META in self.upload.version.meta:
            content_key = self.encryption.content_key(self.upload.version, part.key)
            # Parts share a key, so every attempt to upload one needs a fresh nonce.
            nonce = self.encryption.random_bytes(NONCE_BYTES)
            part = replace(part, encrypt=make_stream_cipher(content_key, nonce))
        return await run_shielded(self._write(number, part, nonce))

    async def adopt(self, number: int, received: ReceivedContent, checksum: bytes) -> Version:
        """Make a part of a body that was received as a file, with the upload's encryption key."""
        await received.wait_until_stored()
        draft = received.draft
        description = {
            "etag": draft.etag,
            CHECKSUM_META_PREFIX + self.upload.algorithm: encode_digest(checksum),
        }
        body = join_chunks([draft], b"", tuple(received.keepers))
        part = Upload(body=body, describe=description.copy)
        return await run_shielded(self._write(number, part, NO_NONCE))

    async def _write(self, number: int, part: Upload, nonce: bytes) -> Version:
        """Store a part. If its upload has ended meanwhile, delete it and raise `NoSuchUpload`."""
        upload = self.upload
        meta = {}
        if KEY_META in upload.version.meta:
            meta[KEY_META] = upload.version.meta[KEY_META]
            meta[NONCE_META] = base64.b64encode(nonce).decode()
        write_result = await self.coordinator.put(
            PutRequest(
                upload.bucket,
                upload.part_key(number),
                replace(part, meta=meta, is_plain=True, in_chunks=True),
                options=self.options,
                attempt=read_idempotent_attempt(self.request),
                client_left=self.request.check_client_left,
            )
        )
        assert write_result.version is not None
        try:
            await find_upload(self.coordinator, upload)
        except NoSuchUpload:
            await self.coordinator.delete(upload.bucket, upload.part_key(number), options=STRICT)
            raise
        return write_result.version


def suits_large_chunks(number: int, size: int) -> bool:
    """Return True if a part fills whole large chunks, and equal parts would make a large file."""
    is_whole = size > LARGE_CHUNK_BYTES and size % LARGE_CHUNK_BYTES == 0
    return is_whole and (number - 1) * size >= LARGE_CHUNKS_OFFSET


async def _check_chunk_limit(
    coordinator: Coordinator, upload: PendingUpload, number: int, size: int
) -> None:
    """Raise `TooLarge` now, rather than at completion, if this part makes the object too large.

    The limit is on chunks. Each part begins a new one, and the part list takes one more. Short
    parts count with small chunks, of which 10,000 such parts stay below the limit.
    """
    bodies = coordinator.bodies

    def count_chunks(part_bytes: int) -> int:
        return -(-part_bytes // bodies.choose_chunk_bytes(part_bytes))

    # A part just below the size for large chunks has more chunks than one just above it.
    chunks_max = max(count_chunks(bodies.max_bytes), count_chunks(bodies.large_body_bytes - 1))
    if number * chunks_max < CHUNKS_MAX:
        return
    list_parts = partial(find_parts, coordinator, upload)
    usual_size = max([size, *(part.size for part in await list_parts(limit=1))])
    if number * count_chunks(usual_size) < CHUNKS_MAX:
        return  # All parts but the last are usually equal in size, and numbered consecutively.
    other_sizes = [part.size for part in await list_parts() if part.key != upload.part_key(number)]
    if sum(map(count_chunks, [size, *other_sizes])) >= CHUNKS_MAX:
        raise TooManyChunks
