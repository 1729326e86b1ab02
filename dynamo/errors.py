"""The errors that several parts of this package use, grouped by who can do something about them.

    DynamoError
    ├── CallersFault        the request is wrong, and sending it again does not help
    │   ├── BadRequest          an invalid name, number, header, context or body
    │   ├── AccessDenied        the client may not do this, or has not proved who it is
    │   ├── NoSuchBucket, NoSuchFile
    │   ├── BucketExists, BucketLocked, FileExists
    │   ├── PreconditionFailed  a condition that does not hold for the file
    │   ├── Replaced            a repeated request whose result was replaced since
    │   ├── PositionExpired     a position in a feed from which a reader cannot go on
    │   ├── NoSuchMember, NoSuchKey
    │   ├── Refused             a change of the ring that is not possible now
    │   ├── TooLarge            more bytes than this node accepts
    │   ├── TooManyVersions     more concurrent versions of a file than allowed
    │   ├── TooManyBuckets      more buckets of one access key, or of all, than allowed
    │   ├── SettingsFull        more settings and rights of buckets than allowed
    │   ├── BucketFull          more bytes in a bucket than it may have
    │   ├── ConcurrentVersions  several versions where the request needs a single one
    │   └── NotOffered          a valid request for something this store does not do
    ├── Unavailable         the request is right, and may succeed later
    │   ├── QuorumNotMet        too few replicas answered
    │   ├── Overloaded          a queue or a budget is full
    │   └── NotReady            this node cannot serve yet
    ├── PeerFault           another node failed
    │   ├── PeerUnreachable     it gave no answer
    │   └── PeerBroke           its answer breaks the protocol
    │       └── PeerRefused         it will never accept this operation
    └── StorageFault        this node's disk failed
        ├── StorageFull         it has no room
        ├── MissingChunks       a record refers to chunks that are not on it
        └── Corrupt             bytes on it do not match their digest or format

Errors of a single part, such as a wrong configuration, are defined there. `code` is the word that
clients can rely on, and `str(error)` is the text for people.
`dynamo.http.errors` maps errors to HTTP statuses. `dynamo.kernel.wire.error_codec` sends them
between nodes.
"""

from __future__ import annotations


class DynamoError(Exception):
    """The base class of all errors that this package raises on purpose."""

    code = "internal"


class CallersFault(DynamoError):
    """A request that cannot be carried out as it was sent."""


class BadRequest(CallersFault):
    """An invalid part of a request. `code` says which kind of part."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(detail)
        self.code = code


class AccessDenied(CallersFault):
    """A request that this client may not make. `code` says why."""

    asks_for_password = False
    """True if a browser should ask its user for a name and a password."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(detail)
        self.code = code


class NoSuchBucket(CallersFault):
    code = "no_such_bucket"

    def __init__(self, bucket: str) -> None:
        super().__init__(f"There is no bucket named {bucket!r}.")
        self.bucket = bucket


class NoSuchFile(CallersFault):
    code = "no_such_file"

    def __init__(self, bucket: str, key: str) -> None:
        super().__init__(f"Bucket {bucket!r} has no file named {key!r}.")
        self.bucket, self.key = bucket, key


class BucketExists(CallersFault):
    code = "bucket_exists"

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
            f"{whose} {limit} buckets already, and may have no more. Delete one, or ask the "
            f"operator to raise limits.{name}."
        )


class SettingsFull(CallersFault):
    """A new bucket, right or setting of a bucket for which the nodes have no memory left.

    `whose` says which buckets take too much, such as "of the cluster".
    """

    code = "settings_full"

    def __init__(self, whose: str) -> None:
        super().__init__(
            f"The buckets {whose}, with their settings and rights, take all the memory that they "
            "may take on each node. Delete some, or ask the operator to raise "
            "limits.settings_bytes."
        )


class BucketFull(CallersFault):
    """A file that would make a bucket larger than its `max_bytes`."""

    code = "bucket_full"

    def __init__(self, bucket: str, max_bytes: int) -> None:
        super().__init__(
            f"The bucket {bucket!r} may have {max_bytes} bytes, and would have more with this file."
        )


class BucketLocked(CallersFault):
    code = "bucket_locked"

    def __init__(self, bucket: str) -> None:
        super().__init__(
            f"Files in the bucket {bucket!r} may be locked. Delete all their versions through S3 "
            "first, as far as their locks allow it."
        )
        self.bucket = bucket


class FileExists(CallersFault):
    code = "file_exists"

    def __init__(self, bucket: str, key: str) -> None:
        super().__init__(
            f"Bucket {bucket!r} already has a file named {key!r}. POST /update/file/ replaces it."
        )
        self.bucket, self.key = bucket, key


class PreconditionFailed(CallersFault):
    """A condition of a request, such as `If-Match`, that does not hold for the file."""

    code = "precondition_failed"


class Replaced(CallersFault):
    """A repeated request that was carried out before and whose result was replaced since."""

    code = "replaced"

    def __init__(self) -> None:
        super().__init__(
            "This request was already carried out once, and a newer write has replaced its result "
            "since. Nothing was changed this time."
        )


class PositionExpired(CallersFault):
    """A position in a feed from which a reader cannot go on. `why` is a sentence."""

    code = "position_expired"

    def __init__(self, why: str) -> None:
        super().__init__(
            f"{why} Begin again with after=0, which reports all files that are there. Take the "
            "others for deleted."
        )


class NoSuchKey(CallersFault):
    code = "no_such_key"

    def __init__(self, key_id: str) -> None:
        super().__init__(f"There is no access key {key_id!r}.")


class NoSuchMember(CallersFault):
    code = "no_such_member"

    def __init__(self, member: str) -> None:
        super().__init__(f"The ring has no member named {member!r}.")
        self.member = member


class Refused(CallersFault):
    """A change of the ring that is not possible now. `code` says why, the text also what to do."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(detail)
        self.code = code


class TooLarge(CallersFault):
    """A body, a field or a batch, named by `what`, with more than `limit` bytes."""

    code = "too_large"

    def __init__(self, what: str, limit: int) -> None:
        super().__init__(f"The {what} is larger than the {limit} bytes this node accepts.")
        self.what, self.limit = what, limit


class TooManyVersions(CallersFault):
    """A write that would add a version to a file with `count` concurrent versions."""

    code = "too_many_versions"

    def __init__(self, count: int) -> None:
        super().__init__(
            f"This file already has {count} concurrent versions, because clients wrote it with "
            "outdated contexts. Read the file and send the context of that answer with your write, "
            "which then replaces the versions you have read."
        )
        self.count = count


class ConcurrentVersions(CallersFault):
    """A change of a file's tags or rights while the file has several concurrent versions."""

    code = "concurrent_versions"

    def __init__(self, bucket: str, key: str, count: int) -> None:
        super().__init__(
            f"{key!r} in bucket {bucket!r} has {count} concurrent versions. Write the file anew "
            "first, which replaces them."
        )


class NotOffered(CallersFault):
    """A valid request for something that this store does not do."""

    code = "not_implemented"


class Unavailable(DynamoError):
    """An operation that the cluster cannot do now, but perhaps later."""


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


class StorageFull(StorageFault):
    code = "storage_full"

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
