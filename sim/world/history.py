"""The client-side history of a run, against which the oracle checks the cluster.

Each write has an id, `wNUMBER`, repeated throughout its body, so any byte range identifies its
write. Multi-chunk bodies share their first chunk, to exercise deduplication.

Times are virtual seconds. `r`, `w` and `quorum` are None where the bucket's defaults apply.
"""

from collections import Counter
from typing import Literal

import attrs
from blake3 import blake3

from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES

LATE_EXECUTION_S = 1.0
"""How long a node may still execute a request after the client's disconnect has reached it."""

WriteOutcome = Literal["open", "acked", "refused", "unknown"]
"""The outcome of a write, as far as its client knows it.

- "open": the client still waits.
- "acked": the write was acknowledged.
- "refused": the write was not executed and never will be.
- "unknown": the write may have been executed, or may still be.
"""

FileId = tuple[str, str]
"""A bucket and a key."""


def format_file_id(file: FileId) -> str:
    """Format a file as "bucket/key", truncating long keys."""
    return f"{file[0]}/{file[1][:40]}"


@attrs.define(eq=False)
class ClientDisconnect:
    """A client's disconnect after a timeout. Its request cannot arrive later than the
    disconnect."""

    arrived_at: float = float("inf")
    """When the disconnect reached the node's machine; infinity until then."""

    previous: ClientDisconnect | None = None
    """The disconnect of the previous attempt at the same request."""

    @property
    def last_arrived_at(self) -> float:
        """The time after which no attempt can reach a node."""
        if self.previous is None:
            return self.arrived_at
        return max(self.arrived_at, self.previous.last_arrived_at)


@attrs.define(eq=False)
class Write:
    """A write or a delete, as its client sent it."""

    id: str
    bucket: str
    key: str
    client: int
    coordinator: str
    started_at: float
    is_delete: bool = False

    covered_writes: frozenset[str] | None = None
    """Ids of the writes covered by the causal context. None without a context; empty for a
    create."""

    context: str = ""

    w: int | None = None
    quorum: str | None = None

    body: bytes = b""
    etag: str = ""
    outcome: WriteOutcome = "open"

    ended_at: float = 0.0
    """When the client received the response or timed out."""

    status: int = 0
    """The HTTP status, or 0 without a response."""

    version: str = ""
    """The version id from the response, or ""."""

    is_superseded: bool = False
    """True if a write whose context covers this one may have been executed."""

    was_retried: bool = False
    """True if the client may have retried before recording the outcome."""

    resend_count: int = 0
    """Number of later resends, outside the idempotency window."""

    is_idempotent_resend: bool = False
    """True if resent within the idempotency window, which must not create another version."""

    request: bytes = b""
    disconnect: ClientDisconnect | None = None

    precondition: str | None = None
    """The precondition: the id of the write that must be current, or "" if no file may exist."""

    @property
    def file(self) -> FileId:
        return (self.bucket, self.key)

    @property
    def label(self) -> str:
        return f"{self.id} of {format_file_id(self.file)}"

    @property
    def acked_label(self) -> str:
        return f"{self.label}, acknowledged at {self.ended_at:.3f}"

    @property
    def attempt_count(self) -> int:
        """The number of attempts, each of which may create a version."""
        return 1 + self.was_retried + self.resend_count

    @property
    def has_failed_precondition(self) -> bool:
        """True if the write's precondition failed."""
        return self.precondition is not None and self.status in (404, 412)

    @property
    def may_have_executed(self) -> bool:
        """Return True if the write may have been executed, or may still be."""
        return self.outcome != "refused"

    def execution_deadline(self) -> float:
        """Return the time after which no node can begin to execute the write."""
        if self.outcome == "open" or self.resend_count:
            return float("inf")
        return _execution_deadline(self.ended_at, self.outcome, self.disconnect)


