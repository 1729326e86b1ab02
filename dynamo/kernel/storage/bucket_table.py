"""The states of all buckets, fully replicated on every node.

The *resident* states are loaded at startup and cached in memory. Tombstones and the permissions of
purged buckets are read from disk when they are asked for (`dynamo.kernel.storage.buckets.index`).
Changes take effect once committed.
"""

from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator
from functools import partial
from typing import Protocol

import attrs
import msgspec
from twisted.internet.defer import Deferred

from dynamo.errors import Corrupt, NoSuchBucket
from dynamo.kernel.merkle import MASK
from dynamo.kernel.model.bucket import ENTRY_PREFIX, GENERATIONS_MAX, Bucket, RetainedBucket
from dynamo.kernel.model.bucket_limits import bucket_id_of, estimate_entry_size
from dynamo.kernel.model.formats.entries import bucket_id_of_permission
from dynamo.kernel.model.formats.migration import MIGRATION_RUN
from dynamo.kernel.storage.buckets import digests, index
from dynamo.kernel.storage.buckets.loader import TableLoader
from dynamo.kernel.storage.buckets.merge_job import (
    REREPLICATION_PREFIX,
    BucketMergeJob,
    MergeOutcome,
)
from dynamo.kernel.storage.buckets.purged import PurgedBucketIndex
from dynamo.kernel.storage.disk.engine import Engine, Transaction, View, scan_prefix
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.disk.transaction import frees_space, sole_outcome
from dynamo.kernel.storage.facts import read_fact, write_fact
from dynamo.log import make_logger
from dynamo.runtime.locks import Lock

COPIES_KEY = b"copies"
"""The key in `meta` of the last configured default replication factor."""

SMALL_STATE_BYTES = 4096
"""The largest bucket state (`estimate_entry_size`) that a full disk still accepts.

All members must store a change, so one full disk would otherwise block bucket operations. The
reserve fits ten thousand such states and still allows deletes.
"""

REVIVED = (
    "The deleted {kind} {name!r} exists again: another member knows of an earlier deletion that "
    "was undone. A restore of snapshots may have missed that member. Delete or revoke it again if "
    "it should not exist."
)

log = make_logger()


class IncomingStateFilter(Protocol):
    """Protects states after two clusters have merged. `ClusterMerger` implements it."""

    def adjust(self, local: Bucket, incoming: Bucket) -> Bucket:
        """Return the state to merge into `local`: `incoming`, or one that outranks it."""


