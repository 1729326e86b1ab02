"""Who must have a record before this member drops it. The tasks and the gate both ask here."""

from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.record import Record, RecordId
from dynamo.kernel.storage.records.record_store import RecordStore


def needs_owner(records: RecordStore, record_id: RecordId, record: Record) -> bool:
    """Return False if a record is empty, or its bucket is gone."""
    return record.has_history() and record_id[0] in records.buckets.by_id


def has_left(view: ClusterView, name: str) -> bool:
    """Return True if a member is no longer in the layout."""
    return view.layout.version > 0 and not view.layout.has_member(name)


def list_cleanup_owners(view: ClusterView, partition: int, copies: int) -> tuple[str, ...]:
    """Return the members that take over a partition, or () if this member has to keep it.

    If an owner leaves the ring, the pending owners need the records too.
    """
    owners = view.ring.owners(partition, copies)
    pending_ring = view.second_ring or view.ring
    future_owners = pending_ring.owners(partition, copies)
    live_owners = [name for name in owners if name not in view.layout.removed]
    if not live_owners or view.name in (*owners, *future_owners):
        return ()
    is_stable = all(map(pending_ring.has_member, owners))
    return owners if is_stable else tuple(dict.fromkeys([*live_owners, *future_owners]))


def list_all_owners(
    view: ClusterView, records: RecordStore, record_id: RecordId
) -> tuple[str, ...]:
    """Return a key's owners in both rings."""
    copies = records.buckets.copies_of(record_id[0], view.ring.copies)
    owners: list[str] = []
    for ring in filter(None, (view.ring, view.second_ring)):
        owners += ring.owners(ring.partition(*record_id), copies)
    return tuple(dict.fromkeys(owners))


def list_future_owners(
    view: ClusterView, records: RecordStore, record_id: RecordId
) -> tuple[str, ...]:
    """Return a key's owners after the present ring change, or () if there is no change."""
    ring = view.second_ring if view.layout.stage == "coming" else view.ring
    if view.layout.stage == "steady" or ring is None:
        return ()
    copies = records.buckets.copies_of(record_id[0], ring.copies)
    return ring.owners(ring.partition(*record_id), copies)
