"""The shared exception hierarchy, grouped by the party at fault.

    DynamoError
    ├── CallersFault    the request is wrong, and sending it again does not help
    ├── Unavailable     the request is right, and may succeed later
    ├── PeerFault       another node failed
    └── StorageFault    this node's disk failed

An error that only one part or feature raises is defined there, as a subclass of one of these.
Each class has its own code and status, so no table lists them. `str(error)` is the error message.

`dynamo.kernel.wire.error_codec` names the few errors that a node can act on when a peer sends them.
Any other arrives as `PeerProtocolError`.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager


class DynamoError(Exception):
    """The base class of all errors that this package raises on purpose."""

    code = "internal"
    """The stable error code in API responses."""

    subject = ""
    """What the error is about, where a client acts on that and the code does not say it."""

    http_status: int | None = None
    """None for an error that must never reach a client. If it does, it counts as a bug."""

    http_headers: tuple[tuple[bytes, bytes], ...] = ()
    """Headers that every API adds to the error response."""

    advice = ""
    """A sentence that every API adds to the message. Unlike that, no other message quotes it."""

    is_rejection = False
    """True if the request certainly changed nothing. Only code that covers all steps of a request
    can know that, so the class of an error never implies it."""


@contextmanager
def marking_rejections(unless: Callable[[], bool] = lambda: False) -> Iterator[None]:
    """Mark errors as rejections, `unless` the request has begun to make its change."""
    try:
        yield
    except DynamoError as error:
        error.is_rejection = not unless()
        raise


class CallersFault(DynamoError):
    """A request that cannot be carried out as it was sent."""

    http_status = 400


class BadRequest(CallersFault):
    """An invalid part of a request. `code` says which kind of part."""

    def __init__(self, code: str, detail: str, http_status: int = 400, subject: str = "") -> None:
        super().__init__(detail)
        self.subject = subject
        self.code = code
        self.http_status = http_status


class ClientLeft(BadRequest):
    """The client disconnected before its write was applied.

    The write is dropped, because the client may since have sent a newer one through another node.
    """

    def __init__(self) -> None:
        super().__init__(
            "client_left",
            "The client closed the connection, or its sending side, before the change was made, "
            "so nothing was changed. Keep both open until the response arrives.",
        )


class AccessDenied(CallersFault):
    """A request that this client may not make. `code` says why."""

    http_status = 403

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(detail)
        self.code = code


class NoSuchBucket(CallersFault):
    code = "no_such_bucket"
    http_status = 404

    def __init__(self, bucket: str) -> None:
        super().__init__(f"There is no bucket named {bucket!r}.")
        self.bucket = bucket


class NoSuchFile(CallersFault):
    code = "no_such_file"
    http_status = 404

    def __init__(self, bucket: str, key: str) -> None:
        super().__init__(f"Bucket {bucket!r} has no file named {key!r}.")
        self.bucket = bucket
        self.key = key


class NoSuchVersion(CallersFault):
    """The file exists, but the requested version does not."""

    code = "no_such_version"
    http_status = 404


class LockChanged(CallersFault):
    """The version was not deleted, because its lock changed at the same time."""

    code = "lock_changed"
    http_status = 409


class BucketExists(CallersFault):
    code = "bucket_exists"
    http_status = 409

    def __init__(self, bucket: str, advice: str = "") -> None:
        super().__init__(f"A bucket named {bucket!r} already exists. {advice}".rstrip())
        self.bucket = bucket


class TooManyBuckets(CallersFault):
    """Creating a bucket would exceed the setting `limits.NAME`.

    `owner_phrase` begins the message, such as "The cluster has".
    """

    code = "too_many_buckets"

    def __init__(self, owner_phrase: str, limit: int, name: str) -> None:
        super().__init__(
            f"{owner_phrase} {limit} buckets already, which is the limit. Delete one, or ask the "
            f"operator to raise limits.{name}."
        )


class SettingsFull(CallersFault):
    """A new bucket, grant or bucket setting would exceed `limits.settings_bytes`.

    `owner_phrase` qualifies the buckets in the message, such as "of the cluster".
    """

    code = "settings_full"
    http_status = 507

    def __init__(self, owner_phrase: str) -> None:
        super().__init__(
            f"The buckets {owner_phrase}, with their settings and permissions, have reached their "
            "memory limit on each node. Delete some, or ask the operator to raise "
            "limits.settings_bytes."
        )


class FileExists(CallersFault):
    code = "file_exists"
    http_status = 409

    def __init__(self, bucket: str, key: str, advice: str = "Choose another name.") -> None:
        super().__init__(f"Bucket {bucket!r} already has a file named {key!r}. {advice}")


class PreconditionFailed(CallersFault):
    """A condition of a request, such as `If-Match`, that does not hold for the file."""

    code = "precondition_failed"
    http_status = 412


class ResultReplaced(CallersFault):
    """A retried request had already succeeded, and its result has since been overwritten."""

    code = "replaced"
    http_status = 409

    def __init__(self) -> None:
        super().__init__(
            "This request was already carried out once, and a newer write has replaced its result "
            "since. Nothing was changed this time."
        )


class NoSuchMember(CallersFault):
    code = "no_such_member"
    http_status = 404

    def __init__(self, member: str) -> None:
        super().__init__(f"The ring has no member named {member!r}.")
        self.subject = member


class OperationRefused(CallersFault):
    """An operation, such as a ring change, that conflicts with the cluster's current state."""

    http_status = 409

    def __init__(self, code: str, detail: str, subject: str = "") -> None:
        super().__init__(detail)
        self.subject = subject
        self.code = code