@attrs.frozen
class ObservedRead:
    bucket: str
    key: str
    client: int
    coordinator: str
    started_at: float
    ended_at: float

    visible_writes: frozenset[str]
    """Ids of the writes whose versions the client received."""

    newest: bool = False
    """True if the response contained only the newest sibling."""

    r: int | None = None
    quorum: str | None = None

    @property
    def file(self) -> FileId:
        return (self.bucket, self.key)


@attrs.frozen
class ReadContext:
    """The causal context from a client's last read of a key."""

    context: str

    covered_writes: frozenset[str]
    """Ids of the writes that the context covers."""


@attrs.frozen
class Listing:
    """The complete list of the objects in a bucket, from all pages."""

    bucket: str
    coordinator: str
    started_at: float
    ended_at: float

    entries: tuple[tuple[str, str], ...]
    """(key, ETag) pairs. The ETag is empty if too few owners can read the file."""

    r: int | None = None
    quorum: str | None = None
    delimiter: str = ""

    folders: tuple[str, ...] = ()

    def folder_of(self, key: str) -> str:
        """Return the common prefix that covers a key, or "" if the key is listed individually."""
        return folder_of(key, self.delimiter)


def folder_of(key: str, delimiter: str) -> str:
    """Return a key up to the end of its first delimiter, or "" if it has none."""
    return key.partition(delimiter)[0] + delimiter if delimiter and delimiter in key else ""


@attrs.frozen
class VersionListing:
    """All versions of a file in a bucket with versioning."""

    file: FileId
    started_at: float
    ended_at: float

    etags: dict[str, str]
    """The ETag of each version by its id, "" for a delete marker."""


@attrs.define(eq=False)
class VersionRemoval:
    """A delete of one version by its id."""

    version_id: str
    etag: str
    started_at: float
    ended_at: float = float("inf")
    is_acked: bool = False


@attrs.frozen
class BucketChange:
    """An attempt to create or delete a bucket."""

    bucket: str
    is_delete: bool
    started_at: float
    ended_at: float
    outcome: WriteOutcome

    is_uncontended: bool = False
    """True if no other change of the same bucket was in progress at the same time."""

    disconnect: ClientDisconnect | None = None

    @property
    def execution_deadline(self) -> float:
        """The time after which no node can begin to execute the change."""
        return _execution_deadline(self.ended_at, self.outcome, self.disconnect)


def _execution_deadline(
    ended_at: float, outcome: WriteOutcome, disconnect: ClientDisconnect | None
) -> float:
    """Return the time after which a request can no longer take effect."""
    if disconnect is not None:  # An unanswered attempt may outlive a successful retry.
        return max(ended_at, disconnect.last_arrived_at) + LATE_EXECUTION_S
    return ended_at + LATE_EXECUTION_S if outcome == "unknown" else ended_at


@attrs.frozen
class RequestResult:
    """The result of one request of any kind."""

    kind: str
    """The operation type, one of `sim.clients.workload.KINDS`."""

    coordinator: str
    target: str
    """The bucket and the key."""

    started_at: float
    ended_at: float

    status: int
    """The HTTP status, or 0 without a response."""

    transport_error: str
    """The transport error (`Response.failed`), or ""."""

    timeout_s: float

    error_body: str = ""
    """The body of a 5xx response, otherwise ""."""

    stale: bool = False
    """True if the request was lost on a reused keep-alive connection."""

    uses_defaults: bool = False
    """True if the request used the default quorum and timeouts."""


class HistoryObserver:
    """An observer of completed client requests. The base class ignores all events."""

    def on_write(self, write: Write) -> None:
        """Observe a write that has completed or timed out."""

    def on_read(self, read: ObservedRead) -> None:
        """Observe the result of a read."""

    def on_listing(self, listing: Listing) -> None:
        """Observe a complete listing."""

    def on_bucket_change(self, change: BucketChange) -> None:
        """Observe a bucket creation or deletion that has completed or timed out."""

    def on_result(self, outcome: RequestResult) -> None:
        """Observe the result of any request."""

    def record_violation(self, invariant: str, message: str) -> None:
        """Report a response that violates an invariant."""

    def record_pass(self, invariant: str) -> None:
        """Count a response that satisfies an invariant."""


