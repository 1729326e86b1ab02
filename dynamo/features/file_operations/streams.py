"""Stores a stream whose length is known only at its end.

The client cannot choose between a PUT and a multipart upload beforehand, and they differ in ETag,
quorum and quota. So the stream begins as a PUT. If it exceeds the limit of one request, its chunks
become the first part of an upload. They need not move, because parts lie with their file.
"""

from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from dynamo.errors import DynamoError, TooLarge
from dynamo.features.encryption.service import Encryption
from dynamo.features.s3.checksum_algorithms import new_checksum
from dynamo.features.s3.checksums import DEFAULT_ALGORITHM
from dynamo.features.s3.multipart.assembly import PART_BYTES_MIN, abort_upload
from dynamo.features.s3.multipart.part_writer import PartWriter
from dynamo.features.s3.multipart.pending import copy_attributes, start_upload
from dynamo.http.request import Request
from dynamo.kernel.coordinator.client_disconnects import run_shielded
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import STRICT, PutRequest, ReceivedContent, WriteResult
from dynamo.kernel.model.record import Version
from dynamo.runtime.byte_source import ByteSource


class StreamContinues(Exception):
    """Ends the PUT of a stream that has become a multipart upload, before it stores a file."""

    def __init__(self, upload_id: str, part: Version) -> None:
        super().__init__(upload_id)
        self.upload_id = upload_id
        self.part = part


async def store_stream(
    coordinator: Coordinator, encryption: Encryption, request: Request, put: PutRequest
) -> WriteResult:
    """Carry out `put`. Raise `StreamContinues` if its body has one byte more than a PUT may."""
    if coordinator.bodies.max_bytes < PART_BYTES_MIN:
        return await coordinator.put(put)
    body = _FirstPart(put.upload.body, coordinator.bodies.max_bytes)

    async def continue_if_longer(received: ReceivedContent) -> None:
        if not body.has_more:
            return
        # Each attempt has its own encryption key, so it must not find the upload of another.
        file = replace(put, upload=copy_attributes(received.draft), attempt=None)
        upload = await start_upload(coordinator, file, partial(make_id_suffix, coordinator))
        options = replace(STRICT, w=put.options.w)
        writer = PartWriter(coordinator, encryption, request, upload, options)
        try:
            part = await writer.adopt(1, received, body.checksum.digest())
        except Exception:
            # The client never learns the id. Without a quorum, the upload stays until it expires.
            with suppress(DynamoError):
                await run_shielded(abort_upload(coordinator, upload, None))
            raise
        raise StreamContinues(upload.id, part)

    upload = replace(put.upload, body=body)
    return await coordinator.put(replace(put, upload=upload, before_write=continue_if_longer))


def make_id_suffix(coordinator: Coordinator) -> str:
    return coordinator.replicas.write_id(None).hex()


class _FirstPart:
    """The first `limit` bytes of a body that may have one more."""

    def __init__(self, source: ByteSource, limit: int) -> None:
        self._source = source
        self._limit = limit
        self._size = 0
        self.length = limit if source.length == limit + 1 else source.length
        self.checksum = new_checksum(DEFAULT_ALGORITHM)

    @property
    def has_more(self) -> bool:
        return self._size > self._limit

    async def read(self, size: int) -> bytes:
        data = await self._source.read(size)
        self._size += len(data)
        if self._size > self._limit + 1:
            raise TooLarge("body", self._limit)
        if self.has_more:
            data = data[:-1]
        self.checksum.update(data)
        return data
