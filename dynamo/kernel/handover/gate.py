"""Decides when this member may drop its copy of data that has moved elsewhere.

Model
-----

Many tasks move data and then drop the source: the cleanup after a ring change, hinted handoff, a
decommission, erasure coding. Any of them loses a file if it drops the last good copy. So they share
one set of checks. A task chooses what to move, but the functions that erase a moved copy demand a
*receipt* (`dynamo.kernel.model.receipts`), and only `HandoverGate` issues receipts.

For a record, the task calls `begin`, and has the returned verifier check the other copies:

1. The record. An owner has committed it, or has read it back from its disk.
2. The chunks. The owners have read them against their digests, and were sent those that failed.
3. The fragments, if an owner has erasure-coded the file. Enough holders have read theirs. Full
   copies count only on other members that remain owners.

Verification takes time, so `release_records` then checks that the result still counts:

4. No hold for snapshots is active, and the layout is still that of the verification. Otherwise it
   raises `NotReady`.
5. The record has reached every member that needs it, and no verified owner has gone down since.
   Otherwise the receipt leaves it out. A record that this member no longer owns must have reached
   all owners. A fallback replica must have reached the target of its hint and the future owners.
   If that target has left, each owner needs the record or a new hint.

A receipt names the exact state that was verified, so a write that arrives meanwhile stays. The
other `release_` methods issue receipts for encoded files, purged buckets, restored set-aside files
and a member that leaves.

The hold is checked *after* the verification. Snapshots of several nodes are not simultaneous: if
the destination's precedes the copy, and the source's follows the drop, the file is in neither. The
operator therefore starts a hold before the first snapshot. A member that finds no hold knows that
the verified copy predates all snapshots (docs/internals/decisions/0025-snapshots-need-a-hold.md).

The gate does not decide what moves, or when, and it erases nothing itself. For a leaving member, it
trusts each drain to say whether it has finished. Data that a client has deleted needs no receipt,
but other evidence (docs/internals/erasing.md).

Example
-------

n4 has joined, and the owners of `cat.jpg` are now n2, n3 and n4. n1 still has its former replica.

1. The cleanup of n1 has n2 read the record back, and all three owners read the chunks. One chunk is
   corrupt on n4, so n1 sends its own, and n4 reads it again.
2. Meanwhile the operator has started a hold. `release_records` raises `HeldForSnapshots`, and n1
   keeps the file.
3. After the hold, the cleanup verifies the file again. n3 goes down just after it has answered, and
   may have lost its disk. The receipt leaves `cat.jpg` out, and n1 still keeps it.
4. n3 returns, and the third attempt yields a receipt for `cat.jpg`. n1 drops its replica.

tests/kernel/test_worked_examples.py checks these decisions of the gate.
"""

from collections.abc import Iterable, Set
from typing import Protocol

import attrs

from dynamo.errors import NotReady
from dynamo.kernel.background.snapshot_hold import HOLD_REASON, SnapshotHold
from dynamo.kernel.coordinator.extension_points import ErasureCodedReader
from dynamo.kernel.handover.owners import (
    has_left,
    list_all_owners,
    list_cleanup_owners,
    list_future_owners,
    needs_owner,
)
from dynamo.kernel.handover.verification import CopyVerifier, VerifiedCopy, require_layout
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.receipts import (
    AsideReceipt,
    BucketReceipt,
    FragmentReceipt,
    Receipt,
    TransferReceipt,
)
from dynamo.kernel.model.record import RecordId, Version
from dynamo.kernel.replica.read_dependencies import may_be_up
from dynamo.kernel.replica.transfer import FetchChunk, TransferThrottle
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.records.set_aside import CodedContent, SetAsideFile
from dynamo.kernel.wire.peer_messages import Merge

OWNERS_COPYING = "The new owners must copy and verify the data of the leaving member."


class HeldForSnapshots(NotReady):
    """No moved copy may be dropped until the hold for snapshots ends."""


class Drain(Protocol):
    """The handover of one kind of data by a leaving member."""

    def stay_reason(self) -> str:
        """Return why this node cannot leave yet, or ""."""


class DrainParticipant(Drain, Protocol):
    """Extension point for data besides records, such as fragments."""

    done: int
    """The number of items that are finished."""


class FragmentHolders(Protocol):
    """Implemented by `dynamo.features.erasure_coding.handover`."""

    async def verify(self) -> Set[CodedContent]:
        """Return the contents of which each holder has just written or read its fragment."""


