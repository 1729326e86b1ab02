"""The arguments and results of the coordinator's operations.

The HTTP APIs translate requests into these types and results back into HTTP.
`dynamo.kernel.coordinator.coordinator.Coordinator` has the operations.

Three places can set the replication options n, r and w. The request comes first, then the bucket's
properties, then the cluster's defaults. `resolve_options` combines them:

- A ring with fewer than n members stores as many copies as it has members.
- r and w of a bucket or of the defaults are reduced to that number as well.
- A request that itself asks for more nodes than the ring has fails with `QuorumNotMet`.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Mapping
from functools import lru_cache
from typing import Any, Literal, Protocol, TypeVar

import attrs
import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from dynamo.errors import BadRequest, DynamoError, NotReady, QuorumNotMet, Replaced
from dynamo.features.versioning.rules.file_versions import FileVersion
from dynamo.kernel.hosts import spoken_member
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.documents import Documents
from dynamo.kernel.model.record import Context, Record, Version
from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.ring.preference_list import PreferenceList

SOON_S = 2.0
"""Seconds after a read for which a change may depend on it."""

T = TypeVar("T")


class ByteSource(Protocol):
    """A request body that is read while it arrives."""

    @property
    def length(self) -> int | None:
        """Return the announced length in bytes, or None if the client did not announce it."""

    async def read(self, size: int) -> bytes:
        """Return the next `size` bytes, fewer at the end of the body, and b"" after it.

        The client can send more only while somebody reads, so a slow reader slows the client down.
        Raises `BadRequest("incomplete_body")` if the client stopped before the end.
        """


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
    """Called when the whole body was read. Returns further metadata, and under `etag` another ETag
    than the usual one."""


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


@attrs.frozen(kw_only=True)
class ListEntry:
    """A file in a listing."""

    key: str
    size: int
    etag: str
    modified_ms: int
    """Wall-clock time of the write, in milliseconds since 1970."""
    content_type: str = ""
    meta: Mapping[str, str] = attrs.field(factory=dict)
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


@attrs.frozen(kw_only=True)
class VersionPage:
    """A page of a listing of all versions, ordered by key, and the newest first for each key."""

    versions: tuple[FileVersion, ...]
    prefixes: tuple[str, ...]
    next: tuple[str, str] | None
    """The key and the version's id after which the next page begins, None if this is the last one.
    The id is empty after a common prefix."""


class Attempt(msgspec.Struct, frozen=True):
    """A try of a request that the client may repeat if it gets no answer."""

    write: bytes
    """The id that all tries of the request share, `RETRY_KEY_BYTES` long."""
    first: bool = False
    """True if the client says that this is its first try, so no earlier answer is looked for."""
    is_retry: bool = False
    """True if the client says that it has tried before. Many clients say neither."""


def never_leaves() -> bool:
    """Return False, because the client still waits. This is the default for `left`."""
    return False


def require_client(client_left: Callable[[], bool]) -> None:
    """Raise `BadRequest` if the client has gone.

    The client would not learn of the change, and may have sent a newer one through another node
    since.
    """
    if client_left():
        raise BadRequest(
            "client_left",
            "The client closed the connection, or its sending side, before the change was made, so "
            "nothing was changed. Keep both open until the answer arrives.",
        )


def require_reachable(preference: PreferenceList, w: int) -> None:
    """Raise `QuorumNotMet` if so many nodes are down that `w` of them cannot store a write."""
    for half in preference.by_ring:
        if len(half.targets) < min(w, len(half.owners)) and not half.more_fallbacks:
            raise QuorumNotMet("write", 0, w, f"down: {', '.join(map(spoken_member, half.missed))}")


def to_the_end(work: Coroutine[Any, Any, T]) -> Deferred[T]:
    """Return a Deferred for the result of `work`, which goes on if the Deferred is cancelled.

    The Deferred of a request is cancelled when its client leaves.
    """
    answer: Deferred[T] = Deferred()

    def ended(result: T | Failure) -> None:
        if not answer.called:
            answer.callback(result)  # type: ignore[arg-type]
        elif isinstance(result, Failure):
            result.trap(DynamoError)

    Deferred.fromCoroutine(work).addBoth(ended)
    return answer


def require_recent_read(
    clock: IReactorTime, client_left: Callable[[], bool] = never_leaves, began: float | None = None
) -> Callable[[], bool]:
    """Return a function to use in place of `left` for a change that depends on an earlier read.

    The function raises `NotReady` from `SOON_S` seconds after the read began. This process may have
    been stopped since the read, and the file may have changed. `began` is the time of the read on
    the `clock`, None if it begins now.
    """
    until = (clock.seconds() if began is None else began) + SOON_S

    def has_left() -> bool:
        if clock.seconds() > until:
            raise NotReady("The file may have changed since this node has read it. Try again.")
        return client_left()

    return has_left


Count = int | Literal["quorum"]


@attrs.frozen(kw_only=True)
class QuorumOptions:
    """The replication options that apply to one request."""

    n: int
    """The number of copies."""
    kept: int
    """The copies that stay. If a request asks for more than its bucket does, the last ones of its
    `n` nodes delete theirs once the others have the file. So they may lack files that exist."""
    r: int
    """The replicas that must answer a read."""
    w: int
    """The replicas that must acknowledge a write."""
    strict: bool
    """True if only owners count, and no fallbacks."""
    keeps_latest: bool
    """True if the bucket keeps only the newest version (`conflicts: latest`), no siblings."""
    timeout: float
    """Seconds until the request fails."""
    copies: int = 0
    """The copies that the bucket asks for, even if the ring has fewer members."""
    is_exact: bool = False
    """True if the bucket and the request rely on majorities of the owners alone. Reads and writes
    of a file then have one order that explains all answers, and writes may have conditions."""

    @property
    def listed(self) -> int:
        """Return among how many nodes `r` are chosen for a listing.

        Nodes whose copies do not stay are asked only if the request wants more answers than there
        are others.
        """
        return min(self.n, max(self.kept, self.r))


class Defaults(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster's replication defaults, from `replication` and `limits` in the configuration."""

    n: int = 3
    r: Count = "quorum"
    w: Count = "quorum"
    quorum: Literal["sloppy", "strict"] = "sloppy"
    timeout: float = 10.0
    """Seconds until a request fails, at most."""


