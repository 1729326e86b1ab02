"""Brings the copy of one bucket up to date: lists both sides, copies, and then removes."""

from collections.abc import Iterable, Iterator, Mapping
from itertools import chain, islice
from typing import cast

import attrs
from msgspec.structs import replace

from dynamo.cli.migrate.engine.files import SourceFiles
from dynamo.cli.migrate.engine.inventory import Inventory
from dynamo.cli.migrate.engine.listing import SourceListing
from dynamo.cli.migrate.engine.report import Progress, Report
from dynamo.cli.migrate.engine.source import SourceError
from dynamo.cli.migrate.engine.store import SourceStore
from dynamo.cli.migrate.engine.target import TargetClient
from dynamo.cli.migrate.engine.transfer import SMALL_BYTES_MAX, VersionTransfer, describe_loss
from dynamo.cli.migrate.rules.documents import has_same_settings
from dynamo.cli.migrate.rules.plan import (
    Copy,
    ForeignFile,
    Removal,
    Review,
    Step,
    pair_files,
    plan_file,
)
from dynamo.cli.support.threads import run_in_threads
from dynamo.client.failure import Failure
from dynamo.errors import BadRequest
from dynamo.features.migration.rules import protocol, routes
from dynamo.features.migration.rules.entries import SourceEntry
from dynamo.features.migration.rules.state import has_date_moved
from dynamo.features.record_transfer.rules.protocol import OfBucket
from dynamo.kernel.model.names import check_key
from dynamo.text.phrases import format_count, format_names, format_size

BATCH_STEPS_MAX = 50


@attrs.frozen(repr=False)
class RunContext:
    """What the buckets of a run share."""

    store: SourceStore
    target: TargetClient
    inventory: Inventory
    progress: Progress
    run_id: str
    jobs: int
    is_finish: bool
    is_dry_run: bool


@attrs.define
class PlanCounts:
    """The size of a bucket's plan. All but the bytes count versions."""

    listed: int = 0
    refused: int = 0
    copies: int = 0
    copy_bytes: int = 0
    superseding: int = 0
    reviews: int = 0
    changed: int = 0
    """The reviews for which the listing shows other attributes than the copy has."""

    removals: int = 0
    kept: int = 0
    outdated: int = 0
    """The earlier copies that will be removed or replaced. The others are `kept`."""


