"""One pass of an outdated node over its records, for deletes of which no journal has evidence.

A record that a witness lacks was probably deleted and purged, but may be the last copy of a write.
So it is set aside: neither served nor erased.
"""

from collections import Counter
from enum import Enum, auto
from functools import partial, reduce
from itertools import islice

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.errors import NotReady
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.isolated_writes import has_isolated_write
from dynamo.kernel.model.outdated_records import is_safe_to_keep
from dynamo.kernel.model.record import EMPTY, Record
from dynamo.kernel.rebalance.witnesses import WitnessPanel
from dynamo.kernel.replica.fan_out import query_members
from dynamo.kernel.replica.read_dependencies import may_be_up
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.records import hints, proposal_rows, record_rows, row_keys
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.records.set_aside import set_aside
from dynamo.kernel.wire.peer_messages import Read
from dynamo.runtime.outcomes import gather_results

BATCH = 128
REPLY_TIMEOUT_S = 30.0


class RecordVerdict(Enum):
    """What becomes of a record."""

    KEEP = auto()
    UNVERIFIED = auto()
    """No witness exists, so the record is kept although it may have been deleted."""
    SET_ASIDE = auto()
    WAIT = auto()
    """Only a member that is down, or the operator, can tell whether the record was deleted."""
    RETRY = auto()
    """An owner that is up did not respond, or still expects writes from a third member."""


