"""Reads and writes *facts*: individual checksummed values in table `meta`."""

from functools import lru_cache

from dynamo.errors import Corrupt
from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.row_codec import META

INODE_KEY = b"file"
"""The `meta` key for the database file's last known inode."""

RELEASE = b"release"
"""The `meta` key for the release that created the data directory. It may be missing."""

STORE_EPOCH = b"store epoch"
"""The `meta` key for the incarnation and the store epoch."""


def read_fact(view: View, key: bytes) -> bytes | None:
    """Return a value that the node has stored in `meta`, or None. Raises `Corrupt`."""
    data = view.get("meta", key)
    return None if data is None else _unseal_fact(key, data)


def read_optional_fact(view: View, key: bytes) -> bytes:
    """Return an optional value from `meta`, or b"" if it is missing or corrupt."""
    try:
        return read_fact(view, key) or b""
    except Corrupt:
        return b""


@lru_cache(maxsize=64)
def _unseal_fact(key: bytes, data: bytes) -> bytes:
    """Verify a value's checksum. Cached, because every write reads the same few values."""
    return bytes(META.unseal(key, data))


def write_fact(txn: Transaction, key: bytes, value: bytes) -> None:
    """Store a value in `meta` with a checksum, inside a job."""
    txn.put("meta", key, META.seal(key, value))
