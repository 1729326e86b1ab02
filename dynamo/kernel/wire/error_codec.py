"""Converts exceptions to inter-node error replies and back."""

from dynamo.errors import (
    BucketExists,
    Corrupt,
    DynamoError,
    MissingChunks,
    NoSuchBucket,
    NotReady,
    Overloaded,
    PeerProtocolError,
    PeerRefused,
    QuorumNotMet,
    StorageFault,
    StorageFull,
)
from dynamo.kernel.wire.peer_messages import ErrorReply

RETRY_REPLY = ErrorReply("again", "The answers to this batch are too large for one message.")
"""Replaces a reply that did not fit into the message. The sender repeats the request in its next
batch."""


def encode_error(error: DynamoError) -> ErrorReply:
    if isinstance(error, MissingChunks):
        return ErrorReply(error.code, str(error), digests=error.digests)
    if isinstance(error, QuorumNotMet):
        return ErrorReply(
            error.code,
            str(error),
            numbers=(error.responded, error.needed),
            texts=(error.operation, error.reason),
        )
    if isinstance(error, Overloaded):
        return ErrorReply(error.code, str(error), texts=(error.queue,))
    if isinstance(error, BucketExists | NoSuchBucket):
        return ErrorReply(error.code, str(error), texts=(error.bucket,))
    return ErrorReply(error.code, str(error))


def decode_error(peer: str, reply: ErrorReply) -> DynamoError:
    if reply.code == MissingChunks.code:
        return MissingChunks(reply.digests)
    if reply.code == QuorumNotMet.code and len(reply.numbers) == 2 and len(reply.texts) == 2:
        return QuorumNotMet(reply.texts[0], *reply.numbers, reply.texts[1])
    if reply.code == Overloaded.code and reply.texts:
        return Overloaded(f"{peer}'s {reply.texts[0]}")
    if reply.code == PeerRefused.code:
        return PeerRefused(peer, reply.detail)
    for bucket_error in (BucketExists, NoSuchBucket):
        if reply.code == bucket_error.code and reply.texts:
            return bucket_error(reply.texts[0])
    for error_type in (StorageFull, Corrupt, NotReady, StorageFault):
        if reply.code == error_type.code:
            return error_type(f"{peer}: {reply.detail}")
    return PeerProtocolError(peer, reply.detail)