@attrs.define(repr=False)
class BucketTable:
    """All known bucket states, including deleted buckets and replicated entries
    (`ENTRY_PREFIX`)."""

    engine: Engine
    committer: GroupCommitter

    states: dict[str, Bucket] = attrs.field(factory=dict)
    """The resident states, by name."""

    by_id: dict[bytes, Bucket] = attrs.field(factory=dict)
    """The buckets whose data is stored and repaired, by bucket id: `live` and `retained` ones."""

    live: dict[bytes, Bucket] = attrs.field(factory=dict)
    """The buckets that exist for clients, by bucket id."""

    retained: dict[bytes, RetainedBucket] = attrs.field(factory=dict)
    """The deleted buckets that have not been purged, by bucket id."""

    retaining_names: set[str] = attrs.field(factory=set)
    """The names with retained or undeleted buckets (`Bucket.retains_deleted_data`)."""

    purged: PurgedBucketIndex = attrs.Factory(
        lambda self: PurgedBucketIndex(self.engine, self.by_id), takes_self=True
    )

    in_doubt_ids: set[bytes] = attrs.field(factory=set)
    """Ids of buckets that an earlier deletion may still apply to
    (`Bucket.is_deletion_in_doubt`)."""

    migrating: dict[bytes, Bucket] = attrs.field(factory=dict)
    """The buckets with an unfinished migration, by bucket id. `uncommitted` states count."""

    sizes: Counter[bytes] = attrs.field(factory=Counter)
    """The memory used by each bucket and its permissions, by bucket id."""

    default_copies: int = 0
    """The default replication factor."""

    previous_copies: dict[bytes, int] = attrs.field(factory=dict)
    """The previous replication factor of each bucket that is being re-replicated, by id."""

    copies_watchers: list[Callable[[bytes], object]] = attrs.field(factory=list)
    """Called with a bucket's id when its new replication factor takes effect on this node."""

    watchers: list[Callable[[Bucket], object]] = attrs.field(factory=list)
    """Called with each merged bucket state after its commit."""

    uncommitted: dict[str, Bucket] = attrs.field(factory=dict)
    """Bucket states that are in effect but could not be committed yet (see `apply_uncommitted`)."""

    damaged_names: set[str] = attrs.field(factory=set)
    """The names whose rows are corrupt, and which peers have to restore."""

    damage_watchers: list[Callable[[], object]] = attrs.field(factory=list)
    """Called when corruption may have left the table behind those of the other members."""

    bulk_merges: Lock = attrs.field(factory=Lock)
    """Held while a large page from a peer is merged, so that one commit gets only one of them."""

    incoming_filter: IncomingStateFilter | None = None

    _entry_watchers: list[Callable[[Bucket], object]] = attrs.field(factory=list)
    _superseded: dict[str, Bucket] = attrs.field(factory=dict)
    """States that a pending merge may replace. Its row is readable before it takes effect."""

    _last_merges: dict[str, BucketMergeJob] = attrs.field(factory=dict)
    """For each name in `_superseded`, the last such merge."""

    _loader: TableLoader = attrs.Factory(
        lambda self: TableLoader(
            self.engine,
            self.committer,
            self.states,
            self.purged,
            self.damaged_names,
            self.damage_watchers,
            log,
        ),
        takes_self=True,
    )

    @property
    def is_indexed(self) -> bool:
        """False while the index is missing, after corruption or a start on a full disk."""
        return self.purged.unindexed is None

    @property
    def is_empty(self) -> bool:
        """True if the table has not even a tombstone."""
        return not self._loader.digest_sum

    def load(self, incarnation: int = 0) -> None:
        """Load the resident states, given the stored SWIM incarnation. Corrupt ones are skipped."""
        self._loader.load(incarnation, self)
        rows = scan_prefix(self.engine.view(), "meta", REREPLICATION_PREFIX)
        self.previous_copies = {
            row[len(REREPLICATION_PREFIX) :]: int.from_bytes(copies) for row, copies in rows
        }

    def drop_index(self, reason: Corrupt) -> None:
        """Derive the digest and the purged ids from the intact rows, and stop using the index."""
        self._loader.rescan_reason = reason
        self._loader.rescan_if_due()

    def read(self, view: View, name: str) -> Bucket | None:
        """Return a state in a snapshot, or None if it is missing or lost to corruption."""
        row = name.encode()
        data = view.get("buckets", row)
        return None if data is None else self._loader.verify_state(row, data)

    def scan(self, view: View, after: str = "") -> Iterator[Bucket]:
        """Yield the states after a name in order, tombstones included."""
        for row, data in view.scan("buckets", after.encode() + b"\0"):
            if state := self._loader.verify_state(row, data):
                yield state

    def use_default_copies(self, copies: int) -> None:
        """Set the default replication factor. Call this once, after `load`.

        An increase starts the re-replication of all buckets that use the default.
        """
        self.default_copies = copies
        stored_value = read_fact(self.engine.view(), COPIES_KEY)
        previous_copies = copies if stored_value is None else int.from_bytes(stored_value)
        grown_buckets = [
            bucket
            for bucket in self.by_id.values()
            if bucket.properties.n is None and previous_copies < copies
        ]

        def job(txn: Transaction) -> None:
            write_fact(txn, COPIES_KEY, copies.to_bytes(4))
            for bucket in grown_buckets:
                txn.put(
                    "meta", REREPLICATION_PREFIX + bucket.bucket_id, previous_copies.to_bytes(4)
                )

        if stored_value is None or previous_copies != copies:
            sole_outcome(self.engine.commit([frees_space(job)]))
            self.previous_copies.update(
                {bucket.bucket_id: previous_copies for bucket in grown_buckets}
            )

    async def reload_damaged(self) -> None:
        """Load the states that were found corrupt, if the drive had only misread them."""
        for name in sorted(self.damaged_names):
            if state := self.read(self.engine.view(), name):
                await self.merge([state])
                self._loader.rescan_reason = Corrupt("The disk has misread a state.")
        self._loader.rescan_if_due()

    def watch_entries(self, watcher: Callable[[Bucket], object]) -> None:
        """Call `watcher` for each resident entry, such as an access key, now and on updates."""
        self._entry_watchers.append(watcher)
        for state in (self.states | self.uncommitted).values():
            if state.is_system_entry:
                watcher(state)

    def _notify_entry_watchers(self, state: Bucket) -> None:
        for watcher in self._entry_watchers:
            watcher(state)

    def digest(self) -> str:
        """Return a hash of all states."""
        return digests.format_sum_digest(self._loader.digest_sum)

    def get(self, name: str) -> Bucket:
        """Return the state of a bucket. An unknown bucket has generation 0."""
        return self.uncommitted.get(name) or self.states.get(name) or self.get_committed(name)

    def get_committed(self, name: str) -> Bucket:
        """Return a bucket's committed state, ignoring `uncommitted`."""
        state = self.states.get(name) or self._superseded.get(name)
        return state or self.read(self.engine.view(), name) or Bucket(name)

    def list_permissions(self, bucket_id: bytes) -> list[Bucket]:
        """Return the permission entries of a bucket, even of a purged one, sorted by name."""
        names = {state.name for state in index.scan_permissions(self.engine.view(), bucket_id)}
        names.update(
            name for name in self.uncommitted if bucket_id_of_permission(name) == bucket_id
        )
        return [state for state in map(self.get, sorted(names)) if state.exists]

    def name_of(self, bucket_id: bytes) -> str | None:
        """Return the name of a live or deleted bucket, or None if the id is unknown."""
        bucket = self.by_id.get(bucket_id)
        return self.purged.get(bucket_id) if bucket is None else bucket.name

    def deleted_name(self, bucket_id: bytes, view: View | None = None) -> str | None:
        """Return the name of a retained or purged bucket, and None for any other id."""
        retained = self.retained.get(bucket_id)
        return self.purged.get(bucket_id, view) if retained is None else retained.bucket.name

    def require_not_deleted(self, bucket_id: bytes, view: View | None = None) -> None:
        """Raise `NoSuchBucket` if the bucket is deleted. A job passes its transaction as `view`."""
        if (name := self.deleted_name(bucket_id, view)) is not None:
            raise NoSuchBucket(name)

    def mark_cleanup_done(self, bucket_id: bytes) -> Deferred[None]:
        """Record that this node has freed all records of a purged bucket."""
        job = frees_space(lambda txn: index.mark_cleaned(txn, bucket_id))
        return self.committer.submit(job, lambda _: self.purged.mark_cleaned(bucket_id))

    def apply_uncommitted(self, states: Iterable[Bucket]) -> None:
        """Apply uncommitted bucket states to client requests, without freeing or moving data."""
        for bucket in map(self._adjust, states):
            state = self.get(bucket.name).merge(bucket)
            if state != self.get_committed(bucket.name) and state.generation <= GENERATIONS_MAX:
                self.uncommitted[bucket.name] = state
                if state.is_system_entry:
                    self._notify_entry_watchers(state)
                else:
                    self._update_migrating(state)

    def _update_migrating(self, state: Bucket) -> None:
        if state.exists and state.properties.document(MIGRATION_RUN):
            self.migrating[state.bucket_id] = state
        else:
            self.migrating.pop(state.bucket_id, None)

    def _adjust(self, incoming: Bucket) -> Bucket:
        if self.incoming_filter is None:
            return incoming
        return self.incoming_filter.adjust(self.get(incoming.name), incoming)

    def copies_of(self, bucket_id: bytes, default: int) -> int:
        """Return a bucket's replication factor, or `default` if it has none or is unknown."""
        bucket = self.by_id.get(bucket_id)
        return (bucket.properties.n if bucket is not None else None) or default

    def list_unreplicated(self, host_count: int) -> list[str]:
        """Return the names of the stored buckets that have one replica on this many hosts."""
        copies = {i: min(self.copies_of(i, self.default_copies), host_count) for i in self.by_id}
        return sorted({self.by_id[i].name for i, count in copies.items() if count == 1})

    def may_be_last_write_wins(self, bucket_id: bytes) -> bool:
        """Return False if a bucket is known to keep siblings."""
        bucket = self.by_id.get(bucket_id)
        return bucket is None or bucket.properties.conflicts == "latest"

    def expects_files(self, bucket_id: bytes) -> bool:
        """Return True if cleaning up a deleted predecessor may still move files to this bucket."""
        bucket = self.by_id.get(bucket_id)
        if bucket is None:
            return False
        predecessors = self.states.get(bucket.name, bucket).retained
        is_successor = any(
            predecessor.generation < bucket.generation for predecessor in predecessors
        )
        return is_successor or self.purged.has_uncleaned(bucket.name)

    def max_copies(self, default: int) -> int:
        """Return the highest replication factor of any bucket."""
        return max(self.copy_counts(default))

    def copy_counts(self, default: int) -> frozenset[int]:
        """Return all replication factors in use, including `default`."""
        bucket_copies = [bucket.properties.n or default for bucket in self.by_id.values()]
        return frozenset([default, *bucket_copies])

    def merge(self, incoming: Iterable[Bucket]) -> Deferred[list[Bucket]]:
        """Merge and commit bucket states from another node, and return the results.

        States beyond `GENERATIONS_MAX` are invalid and ignored. A full disk only accepts deletions,
        small states and votes on retained buckets.
        """
        incoming = map(self._adjust, incoming)
        incoming = [bucket for bucket in incoming if bucket.generation <= GENERATIONS_MAX]
        merge_job = BucketMergeJob(
            incoming, self.states, self.sizes, self.previous_copies, self.default_copies
        )
        for bucket in filter(index.must_stay_resident, incoming):
            self._superseded[bucket.name] = self.get_committed(bucket.name)
            self._last_merges[bucket.name] = merge_job

        def job(txn: Transaction) -> MergeOutcome:
            return merge_job.run(txn, is_indexed=self.is_indexed)

        if all(
            estimate_entry_size(bucket) <= SMALL_STATE_BYTES or self._may_purge(bucket)
            for bucket in incoming
        ):
            frees_space(job)
        return self.committer.submit(job, partial(self._apply_merge, merge_job))

    def _apply_merge(self, merge_job: BucketMergeJob, outcome: MergeOutcome) -> list[Bucket]:
        """Let a committed merge take effect."""
        self._loader.digest_sum = (self._loader.digest_sum + outcome.digest_change) & MASK
        for bucket_id, name in outcome.purged_names.items():
            self.purged.add(bucket_id, name, may_have_records=bucket_id in outcome.uncleaned_ids)
            self.by_id.pop(bucket_id, None)
            self.retained.pop(bucket_id, None)
        merged_states = {state.name: state for state in outcome.states}
        for state in merged_states.values():
            if self._last_merges.get(state.name) is merge_job:
                del self._last_merges[state.name], self._superseded[state.name]
            elif state.name in self._superseded:
                self._superseded[state.name] = state
            self.damaged_names.discard(state.name)
            self.cache_state(state, outcome.orphaned_names)
            for watcher in self.watchers:
                watcher(state)
        for permission in outcome.permissions:
            if permission.name not in merged_states:
                self.cache_state(permission, outcome.orphaned_names)
        for bucket_id, previous_copies in outcome.previous_copies.items():
            self.previous_copies[bucket_id] = previous_copies
            for copies_watcher in self.copies_watchers:
                copies_watcher(bucket_id)
        for name in outcome.revived_names:
            kind = "configuration entry" if merged_states[name].is_system_entry else "bucket"
            log.warn(REVIVED, kind=kind, name=name.removeprefix(ENTRY_PREFIX))
        if outcome.corruption is not None:
            self._loader.rescan_reason = outcome.corruption
            for damage_watcher in self.damage_watchers:
                damage_watcher()
        self._loader.rescan_if_due()
        return outcome.states

    def end_rereplication(self, bucket_id: bytes) -> Deferred[None]:
        """Record that a bucket's re-replication to this node is complete."""
        self.previous_copies.pop(bucket_id, None)
        row = REREPLICATION_PREFIX + bucket_id
        return self.committer.submit(frees_space(lambda txn: txn.delete("meta", row)))

    def _may_purge(self, bucket: Bucket) -> bool:
        committed_state = self.get_committed(bucket.name)
        return bool(committed_state.retained) and estimate_entry_size(
            bucket
        ) <= estimate_entry_size(committed_state)

    def cache_state(self, bucket: Bucket, orphaned_names: Container[str] = ()) -> None:
        """Update the memory for a committed state. Only the table and its loader call this.

        Watchers see a permission of a purged bucket as deleted. With an index, they are in
        `orphaned_names`.
        """
        old_state = self.states.get(bucket.name)
        if old_state is not None:
            bucket = old_state.merge(bucket)
            self._add_size(old_state, -estimate_entry_size(old_state))
        purged_ids = self.purged.unindexed or ()
        is_orphaned = (
            bucket.name in orphaned_names or bucket_id_of_permission(bucket.name) in purged_ids
        )
        if index.must_stay_resident(bucket) and not is_orphaned:
            self._add_size(bucket, estimate_entry_size(bucket))
            self.states[bucket.name] = bucket
        elif old_state is not None:
            del self.states[bucket.name]
        if (uncommitted := self.uncommitted.pop(bucket.name, None)) and bucket.merge(
            uncommitted
        ) != bucket:
            self.uncommitted[bucket.name] = bucket.merge(uncommitted)
        if is_orphaned:
            self._notify_entry_watchers(msgspec.structs.replace(bucket, deleted=True))
        elif bucket.is_system_entry:
            self._notify_entry_watchers(self.uncommitted.get(bucket.name, bucket))
        else:
            self._update_id_indexes(old_state or Bucket(bucket.name), bucket)

    def _update_id_indexes(self, old_state: Bucket, bucket: Bucket) -> None:
        """Update the indexes by bucket id. The commit thread reads them concurrently, so a stored
        bucket must never appear in `purged`."""
        stored_buckets = bucket.stored_buckets()
        self.by_id.update(stored_buckets)
        self.retained.update({retained.bucket.bucket_id: retained for retained in bucket.retained})
        self.live.pop(old_state.bucket_id, None)
        self.in_doubt_ids.discard(old_state.bucket_id)
        self.migrating.pop(old_state.bucket_id, None)
        self._update_migrating(self.uncommitted.get(bucket.name, bucket))
        if bucket.exists:
            self.live[bucket.bucket_id] = bucket
            self.retained.pop(bucket.bucket_id, None)
            if bucket.is_deletion_in_doubt:
                self.in_doubt_ids.add(bucket.bucket_id)
        for bucket_id in stored_buckets:
            self.purged.discard(bucket_id)  # A deletion may have retained nothing.
        (self.retaining_names.add if bucket.retains_deleted_data else self.retaining_names.discard)(
            bucket.name
        )

    def _add_size(self, state: Bucket, size_delta: int) -> None:
        bucket_id = bucket_id_of(state)
        if size_delta and bucket_id is not None:
            self.sizes[bucket_id] += size_delta
            if not self.sizes[bucket_id]:
                del self.sizes[bucket_id]