@attrs.define(eq=False, repr=False)
class RecordReviewer:
    """Compares local records with those of their keys' other owners."""

    view: ClusterView
    records: RecordStore
    clock: IReactorTime
    witnesses: WitnessPanel

    gap_stamp: float
    """The timestamp up to which purges are unknown: 0 if all are known, infinite if none is."""

    has_lost_sole_deletes: bool
    """True if this node has lost deletes in buckets with one replica, where no witness exists."""

    fallbacks: dict[RecordVerdict, RecordVerdict]
    """The verdicts that replace `WAIT` and `RETRY`, if any."""

    verdicts: Counter[RecordVerdict] = attrs.field(factory=Counter)

    unverified_buckets: set[str] = attrs.field(factory=set)
    """The names of the buckets with records that could not be verified."""

    is_stopped: bool = False

    async def run(self) -> None:
        """Review doubtful records. Raises `DynamoError` if the store fails or the node stops."""
        records = self.records
        while self.gap_stamp and await records.submit(proposal_rows.delete_batch, frees_space=True):
            continue  # An old proposal could be applied again, now that its tombstone is purged.
        for table in record_rows.TABLES:
            for bucket_id in sorted(records.buckets.by_id):
                if self.gap_stamp or self._needs_operator(table, bucket_id):
                    await self._review_bucket(table, bucket_id)

    def _needs_operator(self, table: str, bucket_id: bytes) -> bool:
        copies = self.records.merkle_index.copies_of(bucket_id)
        return self.has_lost_sole_deletes and copies == 1 and table == record_rows.RECORDS

    async def _review_bucket(self, table: str, bucket_id: bytes) -> None:
        start = b""
        while rows := await self.records.preloader.call(
            partial(self._read_rows, table, bucket_id, start)
        ):
            if self.is_stopped:
                raise NotReady("This node is stopping.")
            verdicts = await gather_results(
                self._review_record(table, bucket_id, *row) for row in rows.items()
            )
            self.verdicts.update(verdicts)
            by_key = dict(zip(rows, verdicts, strict=True))
            if keys := [key for key in rows if by_key[key] is RecordVerdict.SET_ASIDE]:
                job = partial(_set_aside_all, table, bucket_id, keys)
                await self.records.submit(job, frees_space=True)
            start = max(rows) + b"\0"

    def _read_rows(self, table: str, bucket_id: bytes, start: bytes) -> dict[bytes, Record]:
        rows = islice(
            row_keys.walk_keys(self.records.engine.view(), table, bucket_id, start), BATCH
        )
        return {
            key: record_rows.decode_stored(
                table, row_keys.row_key(bucket_id, key), data
            ).record.strip()
            for key, data in rows
        }

    async def _review_record(
        self, table: str, bucket_id: bytes, key: bytes, record: Record
    ) -> RecordVerdict:
        if self._needs_operator(table, bucket_id):
            verdict = RecordVerdict.WAIT if record.siblings() else RecordVerdict.KEEP
        elif not record.versions or any(v.stamp > self.gap_stamp for v in record.versions):
            verdict = RecordVerdict.KEEP
        else:
            verdict = await self._compare_with_owners(table, bucket_id, key, record)
        bucket = self.records.buckets.by_id.get(bucket_id)
        if verdict not in (RecordVerdict.KEEP, RecordVerdict.SET_ASIDE) and bucket is not None:
            self.unverified_buckets.add(bucket.name)
        return self.fallbacks.get(verdict, verdict)

    async def _compare_with_owners(
        self, table: str, bucket_id: bytes, key: bytes, record: Record
    ) -> RecordVerdict:
        view = self.view
        panel = self.witnesses
        copies = self.records.merkle_index.copies_of(bucket_id)
        partition = view.ring.partition(bucket_id, key)
        owners = view.ring.owners(partition, copies)
        names = [name for name in owners if name != view.name and may_be_up(view, name)]
        read = Read(bucket_id, key, full=False, strict=True, is_background=True)
        replies, _ = await query_members(view, self.clock, names, read, REPLY_TIMEOUT_S)
        latest = self.records.buckets.may_be_last_write_wins(bucket_id)
        merge = partial(Record.merge, latest=latest)
        owners_record = reduce(merge, (reply.record for reply in replies.values()), EMPTY)
        if is_safe_to_keep(record, owners_record, latest=latest):
            return RecordVerdict.KEEP
        if not all(name in replies or panel.is_recovering(name) for name in names):
            return RecordVerdict.RETRY
        if record.is_tombstone() and owners_record.newest_stamp() > record.newest_stamp():
            return RecordVerdict.SET_ASIDE  # It has no content, and could delete the newer file.
        lagging_names = await self._find_hint_targets(bucket_id, key)
        if panel.history.was_absent:  # Owners that were added meanwhile copied nothing from it.
            copies = min(copies, self.records.buckets.previous_copies.get(bucket_id, copies))
        other_owner_count = copies - 1 if table == record_rows.RECORDS else copies
        if len(lagging_names) >= other_owner_count or (
            panel.history.was_absent and has_isolated_write(record)
        ):
            return RecordVerdict.UNVERIFIED  # No other owner had received it, as with w=1.
        if panel.history.is_merge_unverified:
            return RecordVerdict.UNVERIFIED  # It may come from another cluster, whatever its date.
        witnesses = [n for n in replies if n not in lagging_names and panel.is_witness(n)]
        if (
            not witnesses
            or panel.is_joint_recovery(owners)
            or panel.has_lost_owners(partition, copies)
        ):
            return RecordVerdict.WAIT if panel.is_member_down() else RecordVerdict.UNVERIFIED
        is_certain = any(set(replies[name].awaiting) <= replies.keys() for name in witnesses)
        return RecordVerdict.SET_ASIDE if is_certain else RecordVerdict.RETRY

    async def _find_hint_targets(self, bucket_id: bytes, key: bytes) -> list[str]:
        """Return the members that had missed a write of the key when this directory last ran."""
        rows = {name: hints.hint_row(name, bucket_id, key) for name in self.records.hints.counts}

        def find() -> list[str]:
            view = self.records.engine.view()
            return [name for name, row in rows.items() if view.get(hints.HINTS, row)]

        return await self.records.preloader.call(find) if rows else []


def _set_aside_all(
    table: str, bucket_id: bytes, keys: list[bytes], txn: Transaction, effects: CommitEffects
) -> None:
    for key in keys:
        row = record_rows.read_stored(txn, table, bucket_id, key)
        if row is not record_rows.NO_ROW:
            set_aside(txn, effects, table, bucket_id, key, row)
