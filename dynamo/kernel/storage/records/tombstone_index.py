"""An index of purgeable owned records: tombstones, and records with long causal contexts.

Table `graves` is committed with the records and uses the row keys of `key_index`. Each value is a
format byte, the bucket id and the key. The row count is stored in `meta`.
"""

from collections.abc import Iterator

from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.facts import read_optional_fact, write_fact
from dynamo.kernel.storage.records import row_keys
from dynamo.kernel.storage.records.key_index import index_row
from dynamo.kernel.storage.records.superseded_contents import SUPERSEDED
from dynamo.kernel.storage.row_codec import FORMAT, RowCodec

TOMBSTONES = "graves"
COUNT_KEY = b"graves"

_STAMP_ROW = RowCodec(int, SUPERSEDED)


def update_tombstone_index(
    txn: Transaction, bucket_id: bytes, key: bytes, old: Record | None, new: Record
) -> None:
    """Update the tombstone index. `new` is `EMPTY` if deleted, and `old` None if corrupt."""
    is_purgeable = new.is_purgeable()
    if is_purgeable and not new.versions and old is not None and old.versions:
        row = _stamp_row(bucket_id, key)
        txn.put(SUPERSEDED, row, _STAMP_ROW.encode(row, old.newest_stamp()))
    if old is not None and old.is_purgeable() == is_purgeable:
        return
    index_key = index_row(bucket_id, key)
    if old is None and (txn.get(TOMBSTONES, index_key) is not None) == is_purgeable:
        return
    if is_purgeable:
        txn.put(TOMBSTONES, index_key, FORMAT + bucket_id + key)
    else:
        txn.delete(TOMBSTONES, index_key)
        txn.delete(SUPERSEDED, _stamp_row(bucket_id, key))
    write_fact(
        txn, COUNT_KEY, max(0, count_tombstones(txn) + (1 if is_purgeable else -1)).to_bytes(8)
    )


def read_deleted_stamp(view: View, bucket_id: bytes, key: bytes) -> int:
    """Return the newest timestamp of the record that a tombstone has replaced here, or 0.

    It is stored for tombstones without a version, in table `superseded`.
    """
    row = _stamp_row(bucket_id, key)
    return _STAMP_ROW.decode_intact(row, view.get(SUPERSEDED, row)) or 0


def _stamp_row(bucket_id: bytes, key: bytes) -> bytes:
    return b"a" + row_keys.row_key(bucket_id, key)


def count_tombstones(view: View) -> int:
    """Return how many tombstones and records with long contexts this node owns."""
    return int.from_bytes(read_optional_fact(view, COUNT_KEY))


def walk_tombstones(view: View, after: bytes = b"") -> Iterator[tuple[bytes, bytes, bytes]]:
    """Yield the entries after the row `after`, in order, as row key, bucket id and key."""
    for index_key, value in view.scan(TOMBSTONES, after + b"\x00" if after else b""):
        if value[:1] == FORMAT:
            full_key = value[1:]
            yield index_key, full_key[: row_keys.BASE_BYTES], full_key[row_keys.BASE_BYTES :]
