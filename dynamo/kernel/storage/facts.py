"""Facts: the single values that a node stores in table `meta`, each with a checksum."""

from __future__ import annotations

from functools import lru_cache

from dynamo.errors import Corrupt
from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.row_codec import META


def read_fact(view: View, key: bytes) -> bytes | None:
    """Return a value that the node has stored in `meta`, or None. Raises `Corrupt`."""
    data = view.get("meta", key)
    return None if data is None else _unseal(key, data)


def read_sound_fact(view: View, key: bytes) -> bytes:
    """Return a value that the node can do without, or b"" if it is missing or corrupt."""
    try:
        return read_fact(view, key) or b""
    except Corrupt:
        return b""


@lru_cache(maxsize=64)
def _unseal(key: bytes, data: bytes) -> bytes:
    """Check and return a stored value. Each write reads some that hardly ever change."""
    return bytes(META.unseal(key, data))


def write_fact(txn: Transaction, key: bytes, said: bytes) -> None:
    """Store a value in `meta` with a checksum, inside a job."""
    txn.put("meta", key, META.seal(key, said))
