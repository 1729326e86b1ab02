"""The progress of each bucket's lifecycle scan, stored so that a restart does not repeat it."""

from contextlib import suppress
from hashlib import blake2b
from typing import NamedTuple

from dynamo.errors import Corrupt
from dynamo.features.lifecycle.rules import LIFECYCLE
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.storage.disk.engine import Transaction, View, scan_prefix
from dynamo.kernel.storage.row_codec import RowCodec

_PREFIX = b"lifecycle:"
_ROW = RowCodec(tuple[bytes, int, bytes | None], "meta")


class ScanCursor(NamedTuple):
    rules: bytes
    """The `rules_digest` for which this cursor is valid."""

    next_ms: int
    """When the next scan is due, in milliseconds since the epoch."""

    after: bytes | None
    """The key after which an unfinished scan resumes, or None if the scan has finished."""


def rules_digest(bucket: Bucket) -> bytes:
    return blake2b(bucket.properties.document(LIFECYCLE).encode(), digest_size=8).digest()


def read_cursors(view: View) -> dict[bytes, ScanCursor]:
    """Return the stored cursors by bucket id. Corrupt ones are skipped, which causes a new scan."""
    cursors = {}
    for row, data in scan_prefix(view, "meta", _PREFIX):
        with suppress(Corrupt):
            cursors[row.removeprefix(_PREFIX)] = ScanCursor(*_ROW.decode(row, data))
    return cursors


def write_cursor(txn: Transaction, bucket_id: bytes, cursor: ScanCursor | None) -> None:
    """Store a bucket's cursor, or delete it if `cursor` is None."""
    row = _PREFIX + bucket_id
    if cursor is None:
        txn.delete("meta", row)
    else:
        txn.put("meta", row, _ROW.encode(row, cursor))
