"""The arguments and results of the coordinator's operations.

The HTTP APIs translate requests into these types and results back into HTTP.
`dynamo.kernel.coordinator.coordinator.Coordinator` has the operations.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Literal

import attrs
import msgspec

from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.documents import Documents
from dynamo.kernel.model.record import Context, Record, Version
from dynamo.runtime.byte_source import ByteSource


class RequestOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Replication options of one request. None means that the bucket or the cluster decides."""

    n: int | None = None
    """The number of copies."""
    r: int | Literal["quorum"] | None = None
    """The replicas that must answer a read."""
    w: int | Literal["quorum"] | None = None
    """The replicas that must have a write on disk before the client is answered."""
    quorum: Literal["sloppy", "strict"] | None = None
    """`strict` if only owners count, `sloppy` if fallbacks count as well."""
    timeout: float | None = None
    """Seconds until the request fails. The cluster's default is the upper limit."""
    brief: bool = False
    """True if a read only serves to describe or `stream` its versions. Those in chunks may then be
    stripped."""


STRICT = RequestOptions(quorum="strict")
"""The options of a request for which only owners count."""


class Upload(msgspec.Struct, frozen=True, kw_only=True):
    """A body to store, with its headers."""

    body: ByteSource
    content_type: str = ""
    meta: Mapping[str, str] = {}
    """The client's own metadata, returned with the file."""
    notes: Mapping[str, str] = {}
    """Metadata that clients may change later, without writing the file again."""
    in_chunks: bool = False
    """True if even a small body is stored in chunks, so that other files can share them."""
    key: bytes | None = None
    """The key that the client wants to encrypt the body with, b"" for the cluster's key. None means
    the bucket's default."""
    encrypt: Callable[[bytes], bytes] | None = None
    """Encrypts the next bytes of the body."""
    is_counted: bool = False
    """True if the bytes are a part of their bucket's size already."""
    is_plain: bool = False
    """True if the body is stored as it is, even if the bucket encrypts files by default."""
    describe: Callable[[], dict[str, str]] | None = None
    """Called when the whole body was read. Returns further metadata, and under `etag` the ETag. The
    usual one is then not computed."""


class WriteResult(msgspec.Struct, frozen=True, kw_only=True):
    """An acknowledged write or delete."""

    coordinator: str
    """The node that gave the version its dot, or the entry node if the operation needed no dot."""
    clocks: Mapping[str, Context]
    """For each replica that acknowledged, its context for the key after the write."""
    replicas: tuple[str, ...]
    """The replicas that acknowledged, in the order of their answers."""
    context: Context
    """The context to send with a later write that replaces this one."""
    version: Version | None
    """The stored version, None for a delete."""
    version_id: str = ""
    """Id of the new version in a bucket that keeps all versions, "" elsewhere."""
    is_repeated: bool = False
    """True if an earlier try of the request has made the version."""


class ReadResult(msgspec.Struct, frozen=True, kw_only=True):
    """The merged answer of R replicas to a read of one key."""

    bucket: Bucket
    key: str
    coordinator: str
    """The node that took the request."""
    replicas: tuple[str, ...]
    """The replicas that count towards R, in the order of their answers."""
    record: Record
    """The merged record. `record.siblings()` are the versions to show. If there are none, the file
    does not exist, but a write should still send `record.context`. Some versions may lack their
    bytes, which `Coordinator.stream` fetches."""
    clocks: Mapping[str, Context]
    """The context of each replica that answered."""
    version_id: str = ""
    """Id of the version that was read in a bucket that keeps all versions, "" elsewhere."""


class ListEntry(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A file in a listing."""

    key: str
    size: int
    etag: str
    modified_ms: int
    """Wall-clock time of the write, in milliseconds since 1970."""
    content_type: str = ""
    meta: Mapping[str, str] = {}
    """The metadata of the file, as in `Version.meta`."""
    versions: int = 1
    """The number of siblings. The other fields describe the newest one."""
    notes: Documents = ()
    """The notes of the file, as in `Version.notes`."""
    is_readable: bool = True
    """False if only the key is known, because too few owners can read the file's record. The file
    may also have been deleted."""


@attrs.frozen(kw_only=True)
class Page:
    """A page of a listing, ordered by the UTF-8 bytes of the keys."""

    objects: tuple[ListEntry, ...]
    prefixes: tuple[str, ...]
    """The common prefixes, each of which stands for all keys that begin with it."""
    next: str | None
    """The `start_after` for the next page, None if this is the last one."""


class Attempt(msgspec.Struct, frozen=True):
    """A try of a request that the client may repeat if it gets no answer."""

    write: bytes
    """The id that all tries of the request share, `RETRY_KEY_BYTES` long."""
    first: bool = False
    """True if the client says that this is its first try, so no earlier answer is looked for."""
    is_retry: bool = False
    """True if the client says that it has tried before. Many clients say neither."""
