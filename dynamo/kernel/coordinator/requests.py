"""The argument and result types of `Coordinator`, which the HTTP APIs translate."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Literal, Protocol

import attrs
import msgspec

from dynamo.errors import ResultReplaced
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.conditions import Condition
from dynamo.kernel.model.documents import Documents
from dynamo.kernel.model.record import Context, Record, Version
from dynamo.runtime.byte_source import ByteSource


class RequestOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Per-request replication options. None selects the bucket's or cluster's default."""

    n: int | None = None
    """The replication factor."""
    r: int | Literal["quorum"] | None = None
    """Number of replicas that must respond to a read."""
    w: int | Literal["quorum"] | None = None
    """Number of replicas that must make a write durable before it is acknowledged."""
    quorum: Literal["sloppy", "strict"] | None = None
    """`strict` if only owners count, `sloppy` if fallbacks count as well."""
    timeout: float | None = None
    """Seconds until the request fails. The cluster's default is the upper limit."""
    brief: bool = False
    """Whether a read may omit long chunk lists. `Coordinator.stream` fetches them on demand."""
    migration_run: str = ""
    """The id of the migration's run that makes the request (`migration_guard`), or ""."""


STRICT = RequestOptions(quorum="strict")
"""Request options for a strict quorum, in which fallbacks do not count."""


class Upload(msgspec.Struct, frozen=True, kw_only=True):
    """A body to store, with its headers."""

    body: ByteSource
    content_type: str = ""
    meta: Mapping[str, str] = {}
    """User metadata, returned with the file."""
    notes: Mapping[str, str] = {}
    """Mutable metadata, such as tags, which can change without rewriting the file."""
    in_chunks: bool = False
    """True if even a small body is stored in chunks, so that other files can share them."""
    has_large_chunks: bool | None = None
    """Whether the body gets large chunks. By default, its length decides."""
    key: bytes | None = None
    """The customer's encryption key, b"" for the cluster's key, or None for the bucket's
    default."""
    encrypt: Callable[[bytes], bytes] | None = None
    """Encrypts the next bytes of the body."""
    is_counted: bool = False
    """True if the bytes already count towards the bucket's quota."""
    is_plain: bool = False
    """True to bypass the bucket's default encryption."""
    is_new_key: bool = False
    """True if the key contains a fresh unique id, so there is no earlier version to supersede."""
    describe: Callable[[], dict[str, str]] | None = None
    """Returns extra metadata after the body is read. Its `etag` entry replaces the default ETag."""


class WriteResult(msgspec.Struct, frozen=True, kw_only=True):
    """An acknowledged write or delete."""

    coordinator: str
    """The node that issued the version's dot, or the receiving node if no dot was needed."""
    clocks: Mapping[str, Context]
    """For each replica that acknowledged, its context for the key after the write."""
    replicas: tuple[str, ...]
    """The replicas that acknowledged, in order of arrival."""
    context: Context
    """The context to send with a later write that replaces this one."""
    version: Version | None
    """The stored version, None for a delete."""
    version_id: str = ""
    """The new version's id in a versioned bucket, otherwise ""."""
    is_repeated: bool = False
    """True if an earlier attempt of the request created the version."""


class ReadResult(msgspec.Struct, frozen=True, kw_only=True):
    """The merged responses of R replicas to a read of one key."""

    bucket: Bucket
    key: str
    coordinator: str
    """The node that received the request."""
    replicas: tuple[str, ...]
    """The replicas that count towards R, in order of arrival."""
    record: Record
    """The merged record. Without `siblings()` the file does not exist, but a later write should
    still send its `context`. `Coordinator.stream` fetches any omitted content."""
    clocks: Mapping[str, Context]
    """The causal context of each replica that responded."""
    version_id: str = ""
    """The id of the version read from a versioned bucket, otherwise ""."""
    bucket_id: bytes = b""
    """The id under which fragments are stored, if `bucket` may stand in for a purged one."""


class ListEntry(msgspec.Struct, frozen=True, gc=False):
    """A file in a listing."""

    key: str
    size: int
    etag: str
    modified_ms: int
    """Unix time of the write, in milliseconds."""
    content_type: str = ""
    meta: Mapping[str, str] = {}
    """The metadata of the file, as in `Version.meta`."""
    versions: int = 1
    """The number of siblings. The other fields describe the newest one."""
    notes: Documents = ()
    """The file's mutable metadata, as in `Version.notes`."""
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
    suspects: tuple[str, ...] = ()
    """The files of which a node has found a version to be lost. `find_lost` checks them."""


class Attempt(msgspec.Struct, frozen=True):
    """One attempt of a request that has an idempotency key."""

    write: bytes
    """The write id shared by all attempts, `IDEMPOTENT_ID_BYTES` long."""
    first: bool = False
    """True if the client marks this as its first attempt, which skips the search for earlier
    ones."""
    is_retry: bool = False
    """True if the client marks this as a retry. Many clients set neither this nor `first`."""
    accepts_replaced: bool = False
    """True if a retry succeeds even though its first attempt has been overwritten. A client that
    does not know of its load balancer's retries would take `ResultReplaced` for a failure."""


def never_disconnects() -> bool:
    """Report the client as still connected. This is the default `client_left` callback."""
    return False


class ReceivedContent(Protocol):
    """A body that no record refers to yet (`bodies.uploads.ReceivedBody`)."""

    @property
    def draft(self) -> Version: ...

    @property
    def keepers(self) -> Sequence[str]: ...

    async def wait_until_stored(self) -> None: ...


class PutRequest(msgspec.Struct, frozen=True):
    """A file for `Coordinator.put` to store."""

    bucket_name: str
    key: str
    upload: Upload
    options: RequestOptions
    context: Context | None = None
    """The causal context to supersede. None means all versions on the node that issues the dot."""
    before_write: Callable[[ReceivedContent], Awaitable[Context | None]] | None = None
    """Runs once the body has been received. It may raise, or return a context that came after the
    body."""
    expect: Literal["any", "absent", "present"] = "any"
    """Checked by a quorum read, so concurrent writes may both pass it."""
    condition: Condition | None = None
    """A linearizable precondition, which replaces the context."""
    attempt: Attempt | None = None
    """The client's idempotency key, if it sent one."""
    client_left: Callable[[], bool] = never_disconnects
    """Returns True once the client has disconnected, in which case the write is abandoned."""
    author: str = ""
    """The author, from `encode_author`."""


def reject_replaced_retry(attempt: Attempt | None) -> None:
    """Raise `ResultReplaced` for a retry whose result was overwritten, unless it accepts that."""
    if attempt is None or not attempt.accepts_replaced:
        raise ResultReplaced
