"""The hash that assigns a key to a partition, in nodes and in partition-aware clients."""

from functools import lru_cache
from hashlib import blake2b

POSITION_CACHE_SIZE = 1024
"""The size of the cache of key hashes."""


def position(bucket_id: bytes, key: bytes) -> bytes:
    """Return a key's 8-byte position in the hash space.

    Only the part before the first NUL is hashed, and client keys contain none. Internal records
    such as upload parts append a NUL and a suffix, which co-locates them with their file.
    """
    return blake2b(bucket_id + key.partition(b"\0")[0], digest_size=8).digest()


@lru_cache(maxsize=POSITION_CACHE_SIZE)
def partition_of(bucket_id: bytes, key: bytes, partitions: int) -> int:
    """Return the partition of a key. These are the top bits of its `position`."""
    return (int.from_bytes(position(bucket_id, key)) * partitions) >> 64
