"""Restores the buckets of a snapshot: `dynamo backup restore`."""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import takewhile
from shlex import quote

import attrs
from msgspec.structs import replace

from dynamo.cli.backup.engine import pages
from dynamo.cli.backup.engine.bucket_restore import BucketRestorer
from dynamo.cli.backup.engine.cluster_client import BackupClient
from dynamo.cli.backup.engine.progress import BackupProgress, warn
from dynamo.cli.backup.engine.restore_access import AccessRestorer
from dynamo.cli.backup.engine.restore_options import RestoreOptions
from dynamo.cli.backup.engine.snapshots import EarlierRestores, SnapshotBrowser
from dynamo.cli.backup.rules.snapshots import BucketState
from dynamo.cli.backup.rules.visibility import (
    BucketUse,
    OrderConflicts,
    find_newest_shared_ms,
    find_obstacles,
    find_order_conflicts,
    has_later_version,
)
from dynamo.cli.support.terminal import ProgressBar, print_message
from dynamo.client.failure import EXIT_DENIED, Failure
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.backup.permissions.settings import with_settings
from dynamo.features.backup.rules import protocol, restoring, routes
from dynamo.features.backup.rules.manifest import Catalog, SavedBucket
from dynamo.features.lifecycle.rules import LIFECYCLE
from dynamo.features.record_transfer.rules.protocol import OfBucket
from dynamo.features.record_transfer.rules.records import SavedRecord
from dynamo.kernel.model.formats.versions import VERSIONING
from dynamo.text.phrases import format_count, render_names
from dynamo.text.timestamps import timestamp

_ACTIVE_LABELS = dict(
    zip(restoring.ACTIVE_DOCUMENTS, ("lifecycle rules", "webhooks", "mirrors"), strict=True)
)
_OBSTACLES = {
    "marker": ("hidden", "A newer delete marker hides it."),
    "version": ("hidden", "A newer version is current."),
    "lifecycle": ("expired", "It has expired, so a lifecycle rule will delete it."),
}


