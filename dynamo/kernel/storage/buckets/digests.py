"""Hashes of bucket states, by which members compare their tables."""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import blake2b

import msgspec

from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.storage.disk.engine import View
from dynamo.kernel.storage.row_codec import BUCKET, FORMAT, SEAL_BYTES, STATE

_SUM_MARK = "#"
"""Distinguishes a sum of digests from the sequential digest of releases before 0.7.0."""

_COMMON_FIELDS = Bucket.__struct_fields__.index("data_generation")
"""The number of bucket fields in releases before 0.5.0."""

_BLANK_STATE = msgspec.msgpack.encode(Bucket(""))
_COMMON_BLANK_STATE = msgspec.msgpack.encode(msgspec.structs.astuple(Bucket(""))[:_COMMON_FIELDS])
_DEFAULT_TAIL = _BLANK_STATE[len(_COMMON_BLANK_STATE) :]
"""The encoding of the later fields if they have their defaults."""


def digest_state(state: Bucket) -> int:
    return int.from_bytes(blake2b(_encode_for_digest(state), digest_size=8).digest())


def format_sum_digest(digest_sum: int) -> str:
    """Return the digest of a table from the sum of its states' digests."""
    return f"{_SUM_MARK}{digest_sum >> 4:015x}"


def is_sum_digest(digest: str) -> bool:
    return digest.startswith(_SUM_MARK)


def compute_legacy_digest(view: View, resident_states: Mapping[str, Bucket]) -> str:
    """Return the digest of the table as releases before 0.7.0 compute it. This reads all rows."""
    hasher = blake2b(digest_size=8)
    states = {name.encode(): state for name, state in resident_states.items()}
    for row, data in view.scan("buckets", b""):
        # Decoding and encoding each tombstone would take several times as long.
        is_plain = data.endswith(_DEFAULT_TAIL) and data.startswith(_BLANK_STATE[:1], SEAL_BYTES)
        if is_plain and row not in states:
            hasher.update(
                FORMAT + _COMMON_BLANK_STATE[:1] + data[SEAL_BYTES + 1 : -len(_DEFAULT_TAIL)]
            )
        elif state := states.get(row) or STATE.decode_intact(row, data):
            hasher.update(_encode_for_digest(state))
    return hasher.hexdigest()


def _encode_for_digest(state: Bucket) -> bytes:
    """Encode a bucket state for hashing, compatibly with older releases where they can exist."""
    if state.retains_deleted_data:
        return BUCKET.encode(state)
    return FORMAT + msgspec.msgpack.encode(msgspec.structs.astuple(state)[:_COMMON_FIELDS])
