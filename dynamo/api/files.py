"""Storing, reading, listing, tagging and deleting files."""

from collections.abc import Sequence
from typing import Annotated, TypedDict

import msgspec
from msgspec import Meta

from .errors import PROBLEM_TYPE, ProblemDocument
from .fields import PageLimit, Prefix, ReadQuery, Timestamp, WriteQuery
from .limits import DOWNLOAD_NAME_CHARS_MAX, SIZE_DIGITS_MAX
from .locks import ListedLocks
from .route import Body, expected, route

LISTED_FILES_MAX = 1000


class SiblingJson(msgspec.Struct):
    """A sibling: one of several concurrently written values of a file."""

    id: str
    """The sibling's ID. Pass it as `?version=` under /v1 to get the content."""

    node: str
    modified: Timestamp
    size: int
    etag: str
    clock: dict[str, int]
    """The sibling's dot: the node that recorded the write, and that node's counter."""


class LinkedSibling(SiblingJson):
    """A sibling with its URL."""

    url: str
    """The download path. It returns 404 once a write has replaced this sibling."""


class StoredFileJson(msgspec.Struct):
    """The ID, size and ETag of the stored file."""

    id: str
    size: int
    etag: str


class SiblingsJson(msgspec.Struct):
    """The file has siblings, which this lists, newest first. It is also an error document."""

    versions: list[SiblingJson]
    context: str
    """The causal context. A write that sends it as `X-Dynamo-Context` replaces all siblings."""

    type: str = f"{PROBLEM_TYPE}siblings"
    title: str = "Conflict"
    status: int = 409
    detail: str = (
        "Concurrent writes have left several versions of this file. Read one with ?version=ID, or "
        "all with `Accept: multipart/mixed`. Then store the result with this context."
    )
    code: str = "siblings"


class ListedFileJson(msgspec.Struct, omit_defaults=True, gc=False):
    """A file in a listing. If it has siblings, the fields describe the newest."""

    key: str
    size: int
    etag: str
    modified: Timestamp
    unreadable: bool = False
    """True if none of the replicas that responded has the record, or the content is known to be
    lost. Only in the latter case are the other fields valid."""

    versions: int = 1
    """The number of siblings."""

    locks: ListedLocks | None = None
    """The object locks that protect the file, if any."""


class FilePageJson(msgspec.Struct):
    """A page of files and folders, ordered by the bytes of their names."""

    objects: list[ListedFileJson]
    prefixes: Sequence[str]
    """The folders, if the request has a delimiter."""

    next: str | None
    """The `start_after` for the next page, None on the last one."""


class FileListJson(Body):
    """The files to delete."""

    keys: Annotated[list[str], Meta(min_length=1, max_length=LISTED_FILES_MAX)]


class FailedDeleteJson(msgspec.Struct):
    """A file, and the error that its own DELETE would return."""

    key: str
    error: ProblemDocument


class DeletedFilesJson(msgspec.Struct):
    """The outcomes. Each file is in one of the two lists."""

    deleted: list[str]
    """The files that were deleted, or did not exist."""

    failed: list[FailedDeleteJson]


class FileTags(Body):
    """The tags of a file."""

    tags: dict[str, str]
    """Up to 10 key-value pairs."""

    seen: str | None = None
    """A token for the current content and tags. If you send it with a PUT, the request fails if
    either has changed."""


class KeepAttributes(TypedDict, total=False):
    keep_attributes: bool
    """Keep the tags and the encryption of the existing file."""


class PutQuery(WriteQuery, KeepAttributes):
    pass


class LimitedPutQuery(PutQuery, total=False):
    content_type: str
    """Store the file with this media type, and reject another Content-Type."""

    max_bytes: Annotated[
        int, Meta(ge=0, lt=10**SIZE_DIGITS_MAX), expected("a whole number of bytes")
    ]
    """Reject a larger file."""


class _Version(TypedDict, total=False):
    version: str
    """The ID of a sibling or of an object version."""


class GetQuery(_Version, ReadQuery, total=False):
    download_name: Annotated[str, Meta(min_length=1, max_length=DOWNLOAD_NAME_CHARS_MAX)]
    """Makes a browser save the file under this name. Not for anonymous clients."""


class _Folder(Prefix, total=False):
    delimiter: str
    """Groups names into common prefixes. Use `/` to list folders."""

    start_after: str
    """List names after this one. Pass `next` from the previous page."""


class ListQuery(_Folder, PageLimit, ReadQuery):
    pass


@route("GET", "/v1/buckets/<bucket>/tags/<rest:key>")
def get_tags(bucket: str, key: str) -> FileTags:
    """Get the tags of a file."""


@route("PUT", "/v1/buckets/<bucket>/tags/<rest:key>", "The tags were replaced.")
def put_tags(bucket: str, key: str, body: FileTags) -> None:
    """Replace the tags of a file, keeping its content and modification time."""


@route("DELETE", "/v1/buckets/<bucket>/objects")
def delete_objects(bucket: str, query: WriteQuery, body: FileListJson) -> DeletedFilesJson:
    """Delete up to 1,000 files.

    One file's error does not stop the others, so check `failed`. The status is 403 if the
    client may delete none of them. An invalid list deletes nothing.
    """


@route("PUT", "/v1/buckets/<bucket>/objects/<rest:key>")
def put_object(bucket: str, key: str, query: LimitedPutQuery) -> StoredFileJson:
    """Store a file.

    Without a context or a precondition, the write replaces all siblings known to the
    coordinator. Content-Type and any `X-Dynamo-Meta-NAME` headers are stored with the file.
    """


@route("DELETE", "/v1/buckets/<bucket>/objects/<rest:key>")
def delete_object(bucket: str, key: str, query: WriteQuery) -> None:
    """Delete a file."""


@route("GET", "/v1/buckets/<bucket>/objects/<rest:key>")
def get_object(bucket: str, key: str, query: GetQuery) -> bytes:
    """Read a file.

    The 404 for a file that is missing or deleted has an `X-Dynamo-Context` too. With siblings,
    a presigned URL or `download_name` returns the newest; its context excludes the others.
    """


@route("GET", "/v1/buckets/<bucket>/objects")
def list_objects(bucket: str, query: ListQuery) -> FilePageJson:
    """List the files of a bucket."""
