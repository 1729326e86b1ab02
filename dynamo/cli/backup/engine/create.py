"""Writes one snapshot of a cluster."""

from contextlib import suppress
from functools import partial
from threading import Lock

import attrs
from msgspec.structs import replace

from dynamo.cli.backup.engine import pages
from dynamo.cli.backup.engine.bucket_backup import BucketSaver
from dynamo.cli.backup.engine.cluster_client import BackupClient
from dynamo.cli.backup.engine.exclusions import find_last_copies
from dynamo.cli.backup.engine.progress import BackupProgress, format_count_and_size
from dynamo.cli.backup.engine.repository import BackupRepository
from dynamo.cli.backup.engine.revocations import save_segments
from dynamo.cli.backup.rules.snapshots import DAY_MS, KEEP_MS, BackupState, BucketState
from dynamo.cli.support.terminal import print_message
from dynamo.client.failure import EXIT_DENIED, Failure
from dynamo.features.backup.rules import routes
from dynamo.features.backup.rules.manifest import Catalog, SavedBucket
from dynamo.features.backup.rules.protocol import ChangedFiles, ChangesWanted
from dynamo.features.backup.rules.restoring import RESTORING

FEED_VERSIONS = 2000
"""Minimum bucket size, in versions, for using the change feed. Smaller buckets are quick to compare
in full, which spares the nodes a change log."""

CHANGES_SHARE = 0.02
CHANGES_MAX = 100_000
"""Limits on changes read from the feed, as a fraction of the bucket and as a count. Beyond them
nearly every page has changed, and a full comparison is faster."""

COMPARE_MS = 7 * DAY_MS
"""Interval between full comparisons of a bucket, regardless of the change feed."""

CHECKPOINT_S = 20.0


