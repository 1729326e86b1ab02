"""Loads the bucket table at startup, and rescans its rows after corruption."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Protocol

import attrs
from twisted.python.failure import Failure

from dynamo.errors import Corrupt, DynamoError, StorageFault
from dynamo.kernel.model.bucket import Bucket, describe_name
from dynamo.kernel.storage.buckets import index
from dynamo.kernel.storage.buckets.purged import PurgedBucketIndex
from dynamo.kernel.storage.buckets.summary import TableSummary, summarize_table
from dynamo.kernel.storage.disk.engine import Engine, Transaction
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.disk.transaction import frees_space
from dynamo.kernel.storage.row_codec import STATE


class StateCache(Protocol):
    """The receiver of loaded states. `BucketTable` implements it."""

    def cache_state(self, bucket: Bucket) -> None:
        """Update the memory for a committed state."""


@attrs.define(eq=False, repr=False)
class TableLoader:
    """Reads the rows of a `BucketTable`, whose attributes of the same names it shares."""

    _engine: Engine
    _committer: GroupCommitter
    _states: Mapping[str, Bucket]
    _purged: PurgedBucketIndex
    _damaged_names: set[str]
    _damage_watchers: Sequence[Callable[[], object]]
    _log: Any
    """The table's logger, whose name operators may filter by."""

    digest_sum: int = 0
    """The sum of the digests of all intact states. The table adds the changes of its merges."""

    rescan_reason: Corrupt | None = None
    """Set while a rescan is due."""

    _is_rescanning: bool = False

    def load(self, incarnation: int, cache: StateCache) -> None:
        """Pass the intact resident states to `cache`, rebuilding the index if necessary."""
        try:
            if not (index.is_valid(self._engine, incarnation) and self._load_indexed(cache)):
                index.rebuild(self._engine, incarnation)
                self._load_indexed(cache)
        except StorageFault as error:
            with suppress(StorageFault):
                index.clear(self._engine)
            self._load_unindexed(cache, error)

    def _load_indexed(self, cache: StateCache) -> bool:
        """Load what the index lists. Return False if a row is corrupt or missing."""
        view = self._engine.view()
        try:
            names = index.list_resident_names(view)
            uncleaned = index.read_uncleaned_buckets(view)
            self.digest_sum = index.BY_NAME.read_sum(view).digest
        except Corrupt:
            return False
        self._purged.unindexed = None
        for bucket_id, name in uncleaned.items():
            self._purged.add(bucket_id, name, may_have_records=True)
        for name in names:
            if state := STATE.decode_intact(name.encode(), view.get("buckets", name.encode())):
                cache.cache_state(state)
            else:
                self._report_damage(name)
        return not self._damaged_names

    def _load_unindexed(self, cache: StateCache, reason: Exception) -> None:
        resident_states = []

        def read_states() -> Iterator[Bucket]:
            for row, data in self._engine.view().scan("buckets", b""):
                if state := self._decode_state(row, data):
                    if index.must_stay_resident(state):
                        resident_states.append(state)
                    yield state
                else:
                    self._report_damage(row.decode(errors="replace"))

        self._switch_to_unindexed(summarize_table(read_states(), self._engine.view()), reason)
        for state in resident_states:
            cache.cache_state(state)

    def rescan_if_due(self) -> None:
        reason = self.rescan_reason
        if reason is None or self._is_rescanning:
            return

        @frees_space
        def job(txn: Transaction) -> TableSummary:
            index.invalidate(txn)
            rows = txn.scan("buckets", b"")
            return summarize_table(filter(None, (self._decode_state(*row) for row in rows)), txn)

        def on_rescanned(_: object) -> None:
            self._is_rescanning = False
            for watcher in self._damage_watchers:
                watcher()
            self.rescan_if_due()

        def on_failure(failure: Failure) -> None:
            self._is_rescanning = False
            self.rescan_reason = reason
            failure.trap(DynamoError)

        self._is_rescanning = True
        self.rescan_reason = None
        rescan = self._committer.submit(
            job, lambda summary: self._switch_to_unindexed(summary, reason)
        )
        rescan.addCallbacks(on_rescanned, on_failure)

    def _switch_to_unindexed(self, summary: TableSummary, reason: Exception) -> None:
        self._log.warn(
            "The index of buckets and keys is not used until the next start, which rebuilds it. "
            "Until then, deleted ones cost memory and time: {why}",
            why=reason,
        )
        self.digest_sum = summary.digest
        self._purged.unindexed = summary.purged_names
        for bucket_id in summary.uncleaned_ids:
            self._purged.add(bucket_id, summary.purged_names[bucket_id], may_have_records=True)

    def _decode_state(self, row: bytes, data: bytes) -> Bucket | None:
        return STATE.decode_intact(row, data) or self._states.get(row.decode(errors="replace"))

    def verify_state(self, row: bytes, data: bytes) -> Bucket | None:
        """Decode a row. A lost state leaves the digest, so that handshakes restore it."""
        state = self._decode_state(row, data)
        if state is None:
            if (name := row.decode(errors="replace")) not in self._damaged_names:
                self._report_damage(name)
                self.rescan_reason = Corrupt("A state that it lists is lost.")
            self.rescan_if_due()
        return state

    def _report_damage(self, name: str) -> None:
        if name not in self._damaged_names:
            self._damaged_names.add(name)
            message = "The state of {thing} is corrupt. It will be restored from peers."
            self._log.error(message, thing=describe_name(name))
