"""One pass of an outdated node over its records, which sets aside those that only it has.

Such a record is either the last copy of a write, or a file that was deleted and purged. Nothing
tells the two apart, so it is neither served nor erased.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from enum import Enum, auto
from functools import partial, reduce
from itertools import islice

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.errors import NotReady
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.outdated_records import is_safe_to_keep
from dynamo.kernel.model.record import EMPTY, Record
from dynamo.kernel.replica.fan_out import query_members
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.records import proposal_rows, record_rows, row_keys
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
    SET_ASIDE = auto()
    WAIT = auto()
    """No other owner with complete data is up, so the record cannot be verified."""
    RETRY = auto()
    """An owner that is up did not respond, or still expects writes from a third member."""


@attrs.define(eq=False)
class RecordReviewer:
    """Compares each local record with those of the key's other owners."""

    view: ClusterView
    records: RecordStore
    clock: IReactorTime

    is_new_actor: Callable[[str], bool]
    """Tells whether this process has issued an actor's dots. No purge can have followed them."""

    is_recovering: Callable[[str], bool]
    """Tells whether a member has yet to recover lost data."""

    fallbacks: dict[RecordVerdict, RecordVerdict]
    """The verdicts that replace `WAIT` and `RETRY`, if any."""

    verdicts: Counter[RecordVerdict] = attrs.field(factory=Counter)

    unverified_buckets: set[str] = attrs.field(factory=set)
    """The names of the buckets with records that could not be verified."""

    is_stopped: bool = False

    async def run(self) -> None:
        """Review all records. Raises `DynamoError` if the store fails or the node stops."""
        while await self.records.submit(proposal_rows.delete_batch, frees_space=True):
            continue  # An old proposal could be applied again, now that its tombstone is purged.
        for table in record_rows.TABLES:
            for bucket_id in sorted(self.records.buckets.by_id):
                await self._review_bucket(table, bucket_id)

    async def _review_bucket(self, table: str, bucket_id: bytes) -> None:
        start = b""
        while rows := await self.records.preloader.call(
            partial(self._read_rows, table, bucket_id, start)
        ):
            if self.is_stopped:
                raise NotReady("This node is stopping.")
            verdicts = await gather_results(
                self._review_record(bucket_id, *row) for row in rows.items()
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

    async def _review_record(self, bucket_id: bytes, key: bytes, record: Record) -> RecordVerdict:
        if all(
            self.is_new_actor(version.actor) and not version.deleted for version in record.versions
        ):
            return RecordVerdict.KEEP
        verdict = await self._compare_with_owners(bucket_id, key, record)
        bucket = self.records.buckets.by_id.get(bucket_id)
        if verdict in (RecordVerdict.WAIT, RecordVerdict.RETRY) and bucket is not None:
            self.unverified_buckets.add(bucket.name)
        return self.fallbacks.get(verdict, verdict)

    async def _compare_with_owners(
        self, bucket_id: bytes, key: bytes, record: Record
    ) -> RecordVerdict:
        view = self.view
        copies = self.records.merkle_index.copies_of(bucket_id)
        owners = view.ring.owners(view.ring.partition(bucket_id, key), copies)
        names = [name for name in owners if name != view.name and view.is_healthy(name)]
        read = Read(bucket_id, key, full=False, strict=True, is_background=True)
        replies, _ = await query_members(view, self.clock, names, read, REPLY_TIMEOUT_S)
        latest = self.records.buckets.may_be_last_write_wins(bucket_id)
        merge = partial(Record.merge, latest=latest)
        owners_record = reduce(merge, (reply.record for reply in replies.values()), EMPTY)
        if is_safe_to_keep(record, owners_record, latest=latest):
            return RecordVerdict.KEEP
        if len(replies) < len(names):
            return RecordVerdict.RETRY
        # An owner that is still recovering, possibly from this node, proves nothing.
        if any(set(reply.awaiting) <= replies.keys() for reply in replies.values()):
            return RecordVerdict.SET_ASIDE
        return RecordVerdict.WAIT if all(map(self.is_recovering, replies)) else RecordVerdict.RETRY


def _set_aside_all(
    table: str, bucket_id: bytes, keys: list[bytes], txn: Transaction, effects: CommitEffects
) -> None:
    for key in keys:
        row = record_rows.read_stored(txn, table, bucket_id, key)
        if row is not record_rows.NO_ROW:
            set_aside(txn, effects, table, bucket_id, key, row)
