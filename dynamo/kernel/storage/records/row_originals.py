"""Recognizes the record that a corrupt row held, by what is left of the row."""

from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.disk.engine import View
from dynamo.kernel.storage.records import bodies, record_rows, row_keys
from dynamo.kernel.storage.row_codec import PACKED_FORMAT, RECORD_ROWS, ROW_FORMAT, SEAL_BYTES


def is_original(view: View, bucket_id: bytes, key: bytes, record: Record) -> bool:
    """Return True if `record` has the checksum or the content of each corrupt row of a key."""
    row = row_keys.row_key(bucket_id, key)
    versions = tuple(map(bodies.strip_long_body, record.versions))
    row_record = Record(record.context, versions, record.replaced)
    row_format = PACKED_FORMAT if bodies.has_body_rows(row_record) else ROW_FORMAT

    def is_match(table: str) -> bool:
        remains = record_rows.read_verified(view, table, bucket_id, key).corrupt_bytes
        data = RECORD_ROWS[table].encode(row, row_record, row_format)
        return (
            remains is None
            or remains[:SEAL_BYTES] == data[:SEAL_BYTES]
            or remains[SEAL_BYTES:] == data[SEAL_BYTES:]
        )

    return all(map(is_match, record_rows.TABLES))
