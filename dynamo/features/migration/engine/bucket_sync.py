"""Brings the copy of one bucket up to date: lists both sides, copies, and then removes."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import cast

import attrs

from dynamo.cli_support.threads import run_in_threads
from dynamo.client.failure import Failure
from dynamo.errors import BadRequest
from dynamo.features.migration.engine.files import SourceFiles
from dynamo.features.migration.engine.hidden_keys import BlindSpot, HiddenKeySearch
from dynamo.features.migration.engine.inventory import Inventory
from dynamo.features.migration.engine.report import Progress, Report
from dynamo.features.migration.engine.source import SourceError
from dynamo.features.migration.engine.store import SourceStore
from dynamo.features.migration.engine.target import TargetClient
from dynamo.features.migration.engine.transfer import (
    SMALL_BYTES_MAX,
    VersionTransfer,
    describe_loss,
)
from dynamo.features.migration.rules import protocol
from dynamo.features.migration.rules.entries import SourceEntry
from dynamo.features.migration.rules.plan import (
    Copy,
    ForeignFile,
    Removal,
    Review,
    Step,
    pair_files,
    plan_file,
)
from dynamo.features.record_transfer.rules.protocol import OfBucket
from dynamo.kernel.model.names import check_key
from dynamo.text.phrases import format_count, format_names, format_size

BATCH_STEPS_MAX = 50

_WORD = re.compile(rb'[^<>",]+')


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


@attrs.define(eq=False, repr=False)
class BucketSync:
    """Its methods raise `SourceError` and `Failure`."""

    context: RunContext
    name: str
    created_ms: int
    report: Report
    settings: protocol.SourceSettings = attrs.field(init=False)
    begun: protocol.BegunRun = attrs.field(init=False)
    planned: Counter[str] = attrs.field(factory=Counter, init=False)
    """The steps of the last plan by kind, and the bytes to copy."""

    _files: SourceFiles = attrs.field(init=False)
    _has_searched: bool = attrs.field(default=False, init=False)

    def begin(self, *, is_dry_run: bool, takes_over: bool = False) -> None:
        """Become the bucket's only writer, and copy the settings that are not postponed."""
        context = self.context
        store = context.store
        self.settings = store.read_settings(self.name)
        may_have_locks = "object-lock" in (*self.settings.documents, *self.settings.unread)
        self._files = SourceFiles(store, self.name, may_have_locks)
        request = protocol.RunToBegin(
            self.name,
            context.run_id,
            store.identity,
            self.created_ms,
            self.settings,
            takes_over,
            is_dry_run,
        )
        self.begun = context.target.migrations.send("begin", request, protocol.BegunRun)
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

    def list_source(self) -> None:
        """Read the source's whole listing, before anything is changed because of it."""
        context = self.context
        context.progress.begin(f"Listing {self.name}")
        context.inventory.clear_entries(self.name)
        is_empty = True
        blind_spot = BlindSpot()
        for page in self._files.list_pages():
            context.inventory.add_entries(self.name, page)
            context.progress.advance(len(page))
            is_empty &= not page
            blind_spot.add_keys(entry.key for entry in page)
        self._check_uploads()
        if context.store.identity.is_minio:
            search = HiddenKeySearch(self._files, context.inventory, context.progress)
            try:
                for key, reason in search.run(is_listing_empty=is_empty):
                    self.report.add_loss(reason, key)
                self._has_searched = True
                blind_spot.report_to(self.report)
            except SourceError as error:
                advice = "" if context.store.is_root else " Use MinIO's root key."
                self.report.add_loss(
                    "Could not search for the keys that MinIO does not list, such as a/b beside "
                    f"a. {error}{advice}"
                )

    def _check_uploads(self) -> None:
        try:
            keys = self.context.store.list_upload_keys(self.name)
        except SourceError as error:
            if error.is_temporary:
                raise
            self.report.add_loss(
                f"Unfinished uploads may stay behind, since they could not be listed. {error} "
                "Check that the key has the permission s3:ListBucketMultipartUploads."
            )
            return
        if keys:
            names = format_names(set(keys))
            self.report.add_loss(f"Unfinished uploads stay behind, such as {names}.")

    def plan(self, *, is_check: bool = False) -> None:
        """Compare the listing with the copies. A check leaves out the reviews that are routine."""
        context = self.context
        is_minio = context.store.identity.is_minio
        context.progress.begin(f"Comparing {self.name}")
        context.inventory.clear_steps(self.name)
        self.planned = Counter()
        bucket = OfBucket(self.name, self.begun.bucket_id)
        records = context.target.backups.list_records(bucket, "", None) if bucket.bucket_id else ()
        for key, history, copies in pair_files(context.inventory.list_entries(self.name), records):
            context.progress.advance(len(history))
            self.planned["listed"] += len(history)
            try:
                steps = plan_file(
                    history,
                    copies,
                    now_ms=self.begun.now_ms,
                    reviews_unknown=not is_check and (is_minio or context.is_finish),
                    avoids_null=not is_minio and "object-lock" in self.settings.documents,
                )
            except ForeignFile as error:
                self.planned["refused"] += 1
                self.report.add_loss(str(error), key)
                continue
            for step in steps:
                self._add_step(step)

    def _add_step(self, step: Step) -> None:
        if isinstance(step, Copy):
            if reason := self._explain_refusal(step.entry):
                self.planned["refused"] += 1
                self.report.add_loss(describe_loss(step.entry, reason), step.entry.key)
                return
            self.planned.update(bytes=step.entry.size, superseding=step.supersedes)
        elif isinstance(step, Review):
            self.planned["changed"] += step.copy.entry.attributes is not None
        self.planned[type(step).__name__.lower()] += 1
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
        context = self.context
        count = self.planned["copy"] + self.planned["review"]
        batch_size = min(count // context.jobs + 1, BATCH_STEPS_MAX)
        steps = (step for _, step in context.inventory.list_steps(self.name, removals=False))
        batches = _form_batches(cast("Iterator[Copy | Review]", steps), batch_size)
        transfer = self._make_transfer()
        run_in_threads(batches, lambda: transfer.perform, min(context.jobs, count))

    def remove(self) -> None:
        """Remove the copies that the source no longer has, if it confirms each of them."""
        context = self.context
        if self.planned["superseding"]:
            self.plan(is_check=True)
        if not (count := self.planned["removal"]):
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
        if context.store.list_buckets().get(self.name) != self.created_ms:
            raise Failure("The source's bucket was deleted during the run. Nothing was removed.")
        changes = (
            protocol.ChangedVersion(step.key, step.version_id, None)
            for _, step in context.inventory.list_steps(self.name, removals=True)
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
            message = f"Nothing was removed, because it is unknown whether {step.key!r} is gone."
            raise Failure(f"{message} {error}") from None
        self.context.inventory.drop_step(number)
        is_new = self._has_searched and not self.context.inventory.has_key(self.name, step.key)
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
        inventory = self.context.inventory
        digest = inventory.digest_entries(self.name)
        failed_count = self.report.counts["file_losses"] - self.planned["refused"]
        self.list_source()
        self.plan(is_check=True)
        steps = (
            s for kind in (False, True) for _, s in inventory.list_steps(self.name, removals=kind)
        )
        names = format_names({_key_of(step) for step in islice(steps, 5)})
        examples = names and f" These files differ: {names}."
        if digest != inventory.digest_entries(self.name):
            self.report.fail(
                f"The source has changed during the finish.{examples} Stop all its writers, and "
                "repeat the finish."
            )
        elif sum(self.planned[kind] for kind in ("copy", "review", "removal")) > max(
            failed_count, 0
        ):
            self.report.add_loss(f"The copy is incomplete.{examples}")
        if not _has_same_settings(self.context.store.read_settings(self.name), self.settings):
            self.report.fail("The source's settings have changed during the finish. Repeat it.")

    def finish(self) -> None:
        request = protocol.RunToFinish(
            self.name, self.context.run_id, self.settings, self.begun.losses
        )
        target = self.context.target
        try:
            target.migrations.send("finish", request)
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


def _has_same_settings(first: protocol.SourceSettings, second: protocol.SourceSettings) -> bool:
    """Compare the words of each document in any order. MinIO shuffles its lists and tags."""

    def summarize(settings: protocol.SourceSettings) -> object:
        words = {name: sorted(_WORD.findall(text)) for name, text in settings.documents.items()}
        return words, settings.quota_bytes

    return summarize(first) == summarize(second)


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
