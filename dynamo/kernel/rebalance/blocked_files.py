"""Names the file that a transfer or a handover waits for."""

from __future__ import annotations

from dynamo.kernel.model.formats.versions import NULL, version_id_of
from dynamo.kernel.model.record import RecordId
from dynamo.kernel.repair.partition_sync import RepairContext

BLOCKED_ADVICE = (
    "The transfer resumes once that is fixed. If the file is permanently unreadable, "
    "restore it from a backup, store it again or delete it. To abandon a failed disk or node, "
    "take it offline and then remove it."
)


def describe_file(context: RepairContext, record_id: RecordId) -> str:
    """Return the name of a record's file for a message, with its version if it has one."""
    bucket = context.records.buckets.by_id.get(record_id[0])
    key = record_id[1].decode(errors="replace")
    name = key.partition("\0")[0]
    version = version_id_of(key)
    path = repr(name if bucket is None else f"{bucket.name}/{name}")
    return path if version in ("", NULL) else f"{path} (version {version})"
