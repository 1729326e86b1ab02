"""Restores the buckets of a snapshot: `dynamo backup restore`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import takewhile
from shlex import quote

import attrs
from msgspec.structs import replace

from dynamo.client.failure import NOT_ALLOWED, Failure
from dynamo.client.terminal import Bar
from dynamo.features.access.rules.policy_conditions import PolicyError
from dynamo.features.backup.engine import pages
from dynamo.features.backup.engine.bucket_restore import BucketRestorer
from dynamo.features.backup.engine.cluster_client import BackupClient
from dynamo.features.backup.engine.progress import BackupProgress, say
from dynamo.features.backup.engine.restore_access import AccessRestore, warn
from dynamo.features.backup.engine.snapshots import Snapshots
from dynamo.features.backup.permissions.settings import with_settings
from dynamo.features.backup.rules import protocol, restoring
from dynamo.features.backup.rules.manifest import Catalog, SavedBucket
from dynamo.features.backup.rules.protocol import OfBucket
from dynamo.features.backup.rules.snapshots import BucketState
from dynamo.features.backup.rules.visibility import find_obstacles
from dynamo.features.lifecycle.rules import LIFECYCLE
from dynamo.kernel.model.formats.versions import VERSIONING
from dynamo.text.phrases import format_count, names
from dynamo.text.timestamps import timestamp

_ACTS = dict(zip(restoring.ACTIVE, ("lifecycle rules", "webhooks", "mirrors"), strict=True))
_OBSTACLES = {
    "marker": ("hidden", "A newer delete marker hides it."),
    "version": ("hidden", "A newer version is current."),
    "lifecycle": ("expired", "It has expired, so a lifecycle rule will delete it."),
}


@attrs.frozen(kw_only=True)
class RestoreOptions:
    bucket: str = ""
    """The bucket to restore, or "" for all buckets and access keys."""

    prefix: str = ""
    new_name: str = ""
    overwrites: bool = False
    is_passive: bool = False
    is_dry_run: bool = False
    keeps_public_access: bool = False

    @property
    def is_private_copy(self) -> bool:
        """True if anonymous access is left out. A copy may contain files that were withdrawn."""
        return self.new_name not in ("", self.bucket) and not self.keeps_public_access


@attrs.define(eq=False)
class RestoreRun:
    """Restores a snapshot into a cluster."""

    link: BackupClient
    snapshots: Snapshots
    cluster: Catalog
    """The cluster's buckets, access keys and permissions before the restore."""

    options: RestoreOptions
    access: AccessRestore = attrs.field(init=False)
    progress: BackupProgress = attrs.field(init=False)
    _existing: dict[str, SavedBucket] = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._existing = {bucket.name: bucket for bucket in self.cluster.buckets}
        self.access = AccessRestore(
            self.link,
            self.snapshots.history,
            self.cluster,
            is_whole=not self.options.bucket,
            is_dry_run=self.options.is_dry_run,
        )

    def list_new_buckets(self) -> list[SavedBucket]:
        """Return the buckets that the restore has to create."""
        return [wanted for _, wanted in self._choose() if self._find(wanted) is None]

    def list_empty_conflicts(self) -> list[str]:
        """Return the empty buckets that have the name of a saved one, and must be replaced."""
        return [
            wanted.name
            for wanted in self.list_new_buckets()
            if (other := self._existing.get(wanted.name))
            if next(self.link.list_records(other, "", None), None) is None
        ]

    def list_id_collisions(self) -> list[str]:
        """Return the cluster's access keys that would gain access by sharing a saved key's id."""
        new = (saved for saved, wanted in self._choose() if self._find(wanted) is None)
        return sorted(
            {key for saved in new for key in self.access.list_id_collisions(saved.bucket)}
        )

    def count_overwritten(self) -> int:
        """Print the files that `--overwrite` would replace, and return their number."""
        with Bar(self.link.timing, in_bytes=True) as bar:
            self.progress = BackupProgress(bar)
            for saved, wanted in self._choose():
                if (target := self._find(wanted)) is not None:
                    with self._reporting(wanted.name):
                        _require_compatible(wanted, target)
                        sender = self._make_sender(saved, target)
                        attrs.evolve(sender, is_dry_run=True, verifies=False).send()
        return self.progress.counts["overwritten"]

    def run(self, replaced: Sequence[str]) -> Counter[str]:
        """Run the restore and return its counters. Raises `Failure`.

        `replaced` lists existing empty buckets to replace with saved ones of the same name.
        """
        chosen = self._choose()
        folder = self.snapshots.folder
        with Bar(self.link.timing, in_bytes=True) as bar:
            self.progress = self.access.progress = BackupProgress(bar)
            self.progress.expect(pages.add_up(folder, [saved for saved, _ in chosen]).size)
            self.access.restore_keys()
            for saved, wanted in chosen:
                with self._reporting(wanted.name):
                    self._restore_bucket(saved, wanted, wanted.name in replaced)
        if self.progress.counts["made private"]:
            warn(
                f"The access of anonymous clients to {self.options.bucket} is not copied. "
                "For a public copy, restore under a new name with --public."
            )
        return self.progress.counts

    @contextmanager
    def _reporting(self, name: str) -> Iterator[None]:
        """Report the failure of one bucket, so that the others are still restored."""
        self.progress.begin(name)
        try:
            yield
        except PolicyError as error:
            self.progress.count("buckets", line=f"{name}: Its policy cannot be restored. {error}")
        except Failure as failure:
            is_final = failure.ends_all and failure.code != "no_such_bucket"
            if is_final or failure.exit_code == NOT_ALLOWED:
                raise
            self.progress.count("buckets", line=f"{name}: {failure.message}")

    def _find(self, bucket: SavedBucket) -> SavedBucket | None:
        """Return the cluster's bucket with the same name and creation time, or None."""
        existing = self._existing.get(bucket.name)
        return (
            existing if existing is not None and existing.created_ms == bucket.created_ms else None
        )

    def _choose(self) -> list[tuple[BucketState, SavedBucket]]:
        """Return (saved state, destination bucket) for each bucket to restore."""
        first_key = self.snapshots.chosen.catalog.first_key
        chosen = []
        for saved in self.snapshots.chosen.buckets:
            if self.options.bucket in ("", saved.bucket.name):
                wanted = restoring.renamed(saved.bucket, self.options.new_name or saved.bucket.name)
                if first_key != self.cluster.first_key:
                    wanted = restoring.with_owner(wanted, first_key)
                chosen.append((saved, wanted))
        return chosen

    def _make_sender(self, saved: BucketState, target: SavedBucket | None) -> BucketRestorer:
        options = self.options
        original = self._find(saved.bucket) if options.new_name else None
        return BucketRestorer(
            self.link,
            self.snapshots,
            self.progress,
            saved,
            target,
            original,
            prefix=options.prefix,
            overwrites=options.overwrites,
            is_dry_run=options.is_dry_run,
            verifies=True,
            is_private_copy=options.is_private_copy,
        )

    def _restore_bucket(self, saved: BucketState, wanted: SavedBucket, replaces: bool) -> None:
        options = self.options
        counts = self.progress.counts
        target = None if replaces else self._existing.get(wanted.name)
        if target is not None:
            _require_compatible(wanted, target)
        settings, origin = self.access.plan_settings(saved.bucket, wanted.name, target)
        if options.is_private_copy:
            settings = self.access.make_private(wanted.name, settings, target)
        wanted = with_settings(wanted, settings)
        if target is None and not options.is_dry_run:
            request = protocol.BucketToRestore(replace(wanted, entries=()), replaces)
            target = self.link.ask("buckets", request, SavedBucket)
        planned = target or replace(wanted, id=b"dry run")
        self.access.restore_bucket(saved.bucket, planned, settings, origin)
        is_new = target is None or bool(target.document(restoring.RESTORING))
        if is_new:
            self.access.restore_targets(wanted.entries, OfBucket(planned.name, planned.id))
        elif differing := restoring.other_settings(wanted, planned):
            say(f"{wanted.name} keeps its current settings. These differ: {names(differing)}.")
        before = counts.copy()
        self._make_sender(saved, target).send()
        lifecycle = target.document(LIFECYCLE) if target else ""
        if is_new and not options.is_passive:
            lifecycle = lifecycle or wanted.document(LIFECYCLE)
        if lifecycle or planned.document(VERSIONING):
            self._check_visibility(saved, wanted.name, target, lifecycle)
        if target is None or options.is_dry_run:
            return
        restored = counts["restored"] - before["restored"]
        say(f"{wanted.name}: {format_count(restored, 'file')} restored")
        if restored and target.document(LIFECYCLE):
            say(f"{wanted.name} has lifecycle rules, which may delete old files again.")
        if is_new and counts["failed"] == before["failed"]:
            self._finish(wanted, target)

    def _check_visibility(
        self, saved: BucketState, name: str, target: SavedBucket | None, lifecycle: str
    ) -> None:
        prefix = self.options.prefix
        has_hidden = False
        listed = self.link.list_records(target, prefix[:-1], None) if target else ()
        held = takewhile(lambda record: record.key[: len(prefix)] <= prefix, listed)
        records = self.snapshots.list_records(saved.indexes, prefix)
        for key, obstacle in find_obstacles(records, held, lifecycle, self.cluster.now_ms):
            kind, reason = _OBSTACLES[obstacle]
            self.progress.count(kind, line=f"{name}/{key}: {reason}")
            has_hidden |= kind == "hidden"
        if has_hidden:
            path = f"{name}/{prefix}"
            if prefix and not prefix.endswith("/") and key != prefix:
                path = path.rpartition("/")[0] + "/"
            warn(
                f"To make the saved versions in {path} current, run: dynamo restore {quote(path)} "
                f"--as-of {timestamp(self.snapshots.chosen.time_ms)}"
            )

    def _finish(self, wanted: SavedBucket, target: SavedBucket) -> None:
        active = {name: text for name in restoring.ACTIVE if (text := wanted.document(name))}
        request = protocol.BucketToFinish(target.name, target.id, active)
        is_passive = self.options.is_passive
        self.link.ask("finish", replace(request, documents={}) if is_passive else request)
        if active:
            what = names([_ACTS[name] for name in active])
            say(f"{wanted.name}: Its {what} {'are left out' if is_passive else 'are now active'}.")


def _require_compatible(wanted: SavedBucket, existing: SavedBucket) -> None:
    """Raise `Failure` unless a saved bucket can be restored into this existing bucket."""
    advice = "It is unchanged. To restore a copy, name the bucket and add --as NAME."
    if existing.created_ms != wanted.created_ms:
        raise Failure(f"The cluster has another bucket of this name, with files. {advice}")
    if lacking := restoring.lacking_settings(wanted, existing):
        raise Failure(f"The saved files need {names(lacking)}, which the bucket lacks. {advice}")
