"""One run of `dynamo migrate`: selects the buckets, and takes each step for all of them."""

from collections.abc import Callable, Mapping, Sequence

import attrs

from dynamo.cli.migrate.engine.bucket_sync import BucketSync, RunContext
from dynamo.cli.migrate.engine.creation_date import confirm_moved_date
from dynamo.cli.migrate.engine.report import Report
from dynamo.cli.migrate.engine.source import SourceError
from dynamo.cli.migrate.engine.target import ends_run
from dynamo.client.failure import EXIT_NOT_FOUND, Failure
from dynamo.features.migration.rules.protocol import TargetBucket
from dynamo.features.migration.rules.state import ABANDON_ADVICE, has_date_moved
from dynamo.text.phrases import escape_control_chars, format_names


@attrs.define(eq=False, repr=False)
class MigrationRun:
    """A bucket that fails is left out of the later steps. Methods raise what ends the whole run."""

    context: RunContext
    selection: Sequence[str]
    """The buckets that the user has named."""

    store_report: Report = attrs.field(factory=Report, init=False)
    reports: list[Report] = attrs.field(factory=list, init=False)
    new_names: list[str] = attrs.field(factory=list, init=False)
    taken_names: list[str] = attrs.field(factory=list, init=False)
    """The buckets that exist here, but are not migrating yet."""

    _syncs: list[BucketSync] = attrs.field(factory=list, init=False)
    _source_buckets: Mapping[str, int] = attrs.field(factory=dict, init=False)

    @property
    def syncs(self) -> list[BucketSync]:
        return [sync for sync in self._syncs if sync.report.status == "migrating"]

    def count_losses(self) -> int:
        return sum(report.counts["losses"] for report in (self.store_report, *self.reports))

    def select_buckets(self) -> None:
        """Decide what each bucket needs, and change nothing."""
        context = self.context
        targets = context.target.list_buckets()
        self._source_buckets = context.store.list_buckets()
        self._refuse_own_cluster(targets)
        unfinished_names = [
            bucket.name
            for bucket in targets.values()
            if bucket.status == "migrating"
            and bucket.source
            and (
                bucket.source.is_same_store(context.store.identity)
                or bucket.source.url == context.store.identity.url
            )
        ]
        known_names = {*self._source_buckets, *unfinished_names}
        if unknown_names := set(self.selection) - known_names:
            names = escape_control_chars(format_names(unknown_names))
            raise Failure(t"The source shows this key no bucket {names}.", EXIT_NOT_FOUND)
        identity = context.store.identity
        may_begin = bool(self.selection) or all(
            bucket.has_source(identity)
            for bucket in targets.values()
            if bucket.source and bucket.source.url == identity.url
        )
        for name in sorted(set(self.selection) or known_names):
            self._select_bucket(name, targets.get(name), may_begin=may_begin)
        self._for_each(self._preview)

    def _refuse_own_cluster(self, targets: Mapping[str, TargetBucket]) -> None:
        """Raise if the source is this cluster, as it is once that has taken the old address."""
        store = self.context.store
        for name in sorted(self._source_buckets.keys() & targets.keys()):
            if (site_id := targets[name].site_id) and site_id == store.read_site_id(name):
                raise Failure(
                    t"{store.identity.url} is this cluster itself, so nothing was changed. Give "
                    t"the address of the old store, or remove the job that runs this command."
                )

    def _select_bucket(self, name: str, target: TargetBucket | None, *, may_begin: bool) -> None:
        report = Report(name)
        self.reports.append(report)
        is_new = target is None or target.status == "local"
        if target is not None and target.status == "finished":
            report.status = "finished earlier"
            if not target.has_source(self.context.store.identity):
                report.fail(
                    "It was migrated from another store, and no migration changes it again."
                )
        elif name not in self._source_buckets:
            report.fail(
                "The source no longer shows this bucket, so nothing was changed. Check the URL "
                f"and the key. {ABANDON_ADVICE}"
            )
        elif is_new and not may_begin:
            report.fail(
                "Other buckets were migrated from another store at this URL, so nothing was "
                "changed. To migrate this one from the present store, name it after the URL."
            )
        else:
            recorded_ms = created_ms = self._source_buckets[name]
            if target is not None and not self.context.store.identity.is_minio:
                recorded_ms = target.source_created_ms or created_ms
            self._syncs.append(BucketSync(self.context, name, created_ms, recorded_ms, report))
            if is_new:
                (self.taken_names if target else self.new_names).append(name)

    def _preview(self, sync: BucketSync) -> None:
        """Find out before the question whether a migration can begin, and what stays behind."""
        if sync.name in self.new_names + self.taken_names:
            sync.begin(is_dry_run=True)

    def compare(self) -> None:
        context = self.context
        self._for_each(
            lambda sync: sync.begin(
                is_dry_run=context.is_dry_run, takes_over=sync.name in self.taken_names
            )
        )
        self._for_each(BucketSync.list_source)
        self._for_each(BucketSync.plan)
        for sync in self.syncs:
            planned = sync.planned
            sync.report.count(listed=planned.listed)
            if context.is_dry_run:
                sync.report.count(
                    copied=planned.copies,
                    bytes=planned.copy_bytes,
                    updated=planned.changed,
                    removed=planned.removals,
                )

    def confirm_buckets(self, *, yes: bool) -> None:
        """Make sure that each listing is of the bucket that was copied so far. This may ask."""
        dates = self.context.store.list_buckets()

        def confirm(sync: BucketSync) -> None:
            sync.require_bucket(dates)
            seen_dates = sync.created_ms, dates[sync.name]
            if any(has_date_moved(sync.recorded_ms, date_ms) for date_ms in seen_dates):
                confirm_moved_date(sync, yes=yes)

        self._for_each(confirm)

    def apply(self) -> None:
        versions = sum(sync.planned.copies + sync.planned.reviews for sync in self.syncs)
        size = sum(sync.planned.copy_bytes for sync in self.syncs)
        self.context.progress.begin("Copying", versions, size)
        self._for_each(BucketSync.copy)
        self._for_each(BucketSync.remove)

    def check_unchanged(self) -> None:
        self._for_each(BucketSync.check_unchanged)
        buckets = self.context.store.list_buckets()
        self._for_each(lambda sync: sync.require_bucket(buckets))
        if not self.selection and (names := buckets.keys() - self._source_buckets.keys()):
            self.store_report.add_loss(
                f"These buckets were created during the finish: {format_names(names)}."
            )

    def finish(self) -> None:
        self._for_each(BucketSync.finish)

    def _for_each(self, step: Callable[[BucketSync], None]) -> None:
        for sync in self.syncs:
            try:
                step(sync)
            except SourceError as error:
                self.context.store.list_buckets()  # This ends the run if the source is down.
                advice = (
                    " Run the command again when the source is healthy."
                    if error.is_temporary
                    else ""
                )
                sync.report.fail(
                    f"It could not be read, so it stays unfinished. {error}{advice}",
                    is_temporary=error.is_temporary,
                )
            except Failure as failure:
                if ends_run(failure) or failure.code == "not_implemented":
                    raise
                sync.report.fail(failure.message)