@attrs.define(eq=False)
class History:
    """Records all writes, reads and bucket changes, and passes each to `observer` on completion."""

    writes: dict[str, Write] = attrs.field(factory=dict)

    writes_by_file: dict[FileId, list[Write]] = attrs.field(factory=dict)
    """The writes of each key, in the order in which they began."""

    reads: dict[FileId, list[ObservedRead]] = attrs.field(factory=dict)
    """Each key's successful reads, in order of completion."""

    version_listings: dict[FileId, list[VersionListing]] = attrs.field(factory=dict)
    removals: dict[FileId, list[VersionRemoval]] = attrs.field(factory=dict)

    last_seen: dict[FileId, str] = attrs.field(factory=dict)
    """For each key, the id of the write that a client most recently read or stored."""

    by_etag: dict[str, Write] = attrs.field(factory=dict)

    changes: dict[str, list[BucketChange]] = attrs.field(factory=dict)
    """Completed creations and deletions, by bucket name."""

    pending_changes: Counter[str] = attrs.field(factory=Counter)
    """Number of creations and deletions in flight, by bucket name."""

    observer: HistoryObserver = attrs.field(factory=HistoryObserver)

    def begin_write(self, write: Write) -> None:
        if not write.is_delete and not write.etag:
            write.etag = etag_of(write.body)
        self.writes[write.id] = write
        self.writes_by_file.setdefault(write.file, []).append(write)
        if write.etag:
            self.by_etag[write.etag] = write

    def end_write(self, write: Write, now: float, outcome: WriteOutcome, status: int = 0) -> None:
        """Record the outcome of a write, as far as its client knows it."""
        write.ended_at = now
        write.outcome = outcome
        write.status = status
        if outcome == "acked" and not write.is_delete:
            self.last_seen[write.file] = write.id
        # A write with an unknown outcome may still supersede the versions in its context.
        for write_id in write.covered_writes or () if write.may_have_executed else ():
            self.writes[write_id].is_superseded = True
        self.observer.on_write(write)

    def add_read(self, read: ObservedRead) -> None:
        self.reads.setdefault(read.file, []).append(read)
        if read.visible_writes:
            self.last_seen[read.file] = min(read.visible_writes)
        self.observer.on_read(read)

    def begin_change(self, bucket: str) -> None:
        self.pending_changes[bucket] += 1

    def end_change(self, change: BucketChange) -> None:
        self.pending_changes[change.bucket] -= 1
        earlier_changes = self.changes.get(change.bucket, ())
        # An earlier change that timed out may still take effect.
        if not self.pending_changes[change.bucket] and not any(
            c.execution_deadline > change.started_at for c in earlier_changes
        ):
            change = attrs.evolve(change, is_uncontended=True)
        self.changes.setdefault(change.bucket, []).append(change)
        self.observer.on_bucket_change(change)


SHARED_CHUNK = b"the same in many bodies;" * (CHUNK_BYTES // 24 + 1)
"""Source of the first chunk, which all multi-chunk bodies share."""


def make_body(write_id: str, size: int) -> bytes:
    """Return the body of a write, which repeats the write's id.

    It has `size` bytes, or a few more if the id would not fit. If it is larger than a chunk, it
    begins with the chunk that all large bodies share.
    """
    line = f"{write_id}:{size};".encode()
    if size > CHUNK_BYTES:
        return SHARED_CHUNK[:CHUNK_BYTES] + make_body(write_id, size - CHUNK_BYTES)
    return (line * (size // len(line) + 1))[: max(size, len(line))]


def etag_of(body: bytes) -> str:
    return blake3(body).hexdigest()
