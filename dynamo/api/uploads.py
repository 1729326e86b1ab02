"""Multipart uploads and streams."""

from typing import Annotated, Required, TypedDict

import msgspec
from msgspec import Meta

from .fields import Keepalive, NextPage, PageLimit, PartOptions, Prefix, Timestamp
from .files import KeepAttributes, PutQuery, StoredFileJson
from .limits import PARTS_MAX
from .route import Body, route


class UploadLimitsJson(msgspec.Struct):
    """The sizes that this node accepts."""

    max_request_bytes: int
    """The largest PUT, and the largest part."""

    max_file_bytes: int
    """The largest file, if its parts are equal, and multiples of 1 MiB."""

    min_part_bytes: int
    """The smallest part, except for the last one."""

    max_parts: int
    multipart: bool
    """Always true: all members serve multipart uploads under `/v1`."""

    continues_puts: bool
    """Always true: all members honor `Prefer: multipart` in the PUT of a file."""


class NewUpload(msgspec.Struct):
    """The id of the multipart upload."""

    upload: str


class StoredPart(msgspec.Struct):
    """A part of a multipart upload."""

    number: int
    size: int
    etag: str


class ContinuedStream(NewUpload):
    """No file was stored. Send the further parts of this upload, and complete it."""

    part: StoredPart


class StoredParts(msgspec.Struct):
    """All parts that are stored so far."""

    parts: list[StoredPart]


class ChosenPart(Body):
    number: int
    etag: str
    size: int | None = None
    """Ignored, so that a part can be listed as it was returned."""


class ChosenParts(Body):
    """The parts of the file, numbered from 1 without gaps."""

    parts: list[ChosenPart]
    size: int | None = None
    """The size that the file must have."""


class UnfinishedUpload(msgspec.Struct):
    key: str
    upload: str
    started: Timestamp


class UploadPage(msgspec.Struct):
    """Multipart uploads that were neither completed nor aborted."""

    uploads: list[UnfinishedUpload]
    next: str | None
    """The `start_after` for the next page, None on the last one."""


class UploadsQuery(Prefix, NextPage, PageLimit):
    pass


class UploadId(TypedDict, total=False):
    upload: Required[str]
    """The id of the upload."""


class _Part(UploadId, total=False):
    part: Required[Annotated[int, Meta(ge=1, le=PARTS_MAX)]]
    """The number of the part."""


class PartQuery(_Part, PartOptions):
    pass


class CompletionQuery(UploadId, PartOptions, Keepalive):
    pass


@route("GET", "/v1/limits")
def get_limits() -> UploadLimitsJson:
    """Get the limits on uploads."""


@route("POST", "/v1/buckets/<bucket>/uploads/<rest:key>", status=201)
def create_upload(bucket: str, key: str, query: KeepAttributes) -> NewUpload:
    """Start a multipart upload. Send the file's Content-Type and metadata, but no body.

    While the upload is unfinished, the same `Idempotency-Key` returns it again.
    """


@route("PUT", "/v1/buckets/<bucket>/uploads/<rest:key>")
def put_stream(bucket: str, key: str, query: PutQuery) -> StoredFileJson:
    """Store a stream of unknown length.

    Up to `max_request_bytes`, this is the PUT of a file. Of a longer stream, send exactly one
    byte more. All but that byte then become part 1 of a new multipart upload.
    """


@route("GET", "/v1/buckets/<bucket>/uploads")
def list_uploads(bucket: str, query: UploadsQuery) -> UploadPage:
    """List the unfinished multipart uploads."""


@route("PUT", "/v1/buckets/<bucket>/parts/<rest:key>")
def put_part(bucket: str, key: str, query: PartQuery) -> StoredPart:
    """Store or replace a part. Its ETag is its MD5."""


@route("GET", "/v1/buckets/<bucket>/parts/<rest:key>")
def list_parts(bucket: str, key: str, query: UploadId) -> StoredParts:
    """List the parts of a multipart upload."""


@route("POST", "/v1/buckets/<bucket>/parts/<rest:key>")
def complete_upload(
    bucket: str, key: str, query: CompletionQuery, body: ChosenParts
) -> StoredFileJson:
    """Complete a multipart upload, which stores the file."""


@route("DELETE", "/v1/buckets/<bucket>/parts/<rest:key>", "The upload and its parts were deleted.")
def delete_upload(bucket: str, key: str, query: UploadId) -> None:
    """Abort a multipart upload."""
