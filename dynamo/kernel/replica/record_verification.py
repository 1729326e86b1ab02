"""Serves `RecordsVerify` requests, after which the sender may drop its copies."""

from collections.abc import Callable, Sequence
from functools import partial

from dynamo.errors import Corrupt
from dynamo.kernel.model.record import EMPTY, Record, RecordId
from dynamo.kernel.model.size_limits import estimate_record_size
from dynamo.kernel.storage.disk.engine import View
from dynamo.kernel.storage.records import bodies, row_keys
from dynamo.kernel.storage.records.record_rows import RECORDS, load_row
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.records.row_repair import read_from_device
from dynamo.kernel.wire.peer_messages import RecordsVerify, RecordsVerifyReply

RECORDS_MAX = 256
READ_BYTES = 2 * 1024 * 1024
"""A reply ends after `RECORDS_MAX` records, or once this much was read."""


async def verify_records(
    records: RecordStore, share: Callable[[], float], op: RecordsVerify
) -> RecordsVerifyReply:
    """Read records from the device. `share` returns this node's background time budget."""
    intact_records = await read_from_device(records, partial(_read_intact, op.keys[:RECORDS_MAX]))
    return RecordsVerifyReply(intact_records, share())


def _read_intact(record_ids: Sequence[RecordId], view: View) -> tuple[Record, ...]:
    intact_records: list[Record] = []
    size = 0
    for bucket_id, key in record_ids:
        row = row_keys.row_key(bucket_id, key)
        try:
            record = bodies.load_bodies(view, RECORDS, row, load_row(view, RECORDS, row, key))
        except Corrupt:
            record = EMPTY  # The sender follows up with a `Read`, which starts the repair.
        intact_records.append(record.strip())
        size += estimate_record_size(record)
        if size >= READ_BYTES:
            break
    return tuple(intact_records)