@attrs.define(eq=False, repr=False)
class BucketSync:
    """Its methods raise `SourceError` and `Failure`."""

    context: RunContext
    name: str
    created_ms: int
    """The source's creation date before the listing, or 0 if it is unknown."""

    recorded_ms: int
    """The date with which the cluster knows the source's bucket."""

    report: Report
    settings: protocol.SourceSettings = attrs.field(init=False)
    begun: protocol.BegunRun = attrs.field(init=False)
    planned: PlanCounts = attrs.field(factory=PlanCounts, init=False)
    _request: protocol.RunToBegin = attrs.field(init=False)
    _files: SourceFiles = attrs.field(init=False)
    _listing: SourceListing = attrs.field(init=False)

    def begin(self, *, is_dry_run: bool, takes_over: bool = False) -> None:
        """Become the bucket's only writer, and copy the settings that are not postponed."""
        context = self.context
        store = context.store
        self.settings = store.read_settings(self.name)
        may_have_locks = "object-lock" in (*self.settings.documents, *self.settings.unread)
        self._files = SourceFiles(store, self.name, may_have_locks)
        self._request = request = protocol.RunToBegin(
            self.name,
            context.run_id,
            store.identity,
            self.recorded_ms,
            self.settings,
            takes_over,
            is_dry_run,
        )
        self.begun = context.target.migrations.send(routes.begin_migration_run(request))
        for loss in self.begun.losses:
            self.report.add_loss(loss)
        for warning in self.begun.warnings:
            self.report.warn(warning)
        if unread := self.settings.unread:
            self.report.add_loss(
                f"These settings could not be read: {format_names(unread)}. Check the key's "
                "permissions, and any proxy."
            )
        if not store.identity.is_minio and "versioning" in self.settings.documents:
            self.report.add_loss("Its old versions and delete markers stay behind.")

    def record_creation_date(self) -> None:
        """Accept the date from before the listing. A later one may be that of another bucket."""
        if self.created_ms and self.created_ms != self.recorded_ms:
            request = replace(self._request, new_created_ms=self.created_ms)
            self.context.target.migrations.send(routes.begin_migration_run(request))

    def require_bucket(self, dates: Mapping[str, int]) -> None:
        """Raise if the source's bucket is gone. Only MinIO's date proves that it is a new one."""
        if self.name not in dates or (
            self.context.store.identity.is_minio
            and has_date_moved(self.created_ms, dates[self.name])
        ):
            raise Failure("The source's bucket was deleted during the run. Its copies stay.")

    def list_source(self) -> None:
        """Read the source's whole listing, before anything is changed because of it."""
        context = self.context
        self._listing = SourceListing(
            self._files, context.inventory, context.progress, self.report, context.is_finish
        )
        self._listing.read()

    def plan(self, *, is_check: bool = False) -> None:
        """Compare the listing with the copies. A check leaves out the reviews that are routine."""
        context = self.context
        is_minio = context.store.identity.is_minio
        context.progress.begin(f"Comparing {self.name}")
        context.inventory.clear_steps(self.name)
        self.planned = planned = PlanCounts()
        bucket = OfBucket(self.name, self.begun.bucket_id)
        records = context.target.backups.list_records(bucket, "", None) if bucket.bucket_id else ()
        entries = context.inventory.list_entries(self.name)
        if self._may_be_stale and self._files.may_have_locks and context.is_finish and not is_check:
            entries = (e if e.is_marker else replace(e, attributes=None) for e in entries)
        for key, history, copies in pair_files(entries, records):
            context.progress.advance(len(history))
            planned.listed += len(history)
            try:
                steps = plan_file(
                    history,
                    copies,
                    now_ms=self.begun.now_ms,
                    reviews_unknown=not is_check and (is_minio or context.is_finish),
                    avoids_null=not is_minio and "object-lock" in self.settings.documents,
                )
            except ForeignFile as error:
                planned.refused += 1
                self.report.add_loss(str(error), key)
                continue
            kept_count = len(history)
            for step in steps:
                kept_count -= isinstance(step, Copy)
                self._add_step(step)
            planned.kept += kept_count
            planned.outdated += len(copies) - kept_count

    @property
    def _may_be_stale(self) -> bool:
        """True if nothing has checked the tags and locks in the listing against the drives."""
        return self.context.store.identity.is_minio and not self._listing.has_read_drives

    def _add_step(self, step: Step) -> None:
        planned = self.planned
        if isinstance(step, Removal):
            planned.removals += 1
        elif isinstance(step, Review):
            entry = step.copy.entry
            planned.reviews += 1
            planned.changed += entry.attributes is not None
            if self._may_be_stale:
                step = replace(step, copy=replace(step.copy, entry=replace(entry, attributes=None)))
        elif reason := self._explain_refusal(step.entry):
            planned.refused += 1
            self.report.add_loss(describe_loss(step.entry, reason), step.entry.key)
            return
        else:
            planned.copies += 1
            planned.copy_bytes += step.entry.size
            planned.superseding += step.supersedes
        self.context.inventory.add_step(self.name, step)

    def _explain_refusal(self, entry: SourceEntry) -> str:
        if entry.has_customer_key:
            return "It is encrypted with a key that only its owner has (SSE-C)."
        if entry.size > self.begun.file_bytes_max:
            return f"Files here have at most {format_size(self.begun.file_bytes_max)}."
        try:
            check_key(entry.key)
        except BadRequest as error:
            return str(error)
        return ""

    def copy(self) -> None:
        """Perform the planned copies and reviews."""
        self._perform(self._list_steps(removals=False), self.planned.copies + self.planned.reviews)

    def _list_steps(self, *, removals: bool) -> Iterator[Step]:
        return (step for _, step in self.context.inventory.list_steps(self.name, removals=removals))

    def _perform(self, steps: Iterator[Step], count: int) -> None:
        jobs = self.context.jobs
        batch_size = min(count // jobs + 1, BATCH_STEPS_MAX)
        batches = _form_batches(cast("Iterator[Copy | Review]", steps), batch_size)
        transfer = self._make_transfer()
        run_in_threads(batches, lambda: transfer.perform, min(jobs, count))

    def remove(self) -> None:
        """Remove the copies that the source no longer has, if it confirms each of them."""
        context = self.context
        if self.planned.superseding:
            self.plan(is_check=True)
        if not (count := self.planned.removals):
            return
        if self.report.counts["denied"]:
            self.report.add_loss(
                f"{format_count(count, 'version')} that the source no longer lists will not be "
                "removed here, because the key may not read all files."
            )
            return
        context.progress.begin(f"Checking deletes in {self.name}", count)
        removals = context.inventory.list_steps(self.name, removals=True)
        run_in_threads(removals, lambda: self._confirm_removal, min(context.jobs, count))
        self.require_bucket(context.store.list_buckets())
        changes = (
            protocol.ChangedVersion(step.key, step.version_id, None)
            for step in self._list_steps(removals=True)
            if isinstance(step, Removal)
        )
        transfer = self._make_transfer()
        while batch := list(islice(changes, BATCH_STEPS_MAX)):
            transfer.change(batch, "removed")

    def _confirm_removal(self, numbered_step: tuple[int, Step]) -> None:
        """Drop a removal from the plan if the source still has its version."""
        number, step = numbered_step
        assert isinstance(step, Removal)
        self.context.progress.advance(1)
        try:
            if step.is_superseded or not self._files.exists(step.key, step.origin):
                return
            is_listed = self._files.find_listed(step.key, step.origin) is not None
        except SourceError as error:
            message = f"It is unknown whether {step.key!r} is gone."
            raise SourceError(f"{message} {error}", error.status, error.code) from None
        self.context.inventory.drop_step(number)
        is_searched = self._listing.has_read_drives and "\\" not in step.key.rpartition("/")[0]
        is_new = is_searched and not self.context.inventory.has_key(self.name, step.key)
        if is_listed or is_new:
            self.report.count(changed_meanwhile=1)
        else:
            self.report.add_loss(
                "The source has it, but no longer lists it. Its copy is kept, and may be outdated.",
                step.key,
            )

    def check_unchanged(self) -> None:
        """List both sides again. A missing copy is a loss, and a change of the source a failure.

        No operator can accept such a change, because further ones may follow it unnamed.
        """
        counts = self.report.counts
        fingerprint = self._take_fingerprint()
        failed_count = max(counts["file_losses"] - self.planned.refused, 0)
        self.list_source()
        self.plan(is_check=True)
        steps = chain(self._list_steps(removals=False), self._list_steps(removals=True))
        names = format_names({_key_of(step) for step in islice(steps, 5)})
        examples = names and f" These files differ: {names}."
        is_incomplete = self.planned.copies + self.planned.removals > failed_count
        if (
            fingerprint != self._take_fingerprint()
            or (is_incomplete and counts["changed_meanwhile"])
            or self._has_new_attributes()
        ):
            self.report.fail(
                f"The source has changed during the finish.{examples} Stop all its writers, and "
                "repeat the finish."
            )
        elif is_incomplete:
            self.report.add_loss(f"The copy is incomplete.{examples}")
        if not has_same_settings(self.context.store.read_settings(self.name), self.settings):
            self.report.fail("The source's settings have changed during the finish. Repeat it.")

    def _take_fingerprint(self) -> tuple[bytes, int]:
        return self.context.inventory.digest_entries(self.name), self._listing.undecided_count

    def _has_new_attributes(self) -> bool:
        """Review the copies that differ from the listing, because that may be what is stale."""
        counts = self.report.counts
        change_count = counts["updated"] + counts["copied"] + counts["changed_meanwhile"]
        reviews = (step for step in self._list_steps(removals=False) if isinstance(step, Review))
        self._perform(reviews, self.planned.reviews)
        return counts["updated"] + counts["copied"] + counts["changed_meanwhile"] > change_count

    def finish(self) -> None:
        request = protocol.RunToFinish(
            self.name, self.context.run_id, self.settings, self.begun.losses
        )
        target = self.context.target
        try:
            target.migrations.send(routes.finish_migration(request))
        except Failure as failure:
            # The response to an earlier attempt may have been lost.
            bucket = failure.code == "migration_run_ended" and target.list_buckets().get(self.name)
            if not bucket or bucket.status != "finished":
                raise
        self.report.status = "finished"

    def _make_transfer(self) -> VersionTransfer:
        context = self.context
        run = protocol.OfRun(self.name, context.run_id)
        return VersionTransfer(self._files, context.target, run, self.report, context.progress)


def _key_of(step: Step) -> str:
    if isinstance(step, Removal):
        return step.key
    return (step if isinstance(step, Copy) else step.copy).entry.key


def _form_batches(steps: Iterable[Copy | Review], size: int) -> Iterator[list[Copy | Review]]:
    """Group the steps for small files. Each other one is a batch of its own."""
    batch = list[Copy | Review]()
    for step in steps:
        if (step if isinstance(step, Copy) else step.copy).entry.size > SMALL_BYTES_MAX:
            yield [step]
            continue
        batch.append(step)
        if len(batch) == size:
            yield batch
            batch = []
    if batch:
        yield batch
