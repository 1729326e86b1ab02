"""The errors that several parts of this package use, grouped by who can do something about them.

    DynamoError
    ├── CallersFault    the request is wrong, and sending it again does not help
    ├── Unavailable     the request is right, and may succeed later
    ├── PeerFault       another node failed
    └── StorageFault    this node's disk failed

An error that only one part or feature raises is defined there, as a subclass of one of these.
Each class has its own code and status, so no table lists them. `str(error)` is the text for people.

`dynamo.kernel.wire.error_codec` names the few errors that a node can act on when a peer sends them.
Any other arrives as `PeerBroke`.
"""

from __future__ import annotations


class DynamoError(Exception):
    """The base class of all errors that this package raises on purpose."""

    code = "internal"
    """The word that clients can rely on."""

    http_status: int | None = None
    """None for an error that must never reach a client. If it does, it counts as a bug."""

    http_headers: tuple[tuple[bytes, bytes], ...] = ()
    """Headers that the answer with this error has in all APIs."""


class CallersFault(DynamoError):
    """A request that cannot be carried out as it was sent."""

    http_status = 400


class BadRequest(CallersFault):
    """An invalid part of a request. `code` says which kind of part."""

    def __init__(self, code: str, detail: str, http_status: int = 400) -> None:
        super().__init__(detail)
        self.code, self.http_status = code, http_status


class ClientLeft(BadRequest):
    """A change whose client has gone.

    The client would not learn of the change, and may have sent a newer one through another node
    since.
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
        self.bucket, self.key = bucket, key


class NoSuchVersion(CallersFault):
    """The id of a version that an existing file does not have."""

    code = "no_such_version"
    http_status = 404


class BucketExists(CallersFault):
    code = "bucket_exists"
    http_status = 409

    def __init__(self, bucket: str) -> None:
        super().__init__(f"A bucket named {bucket!r} already exists.")
        self.bucket = bucket


class TooManyBuckets(CallersFault):
    """A new bucket although there are as many as the setting `limits.NAME` allows.

    `whose` begins the message, such as "The cluster has".
    """

    code = "too_many_buckets"

    def __init__(self, whose: str, limit: int, name: str) -> None:
        super().__init__(
            f"{whose} {limit} buckets already, which is the limit. Delete one, or ask the "
            f"operator to raise limits.{name}."
        )


class SettingsFull(CallersFault):
    """A new bucket, right or setting of a bucket for which the nodes have no memory left.

    `whose` says which buckets take too much, such as "of the cluster".
    """

    code = "settings_full"
    http_status = 507

    def __init__(self, whose: str) -> None:
        super().__init__(
            f"The buckets {whose}, with their settings and permissions, have reached their memory "
            "limit on each node. Delete some, or ask the operator to raise limits.settings_bytes."
        )


class FileExists(CallersFault):
    code = "file_exists"
    http_status = 409

    def __init__(self, bucket: str, key: str) -> None:
        super().__init__(
            f"Bucket {bucket!r} already has a file named {key!r}. POST /update/file/ replaces it."
        )


class PreconditionFailed(CallersFault):
    """A condition of a request, such as `If-Match`, that does not hold for the file."""

    code = "precondition_failed"
    http_status = 412


class Replaced(CallersFault):
    """A repeated request that was carried out before and whose result was replaced since."""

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


class Refused(CallersFault):
    """A change of the ring that is not possible now. `code` says why, the text also what to do."""

    http_status = 409

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(detail)
        self.code = code


class TooLarge(CallersFault):
    """A body, a field or a batch, named by `what`, with more than `limit` bytes."""

    code = "too_large"
    http_status = 413

    def __init__(self, what: str, limit: int) -> None:
        super().__init__(f"The {what} is larger than the {limit} bytes this node accepts.")


class TooManyVersions(CallersFault):
    """A write that would add a version to a file with `count` concurrent versions."""

    code = "too_many_versions"
    http_status = 409

    def __init__(self, count: int) -> None:
        super().__init__(
            f"This file already has {count} siblings, because clients wrote it with outdated "
            "contexts. Read the file and send the context of that response with your write, "
            "which then replaces the siblings you have read."
        )


class NotOffered(CallersFault):
    """A valid request for something that this store does not do."""

    code = "not_implemented"
    http_status = 501


class Unavailable(DynamoError):
    """An operation that the cluster cannot do now, but perhaps later."""

    http_status = 503


class QuorumNotMet(Unavailable):
    """An operation that too few replicas answered in time."""

    code = "quorum_not_met"

    def __init__(self, operation: str, answered: int, needed: int, why: str = "") -> None:
        tail = f" ({why})" if why else ""
        # Without an answer, it may be that none was asked, because too few nodes are up.
        got = f"only {answered} answered in time" if answered else "too few are available"
        replicas = "1 replica" if needed == 1 else f"{needed} replicas"
        super().__init__(f"The {operation} needs {replicas}, but {got}{tail}.")
        self.operation, self.answered, self.needed, self.why = operation, answered, needed, why


class Overloaded(Unavailable):
    """A request that found a queue or a budget full, which `queue` names."""

    code = "overloaded"

    def __init__(self, queue: str) -> None:
        super().__init__(f"This node is overloaded: its {queue} is full. Try again in a moment.")
        self.queue = queue


class NotReady(Unavailable):
    """A request to a node that has not joined its cluster yet, or that cannot serve now."""

    code = "not_ready"


class PeerFault(DynamoError):
    """A failure of another node, which `peer` names."""

    code = "peer_fault"
    http_status = 503

    def __init__(self, peer: str, detail: str) -> None:
        super().__init__(f"{peer}: {detail}")
        self.peer, self.detail = peer, detail


class PeerUnreachable(PeerFault):
    """A request that a peer did not answer.

    `sent` is False only if the peer certainly never received the request.
    """

    code = "peer_unreachable"

    def __init__(self, peer: str, detail: str, sent: bool = True) -> None:
        super().__init__(peer, detail)
        self.sent = sent


class PeerBroke(PeerFault):
    """An answer that breaks the protocol between nodes."""

    code = "peer_broke_protocol"


class PeerRefused(PeerBroke):
    """An operation that a peer does not know, or that is larger than it accepts.

    Sending it again does not help.
    """

    code = "peer_refused"


class StorageFault(DynamoError):
    """An operation that this node's disk could not do."""

    code = "storage_fault"
    http_status = 500


class StorageFull(StorageFault):
    code = "storage_full"
    http_status = 507

    def __init__(self, detail: str = "This node's disk is full.") -> None:
        super().__init__(detail)


class MissingChunks(StorageFault):
    """A record that refers to chunks, named by `digests`, that are not on this node's disk."""

    code = "missing_chunks"

    def __init__(self, digests: tuple[bytes, ...]) -> None:
        super().__init__(f"This node lacks chunks of the record ({len(digests)}).")
        self.digests = digests


class Corrupt(StorageFault):
    """Stored bytes that do not match their digest or their format."""

    code = "corrupt"