@attrs.define(eq=False)
class HandoverGate:
    """The source of all receipts. Where it refuses one, it raises `NotReady` with the reason."""

    _view: ClusterView
    _records: RecordStore
    _hold: SnapshotHold
    _coded: ErasureCodedReader | None
    drained_data: list[DrainParticipant] = attrs.field(factory=list, init=False)

    _source_buckets: set[bytes] = attrs.field(factory=set, init=False)
    """The deleted buckets out of which this process has moved files."""

    def wait_reason(self) -> str:
        """Return why no receipt is issued now, or "". It spares tasks work that would be futile."""
        return HOLD_REASON if self._hold.is_active() else ""

    def begin(self, pace: TransferThrottle | None, *, is_departure: bool = False) -> CopyVerifier:
        """Return a verifier for the present layout."""
        view = self._view
        return CopyVerifier(view, self._records, self._coded, view.layout, pace, is_departure)

    def release_records(self, copies: Iterable[VerifiedCopy], *, hint_for: str = "") -> Receipt:
        """Allow dropping exactly those states of records that have reached all required owners.

        They are unowned records, or the fallback replicas for the member `hint_for`.
        An owner that has gone down while the rest of a batch was verified may have lost its copy.
        """
        self._require_no_hold()
        records = {}
        for copy in copies:
            require_layout(self._view, copy.layout)
            are_owners_up = all(may_be_up(self._view, owner) for owner in copy.owners)
            if are_owners_up and self._has_reached_owners(copy, hint_for):
                records[copy.record_id] = copy.record
        return Receipt(records)

    async def release_encoded(self, holders: FragmentHolders) -> FragmentReceipt:
        """Allow dropping the replicas and earlier fragments of what the holders verify."""
        self._require_no_hold()  # New fragments would only take space.
        contents = await holders.verify()
        self._require_no_hold()
        return FragmentReceipt(contents)

    async def move_to_successor(
        self, bucket_id: bytes, merge: Merge, pace: TransferThrottle, source: FetchChunk | None
    ) -> None:
        """Deliver a file of the deleted `bucket_id` to its owners in the bucket's successor."""
        self._source_buckets.add(bucket_id)
        await self.begin(pace).deliver_to_owners(merge, source)

    def release_bucket(self, bucket_id: bytes) -> BucketReceipt:
        """Allow freeing a purged bucket that this process has searched for files to move."""
        if bucket_id in self._source_buckets:
            self._require_no_hold()
            self._source_buckets.remove(bucket_id)
        return BucketReceipt(bucket_id)

    async def release_restored(
        self, file_id: bytes, file: SetAsideFile, live: Version
    ) -> AsideReceipt:
        """Allow dropping a set-aside file that a read of all owners has just returned as `live`."""
        record_id = (file.bucket_id, file.key)
        is_last_full_copy = live.coded and not file.version.coded
        if is_last_full_copy and (
            self._coded is None
            or await self._coded.count_spare_hosts(record_id, file.version, self.begin(None)) < 1
        ):
            raise NotReady(
                "The cluster has it erasure-coded, but lacks fragments, so this copy stays. Try "
                "again when the cluster is healthy, or export the file and upload it."
            )
        return self.countersign(file_id)

    def countersign(self, file_id: bytes) -> AsideReceipt:
        """Renew the receipt of the member that has restored a file, unless a hold is active."""
        self._require_no_hold()
        return AsideReceipt(file_id)

    def release_member(self, layout: Layout, records: Drain | None) -> TransferReceipt:
        """Allow the switch to the pending ring. `records` is None until a drain has begun."""
        require_layout(self._view, layout)
        self._require_no_hold()  # After the switch, a leaving member would take its data away.
        name = self._view.name
        reasons = []
        if all(member.name != name for member in layout.second_members):
            reasons += [source.stay_reason() for source in self.drained_data]
        if layout.is_decommissioning(name):
            reasons.append(OWNERS_COPYING if records is None else records.stay_reason())
        for reason in filter(None, reasons):
            raise NotReady(reason)
        return TransferReceipt(layout.version)

    def _has_reached_owners(self, copy: VerifiedCopy, hint_for: str) -> bool:
        if not needs_owner(self._records, copy.record_id, copy.record):
            return True
        if hint_for:
            recipients = self._list_hint_recipients(copy.record_id, hint_for)
            return {*copy.owners, *copy.other_owners}.issuperset(recipients)
        partition = self._view.ring.partition(*copy.record_id)
        copies = self._records.merkle_index.copies_of(copy.record_id[0])
        owners = list_cleanup_owners(self._view, partition, copies)
        return bool(owners) and set(copy.owners).issuperset(owners)

    def _list_hint_recipients(self, record_id: RecordId, target: str) -> tuple[str, ...]:
        if has_left(self._view, target):
            return list_all_owners(self._view, self._records, record_id)
        return target, *list_future_owners(self._view, self._records, record_id)

    def _require_no_hold(self) -> None:
        if reason := self.wait_reason():
            raise HeldForSnapshots(reason)