@attrs.define(eq=False)
class BackupRun:
    """Adds a snapshot of a cluster to a backup."""

    client: BackupClient
    repo: BackupRepository
    progress: BackupProgress
    catalog: Catalog
    compares_all: bool = False
    excluded: tuple[str, ...] = ()

    _snapshot: BackupState = attrs.field(init=False)
    """The new snapshot, without its buckets."""

    _buckets: dict[str, BucketState] = attrs.field(factory=dict, init=False)
    """Each bucket's latest saved state, from this run or the previous one."""

    _saver: BucketSaver | None = attrs.field(default=None, init=False)
    _checkpointed_at: float = attrs.field(default=0.0, init=False)
    _checkpoint_lock: Lock = attrs.field(factory=Lock, init=False)

    def run(self, now_ms: int, keep_ms: int | None, *, is_new_cluster: bool) -> BackupState:
        """Store a snapshot and return it. It may be incomplete. Raises `Failure`."""
        base = self.repo.read_checkpoint() or self.repo.read_newest()
        self._begin_snapshot(base, now_ms, keep_ms, is_new_cluster)
        self.progress.expect(sum(bucket.size for bucket in self.catalog.buckets))
        try:
            for bucket in self.catalog.buckets:
                self._save_bucket(bucket)
            # The cluster may have created its first encryption key during the backup.
            self._add_sealing_keys(self.client.read_catalog())
        except BaseException:
            with suppress(Failure):
                self._checkpoint()
            raise
        bucket_states = [self._buckets.get(bucket.name) for bucket in self.catalog.buckets]
        snapshot = replace(self._snapshot, buckets=tuple(filter(None, bucket_states)))
        self.repo.write_snapshot(snapshot, is_finished=True)
        return snapshot

    def _begin_snapshot(
        self, base: BackupState | None, now_ms: int, keep_ms: int | None, is_new_cluster: bool
    ) -> None:
        catalog = self.catalog
        timing = self.client.timing
        if base is not None:
            self._buckets = {state.bucket.name: state for state in base.buckets}
            if set(base.catalog.births).isdisjoint(catalog.births) and not is_new_cluster:
                raise Failure(
                    t"{self.repo.path} contains the backup of another cluster, named "
                    t"{base.catalog.cluster}. Nothing was changed. Use a separate directory. "
                    t"If this cluster was restored from this backup and replaces the old one, "
                    t"add --new-cluster."
                )
            if base.catalog.births != catalog.births:
                self._buckets = {n: replace(b, position="") for n, b in self._buckets.items()}
            # A bucket that is included again continues from its last snapshot.
            returning_names = set(base.excluded).difference(self.excluded, self._buckets)
            for name, copy in find_last_copies(self.repo, returning_names).items():
                self._buckets[name] = replace(copy.state, position="")
        self.repo.mark_dirty()
        catalog = save_segments(self.client, self.repo, catalog, base.catalog if base else None)
        buckets = tuple(bucket for bucket in catalog.buckets if bucket.name not in self.excluded)
        self.catalog = replace(catalog, buckets=buckets)
        time_ms = max([now_ms, *(snapshot_ms + 1 for snapshot_ms in self.repo.list_snapshots())])
        # A shorter retention is stored only after pruning has applied it.
        keep_ms = (keep_ms or KEEP_MS) if base is None else max(keep_ms or 0, base.keep_ms)
        self._snapshot = BackupState(
            time_ms, keep_ms, replace(catalog, buckets=(), migrating=()), (), excluded=self.excluded
        )
        self._checkpointed_at = timing.now()
        if base is not None:
            self._add_sealing_keys(base.catalog)  # Unreadable files keep their old encrypted copy.

    def _add_sealing_keys(self, source: Catalog) -> None:
        catalog = self._snapshot.catalog
        keys = tuple(dict.fromkeys((*catalog.sealing_keys, *source.sealing_keys)))
        self._snapshot = replace(self._snapshot, catalog=replace(catalog, sealing_keys=keys))

    def _save_bucket(self, bucket: SavedBucket) -> None:
        """Back up a bucket. On failure, keep its previously saved data."""
        self.progress.begin(bucket.name)
        base = self._buckets.get(bucket.name)
        if base is None or base.bucket.created_ms != bucket.created_ms:
            base = BucketState(bucket)
        indexes, damaged_files = pages.separate_damaged_indexes(self.repo, base.indexes)
        base = self._buckets[bucket.name] = replace(
            base, indexes=indexes, position="" if damaged_files else base.position
        )
        try:
            if bucket.document(RESTORING):
                raise Failure(
                    "The bucket's restore is unfinished. Run `dynamo backup restore` again."
                )
            position, changed_keys = self._read_changed_keys(bucket, base)
            self._saver = BucketSaver(
                self.client, self.repo, self.progress, bucket, indexes, changed_keys
            )
            self._saver.save(partial(self._checkpoint, CHECKPOINT_S))
            if self.catalog.is_merging:
                raise Failure(
                    "Two stores were merging, so files may be missing. "
                    "Run `dynamo wait`, and back up again."
                )
        except Failure as failure:
            if failure.code == "no_such_bucket":
                print_message(f"{bucket.name} was deleted during the backup.")
                self._finish_bucket(bucket.name, None)
            elif failure.ends_all or failure.exit_code == EXIT_DENIED:
                raise
            else:
                self.progress.count("buckets", line=f"{bucket.name}: {failure.message}")
                self._finish_bucket(
                    bucket.name, replace(self._partial_state(base), problem=failure.message)
                )
            return
        compared_ms = self._snapshot.time_ms if changed_keys is None else base.compared_ms
        state = BucketState(bucket, self._saver.write_indexes(), position, compared_ms)
        self._finish_bucket(bucket.name, state)
        totals = pages.sum_totals(self.repo, [state])
        print_message(f"{bucket.name}: {format_count_and_size(totals.versions, totals.size)}")

    def _finish_bucket(self, name: str, state: BucketState | None) -> None:
        self._saver = None
        if state is None:
            del self._buckets[name]
        else:
            self._buckets[name] = state

    def _read_changed_keys(
        self, bucket: SavedBucket, base: BucketState
    ) -> tuple[str, list[str] | None]:
        """Return the current feed position, and the changed keys or None if they are unknown."""
        if bucket.versions < FEED_VERSIONS:
            return "", None

        def read_changes(position: str) -> ChangedFiles:
            request = ChangesWanted(bucket.name, bucket.id, position)
            page: ChangedFiles = self.client.send(routes.list_changed_files(request))
            return page

        is_due = self.compares_all or self._snapshot.time_ms > base.compared_ms + COMPARE_MS
        # Changed bucket properties can expose different versions without a feed event.
        is_same = (base.bucket.id, base.bucket.properties) == (bucket.id, bucket.properties)
        position = base.position if is_same and not is_due else ""
        changed_keys = list[str]()
        with suppress(Failure):
            while position and len(changed_keys) <= min(
                bucket.versions * CHANGES_SHARE, CHANGES_MAX
            ):
                page = read_changes(position)
                changed_keys += page.keys
                if page.is_complete:
                    return page.position, sorted(changed_keys)
                position = page.position if page.has_more and page.keys else ""
        with suppress(Failure):
            return read_changes("").position, None
        return "", None

    def _partial_state(self, base: BucketState) -> BucketState:
        """Combine the pages saved so far with the previous snapshot's pages for the other keys."""
        if self._saver is None or not (indexes := self._saver.write_indexes()):
            return base
        return BucketState(self._saver.bucket, tuple(dict.fromkeys((*indexes, *base.indexes))))

    def _checkpoint(self, after_s: float = 0.0) -> None:
        """Write a checkpoint, unless the last one is less than `after_s` old."""
        with self._checkpoint_lock:
            if self.client.timing.now() < self._checkpointed_at + after_s:
                return
            buckets = dict(self._buckets)
            if self._saver is not None:
                name = self._saver.bucket.name
                buckets[name] = self._partial_state(buckets[name])
            snapshot = replace(self._snapshot, buckets=tuple(buckets.values()))
            self.repo.write_snapshot(snapshot, is_finished=False)
            self._checkpointed_at = self.client.timing.now()