@lru_cache(maxsize=256)
def resolve_options(
    options: RequestOptions,
    properties: BucketProperties,
    defaults: Defaults,
    members: int,
    operation: str,
) -> QuorumOptions:
    """Return the options that apply to a request on a ring with so many `members`.

    Raises `QuorumNotMet` if the request asks for more nodes than the ring has, because more may
    join. Raises `BadRequest` if it asks for more answers than copies, because that can never work.
    """
    _check(options, options.n or properties.n)
    for asked in (options.n, options.r, options.w):
        if isinstance(asked, int) and asked > members:
            raise QuorumNotMet(operation, 0, asked, f"the ring has {members} members")
    n = min(options.n or properties.n or defaults.n, members)
    _check(options, n)
    quorum = options.quorum or properties.quorum or defaults.quorum
    copies = properties.n or defaults.n
    r, w = (
        _count(options.r, properties.r, defaults.r, n),
        _count(options.w, properties.w, defaults.w, n),
    )
    counts = (r if operation == "read" else w, _count(None, properties.w, defaults.w, n))
    is_strict = quorum == "strict" == (properties.quorum or defaults.quorum)
    is_exact = is_strict and n == min(copies, members) and min(counts) >= majority(n)
    return QuorumOptions(
        n=n,
        kept=min(n, copies),
        r=r,
        w=w,
        copies=copies,
        is_exact=is_exact and properties.conflicts == "latest",
        strict=quorum == "strict",
        keeps_latest=properties.conflicts == "latest",
        timeout=min(options.timeout or defaults.timeout, defaults.timeout),
    )


def _check(options: RequestOptions, n: int | None) -> None:
    """Refuse a request that wants more answers than there are copies."""
    for name, asked in (("r", options.r), ("w", options.w)):
        if n is not None and isinstance(asked, int) and asked > n:
            detail = f"{name} is {asked}, but there are {n} copies. Use at most {n}, or a larger n."
            raise BadRequest("bad_parameter", detail)


def _count(asked: Count | None, bucket: Count | None, default: Count, n: int) -> int:
    if isinstance(asked, int):
        return asked
    chosen = asked or bucket or default
    return majority(n) if chosen == "quorum" else min(chosen, n)


class WriteOrder(msgspec.Struct, frozen=True):
    """A write or delete by a client, as `WriteCoordinator` carries it out."""

    bucket_id: bytes
    key: bytes
    draft: Version | None
    """The version to store, None for a delete."""
    context: Context | None
    """The versions that the client has seen, and that the write replaces. None means all that the
    node that gives the dot holds, and for a delete all that a read shows."""
    quorum: QuorumOptions
    attempt: Attempt | None = None
    """The client's retry key, None if the client will not send the request again."""
    client_left: Callable[[], bool] = never_leaves
    """A function that returns True once the client has gone. Its write must then not take
    effect."""
    after: int = 0
    """A stamp that the new version's stamp must exceed."""
    is_new_key: bool = False
    """True if nobody can have written this key before."""

    @property
    def competes_by_stamp(self) -> bool:
        """Return True if the version needs a higher stamp than those that the owners hold."""
        return self.quorum.keeps_latest and not self.is_new_key

    @property
    def write(self) -> bytes:
        """Return the id of the write. It is empty for a delete that the client does not repeat."""
        if self.draft is not None:
            return self.draft.write
        return b"" if self.attempt is None else self.attempt.write

    def result(self, record: Record, acks: Mapping[str, Context], node: str) -> WriteResult:
        """Return the answer for the client when the nodes in `acks` have stored `record`.

        `node` is the node that gave the version its dot. Raises `Replaced` if this write was done
        before and a newer one has replaced it.
        """
        made: Version | None = None
        if self.draft is not None:
            made = record.version_of(self.draft.write)
            # A change of notes may have been joined to another state of the same version.
            if made is None and not self.draft.stamp:
                raise Replaced
        return WriteResult(
            coordinator=node,
            clocks=dict(acks),
            replicas=tuple(acks),
            context=record.context,
            version=made,
        )