@attrs.define(eq=False)
class RestoreRun:
    """Restores a snapshot into a cluster."""

    client: BackupClient
    snapshots: SnapshotBrowser
    cluster: Catalog
    """The cluster's buckets, access keys and permissions before the restore."""

    options: RestoreOptions
    access: AccessRestorer = attrs.field(init=False)
    progress: BackupProgress = attrs.field(init=False)
    _cluster_buckets: dict[str, SavedBucket] = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._cluster_buckets = {bucket.name: bucket for bucket in self.cluster.buckets}
        history = self.snapshots.history
        self.access = AccessRestorer(self.client, history, self.cluster, self.options)

    def list_new_buckets(self) -> list[tuple[BucketState, SavedBucket]]:
        """Return (saved state, destination) for each bucket that the restore has to create."""
        return [pair for pair in self._select_buckets() if self._find_existing(pair[1]) is None]

    def list_empty_name_clashes(self) -> list[str]:
        """Return the empty buckets that have the name of a saved one, and must be replaced."""
        return [
            desired.name
            for _, desired in self.list_new_buckets()
            if (existing := self._cluster_buckets.get(desired.name))
            if next(self.client.list_records(existing.reference, "", None), None) is None
        ]

    def list_sending_buckets(self) -> list[str]:
        """Return the buckets that were saved with mirrors or webhooks, and are restored as copies.

        The saved bucket itself gets only files, and a bucket with a new name gets neither.
        """
        return [
            desired.name
            for state, desired in self._select_buckets()
            if any(map(desired.document, restoring.SENDING_DOCUMENTS))
            if not self.access.is_saved_bucket(state.bucket, self._find_finished(desired))
        ]

    def list_activated_copies(self) -> list[str]:
        """Return the existing copies that already send to a saved mirror or webhook."""
        return [
            desired.name
            for state, desired in self._select_buckets()
            if (target := self._find_existing(desired))
            if not self.access.is_saved_bucket(state.bucket, target)
            if restoring.list_destinations(desired) & restoring.list_destinations(target)
        ]

    def list_id_collisions(self) -> list[str]:
        """Return the cluster's access keys that would gain access by sharing a saved key's id."""
        buckets = (state.bucket for state, _ in self.list_new_buckets())
        return sorted({key for bucket in buckets for key in self.access.list_id_collisions(bucket)})

    def count_overwritten(self) -> int:
        """Print the files that `--overwrite` would replace, and return their number."""
        dry_run = attrs.evolve(self.options, is_dry_run=True)
        with ProgressBar(self.client.timing, in_bytes=True) as bar:
            self.progress = BackupProgress(bar)
            for state, desired in self._select_buckets():
                if (target := self._find_existing(desired)) is not None:
                    with self._report_failures(desired.name):
                        _require_compatible(desired, target)
                        restorer = self._make_restorer(state, target)
                        attrs.evolve(restorer, options=dry_run, verifies=False).upload_files()
        return self.progress.counts["overwritten"]

    def run(self, empty_buckets: Sequence[str]) -> Counter[str]:
        """Run the restore and return its counters. Raises `Failure`.

        `empty_buckets` lists existing empty buckets to replace with saved ones of the same name.
        """
        selection = self._select_buckets()
        repo = self.snapshots.repo
        with ProgressBar(self.client.timing, in_bytes=True) as bar:
            self.progress = self.access.progress = BackupProgress(bar)
            self.progress.expect(pages.sum_totals(repo, [state for state, _ in selection]).size)
            self.access.restore_keys()
            for state, desired in selection:
                with self._report_failures(desired.name):
                    self._restore_bucket(state, desired, desired.name in empty_buckets)
        if self.progress.counts["made private"]:
            warn(
                t"The access of anonymous clients to {self.options.bucket} is not copied. "
                t"For a public copy, restore under a new name with --public."
            )
        return self.progress.counts

    @contextmanager
    def _report_failures(self, name: str) -> Iterator[None]:
        """Report the failure of one bucket, so that the others are still restored."""
        self.progress.begin(name)
        try:
            yield
        except PolicyError as error:
            self.progress.count("buckets", line=f"{name}: Its policy cannot be restored. {error}")
        except Failure as failure:
            is_final = failure.ends_all and failure.code != "no_such_bucket"
            if is_final or failure.exit_code == EXIT_DENIED:
                raise
            self.progress.count("buckets", line=f"{name}: {failure.message}")

    def _find_existing(self, bucket: SavedBucket) -> SavedBucket | None:
        """Return the cluster's bucket with the same name and creation time, or None."""
        existing = self._cluster_buckets.get(bucket.name)
        return existing if existing and existing.created_ms == bucket.created_ms else None

    def _find_finished(self, bucket: SavedBucket) -> SavedBucket | None:
        """Like `_find_existing`, but return None if the bucket's restore is unfinished."""
        existing = self._find_existing(bucket)
        return None if existing and existing.document(restoring.RESTORING) else existing

    def _select_buckets(self) -> list[tuple[BucketState, SavedBucket]]:
        """Return (saved state, destination bucket) for each bucket to restore."""
        first_key = self.snapshots.selected.catalog.first_key
        selection = []
        for state in self.snapshots.selected.buckets:
            if self.options.bucket in ("", state.bucket.name):
                desired = restoring.rename_bucket(
                    state.bucket, self.options.new_name or state.bucket.name
                )
                if first_key != self.cluster.first_key:
                    desired = restoring.with_explicit_owner(desired, first_key)
                selection.append((state, desired))
        return selection

    def _make_restorer(self, state: BucketState, target: SavedBucket | None) -> BucketRestorer:
        options = self.options
        original = self._find_existing(state.bucket) if options.new_name else None
        conflicts = OrderConflicts()
        if target is not None and target.document(VERSIONING):
            saved_records = self.snapshots.list_records(state.indexes, options.prefix)
            use = self._find_use(state, target)
            conflicts = find_order_conflicts(saved_records, self._list_records(target), use)
        return BucketRestorer(
            self.client, self.snapshots, self.progress, state, target, original, conflicts, options
        )

    def _find_use(self, state: BucketState, target: SavedBucket) -> BucketUse:
        if target.document(restoring.RESTORING):
            return "unfinished"
        if self.access.is_saved_bucket(state.bucket, target):
            return "original"
        snapshots = self.snapshots
        prefix = self.options.prefix
        earlier_indexes = snapshots.list_earlier_indexes(state.bucket)
        selected_ms = snapshots.selected.time_ms
        restored_ms = target.restored_ms
        # A copy may have no record of its snapshot, as after the restore of a prefix. If clients
        # use it, assume the first snapshot that can have brought its files.
        if (prefix or not restored_ms) and has_later_version(
            self.client.list_records(target.reference, "", None), selected_ms
        ):
            saved_records = snapshots.list_records(state.indexes, prefix)
            shared_ms = find_newest_shared_ms(saved_records, self._list_records(target))
            times = (time_ms for time_ms in earlier_indexes if time_ms >= shared_ms)
            restored_ms = max(restored_ms, min(times, default=selected_ms))
        return EarlierRestores(snapshots, earlier_indexes, restored_ms)

    def _list_records(self, bucket: SavedBucket) -> Iterator[SavedRecord]:
        prefix = self.options.prefix
        listing = self.client.list_records(bucket.reference, prefix[:-1], None)
        return takewhile(lambda record: record.key[: len(prefix)] <= prefix, listing)

    def _restore_bucket(self, state: BucketState, desired: SavedBucket, replaces: bool) -> None:
        options = self.options
        counts = self.progress.counts
        target = None if replaces else self._cluster_buckets.get(desired.name)
        if target is not None:
            _require_compatible(desired, target)
        settings, origin = self.access.plan_settings(state.bucket, desired.name, target)
        if options.is_private_copy:
            settings = self.access.make_private(desired.name, settings, target)
        desired = with_settings(desired, settings)
        if target is None and not options.is_dry_run:
            request = protocol.BucketToRestore(replace(desired, entries=()), replaces)
            target = self.client.send(routes.begin_bucket(request))
        destination = target or replace(desired, id=b"dry run")
        self.access.restore_bucket(state.bucket, destination, settings, origin)
        is_new = target is None or bool(target.document(restoring.RESTORING))
        if is_new:
            self.access.restore_unplanned_entries(
                desired.entries, OfBucket(destination.name, destination.id)
            )
        elif differing_settings := restoring.differing_settings(desired, destination):
            print_message(
                f"{desired.name} keeps its current settings. "
                f"These differ: {render_names(differing_settings)}."
            )
        counts_before = counts.copy()
        self._make_restorer(state, target).upload_files()
        lifecycle = target.document(LIFECYCLE) if target else ""
        if is_new and not options.is_passive:
            lifecycle = lifecycle or desired.document(LIFECYCLE)
        if lifecycle or destination.document(VERSIONING):
            changes = counts - counts_before
            # A restored version may expire at once, or have the date of the one that it replaced.
            is_fragile = bool(lifecycle or options.overwrites) and "restored" in changes
            has_history = not (is_fragile or changes["differs"] or changes["overwritten"])
            self._check_visibility(state, desired.name, target, lifecycle, has_history=has_history)
        if target is None or options.is_dry_run:
            return
        restored_count = counts["restored"] - counts_before["restored"]
        print_message(f"{desired.name}: {format_count(restored_count, 'file')} restored")
        if restored_count and target.document(LIFECYCLE):
            print_message(f"{desired.name} has lifecycle rules, which may delete old files again.")
        if counts["failed"] == counts_before["failed"]:
            is_whole = not options.prefix and counts["damaged"] == counts_before["damaged"]
            # Without an earlier record, the files that differ may only have been left out before.
            is_whole &= bool(target.restored_ms) or counts["differs"] == counts_before["differs"]
            is_copy = not self.access.is_saved_bucket(state.bucket, target)
            is_recorded = is_whole and (is_new or is_copy) and bool(target.document(VERSIONING))
            self.finish_bucket(desired, target, is_recorded=is_recorded)

    def _check_visibility(
        self,
        state: BucketState,
        name: str,
        target: SavedBucket | None,
        lifecycle: str,
        *,
        has_history: bool,
    ) -> None:
        """`has_history` tells whether `dynamo restore` will find the saved versions."""
        prefix = self.options.prefix
        snapshot_ms = self.snapshots.selected.time_ms
        hidden_key = order = ""
        cluster_records = self._list_records(target) if target else ()
        records = self.snapshots.list_records(state.indexes, prefix)
        for file, obstacle, hidden_ms in find_obstacles(
            records, cluster_records, lifecycle, self.cluster.now_ms
        ):
            category, reason = _OBSTACLES[obstacle]
            path = f"{name}/{file.key}"
            # On a standby, what hides a file may predate the snapshot, so `--as-of` would keep it.
            if has_history and hidden_ms <= snapshot_ms:
                order = "before the commands above, "
                command = f"dynamo restore {quote(path)} --version {file.version_id}"
                reason += f" To make the saved version current, run: {command}"
            elif category == "hidden":
                hidden_key = file.key
            self.progress.count(category, line=f"{path}: {reason}")
        if hidden_key:
            path = f"{name}/{prefix}"
            if prefix and not prefix.endswith("/") and hidden_key != prefix:
                path = path.rpartition("/")[0] + "/"
            if has_history:
                advice = f"run: dynamo restore {quote(path)} --as-of {timestamp(snapshot_ms)}"
            else:
                key_path = path.partition("/")[2]
                source = f"NAME/{key_path}." if path.endswith("/") else f"NAME/{key_path}"
                advice = (
                    "restore them with --as NAME, and then run: "
                    f"dynamo cp -r --skip-unchanged {quote(source)} {quote(path)}"
                )
            warn(t"To make the saved versions in {path} current, {order}{advice}")

    def finish_bucket(
        self, desired: SavedBucket, target: SavedBucket, *, is_recorded: bool
    ) -> None:
        """Activate a new bucket. With `is_recorded`, let the bucket remember the snapshot."""
        snapshot_ms = self.snapshots.selected.time_ms if is_recorded else 0
        request = protocol.BucketToFinish(target.name, target.id, {}, snapshot_ms)
        if not target.document(restoring.RESTORING):
            if snapshot_ms > target.restored_ms:
                self.client.send(routes.finish_bucket(request))
            if self.options.is_active and (
                missing_labels := [
                    _ACTIVE_LABELS[name]
                    for name in restoring.ACTIVE_DOCUMENTS
                    if desired.document(name) and not target.document(name)
                ]
            ):
                warn(
                    t"{desired.name} existed already, so --active does not start its saved "
                    t"{render_names(missing_labels)}. Add them again if you need them."
                )
            return
        documents = {
            name: text for name in restoring.ACTIVE_DOCUMENTS if (text := desired.document(name))
        }
        is_passive = self.options.is_passive
        self.client.send(
            routes.finish_bucket(request if is_passive else replace(request, documents=documents))
        )
        if documents:
            features = render_names([_ACTIVE_LABELS[name] for name in documents])
            print_message(
                f"{desired.name}: Its {features} "
                f"{'are left out' if is_passive else 'are now active'}."
            )


def _require_compatible(desired: SavedBucket, existing: SavedBucket) -> None:
    """Raise `Failure` unless a saved bucket can be restored into this existing bucket."""
    advice = "It is unchanged. To restore a copy, name the bucket and add --as NAME."
    if existing.created_ms != desired.created_ms:
        raise Failure(t"The cluster has another bucket of this name, with files. {advice}")
    if missing_settings := restoring.missing_settings(desired, existing):
        raise Failure(
            t"The saved files need {render_names(missing_settings)}, which the bucket lacks. "
            t"{advice}"
        )
