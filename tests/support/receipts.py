"""Receipts for tests of the storage layer, in which no other member verifies anything."""

from dynamo.kernel.model.receipts import Receipt
from dynamo.kernel.storage.records.record_rows import HELD, read_stored


def drop_delivered_hints(records, target, actor, hints):
    """Drop hints as if their target had verified the present fallback replicas."""
    view = records.engine.view()
    record_ids = [(hint.bucket_id, hint.key) for hint in hints]
    receipt = Receipt({each: read_stored(view, HELD, *each).record for each in record_ids})
    return records.drop_hints(target, actor, hints, receipt)
