"""The peer messages of disk salvage."""

from dynamo.kernel.model.formats.fragments import Fragment
from dynamo.kernel.wire.message import PeerRequest
from dynamo.kernel.wire.peer_messages import CHUNK_LISTS, ChunksReply


class ChunksUnused(PeerRequest[ChunksReply], frozen=True, tag=151):
    """Ask which of these chunks no record or fragment of the peer refers to."""

    lane = CHUNK_LISTS

    digests: tuple[bytes, ...]


class AdoptFragment(PeerRequest[ChunksReply], frozen=True, tag=152):
    """Store a fragment whose surviving chunks were sent before. The reply has the missing ones."""

    lane = CHUNK_LISTS

    bucket_id: bytes
    fragment: Fragment

    def payload_bytes(self) -> int:
        return 40 * (len(self.fragment.chunks) + len(self.fragment.parity))


MESSAGES = (ChunksUnused, AdoptFragment)