class BucketMigrating(CallersFault):
    """Only `dynamo migrate` can change the bucket's files until its migration is finished."""

    code = "bucket_migrating"
    http_status = 409

    def __init__(self, bucket: str) -> None:
        super().__init__(
            f"The bucket {bucket!r} is read-only, because its migration from another store is "
            "unfinished. An operator ends it with `dynamo migrate URL --finish`, or with "
            "`dynamo migrate --abandon`."
        )


class MigrationRunEnded(CallersFault):
    """The migration is over, or a later run of `dynamo migrate` has taken its place."""

    code = "migration_run_ended"
    http_status = 409

    def __init__(self, *, is_replaced: bool = False) -> None:
        super().__init__(
            "A later run of `dynamo migrate` has taken over. Run one at a time."
            if is_replaced
            else "The migration has been finished or abandoned, and can change nothing more."
        )


class TooLarge(CallersFault):
    """A body, a field or a batch, named by `label`, with more than `limit` bytes."""

    code = "too_large"
    http_status = 413

    def __init__(self, label: str, limit: int, receiver: str = "this node") -> None:
        super().__init__(f"The {label} is larger than the {limit} bytes {receiver} accepts.")


class MetadataTooLarge(TooLarge):
    subject = "metadata"


class TooManyVersions(CallersFault):
    """A write would add a sibling to a file that already has too many."""

    code = "too_many_versions"
    http_status = 409

    def __init__(self, count: int) -> None:
        super().__init__(
            f"This file already has {count} siblings, because clients wrote it with outdated "
            "contexts. Read the file and send the context of that response with your write, "
            "which then replaces the siblings you have read."
        )


class UnsupportedFeature(CallersFault):
    """A valid request for an unsupported feature."""

    code = "not_implemented"
    http_status = 501


class Unavailable(DynamoError):
    """A temporary failure. A retry may succeed."""

    http_status = 503


class QuorumNotMet(Unavailable):
    """Too few replicas responded in time."""

    code = "quorum_not_met"

    def __init__(self, operation: str, responded: int, needed: int, reason: str = "") -> None:
        suffix = f" ({reason})" if reason else ""
        # With too few nodes up, no request may have been sent at all.
        shortfall = f"only {responded} answered in time" if responded else "too few are available"
        replicas = "1 replica" if needed == 1 else f"{needed} replicas"
        super().__init__(f"The {operation} needs {replicas}, but {shortfall}{suffix}.")
        self.operation = operation
        self.responded = responded
        self.needed = needed
        self.reason = reason


class Overloaded(Unavailable):
    """The queue or budget named by `queue` is full."""

    code = "overloaded"

    def __init__(self, queue: str) -> None:
        super().__init__(f"This node is overloaded: its {queue} is full. Try again in a moment.")
        self.queue = queue


class NotReady(Unavailable):
    """The node has not joined its cluster yet, or temporarily cannot serve requests."""

    code = "not_ready"


class TooFewVotes(Unavailable):
    """The ring cannot change until members that are down are started, replaced or removed."""

    code = "too_few_votes"


class PeerFault(DynamoError):
    """A failure of another node, which `peer` names if it is known."""

    code = "peer_fault"
    http_status = 503

    def __init__(self, peer: str, detail: str) -> None:
        super().__init__(f"{peer}: {detail}" if peer else detail)
        self.peer = peer
        self.detail = detail


class PeerUnreachable(PeerFault):
    """A peer did not respond. `sent` is False only if it certainly never received the request."""

    code = "peer_unreachable"

    def __init__(self, peer: str, detail: str, sent: bool = True) -> None:
        super().__init__(peer, detail)
        self.sent = sent


class PeerProtocolError(PeerFault):
    """A peer's response violates the protocol."""

    code = "peer_broke_protocol"


class PeerOfOtherCluster(PeerProtocolError):
    """A peer has another `cluster.name`."""


class PeerRefused(PeerProtocolError):
    """A peer rejected an operation as unknown or too large. Retrying does not help."""

    code = "peer_refused"


class StorageFault(DynamoError):
    """A local disk operation failed."""

    code = "storage_fault"
    http_status = 500


class StorageFull(StorageFault):
    code = "storage_full"
    http_status = 507
    advice = "`dynamo doctor` shows an administrator what holds the space, and how to free it."

    def __init__(self, detail: str = "This node's disk is full.") -> None:
        super().__init__(detail)


class MissingChunks(StorageFault):
    """A record that refers to chunks, named by `digests`, that are not on this node's disk."""

    code = "missing_chunks"

    def __init__(self, digests: tuple[bytes, ...]) -> None:
        super().__init__(f"This node lacks chunks of the record ({len(digests)}).")
        self.digests = digests


class UnreadableContent(MissingChunks):
    """No node could supply a chunk of the file that a client reads or copies."""

    def __str__(self) -> str:
        return (
            "No reachable node has an intact replica of a part of this file. `dynamo status` "
            "lists nodes that are down, and corruption that cannot be repaired."
        )


class Corrupt(StorageFault):
    """Stored bytes that do not match their digest or their format."""

    code = "corrupt"
