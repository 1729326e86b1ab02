"""Hashes of bucket states, by which members compare their tables."""

from hashlib import blake2b

import msgspec

from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.storage.row_codec import BUCKET, FORMAT

_COMMON_FIELDS = Bucket.__struct_fields__.index("data_generation")
"""The number of fields that are hashed of a state that retains no deleted data."""


def digest_state(state: Bucket) -> int:
    return int.from_bytes(blake2b(_encode_for_digest(state), digest_size=8).digest())


def format_sum_digest(digest_sum: int) -> str:
    """Return the digest of a table from the sum of its states' digests."""
    return f"#{digest_sum >> 4:015x}"


def _encode_for_digest(state: Bucket) -> bytes:
    """Encode a bucket state for hashing. Members compare the result, and the index stores it."""
    if state.retains_deleted_data:
        return BUCKET.encode(state)
    return FORMAT + msgspec.msgpack.encode(msgspec.structs.astuple(state)[:_COMMON_FIELDS])
