"""Stores which record rows have failed verification, in table `meta`.

The drive may only have misread such a row. Writing to its page would make the wrong bits permanent.
"""

from collections.abc import Iterator
from hashlib import blake2b

from dynamo.kernel.model.record import RecordId
from dynamo.kernel.storage.disk.engine import Transaction, View, scan_prefix
from dynamo.kernel.storage.facts import read_optional_fact, write_fact
from dynamo.kernel.storage.records.row_keys import BASE_BYTES

PREFIX = b"verdict:"
INTACT = b""
CORRUPT = b"c"
UNRECOVERABLE = b"u"


def read_verdict(view: View, table: str, bucket_id: bytes, key: bytes) -> bytes:
    return read_optional_fact(view, _verdict_row_key(table, bucket_id, key))[:1]


def put_verdict(txn: Transaction, table: str, bucket_id: bytes, key: bytes, verdict: bytes) -> None:
    if verdict == INTACT:
        txn.delete("meta", _verdict_row_key(table, bucket_id, key))
    else:
        write_fact(txn, _verdict_row_key(table, bucket_id, key), verdict + bucket_id + key)


def list_corrupt(view: View) -> Iterator[RecordId]:
    for row, _ in scan_prefix(view, "meta", PREFIX):
        if full_key := read_optional_fact(view, row)[1:]:
            yield full_key[:BASE_BYTES], full_key[BASE_BYTES:]


def _verdict_row_key(table: str, bucket_id: bytes, key: bytes) -> bytes:
    return PREFIX + blake2b(table.encode() + bucket_id + key, digest_size=16).digest()
