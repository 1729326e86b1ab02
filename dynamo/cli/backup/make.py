"""`dynamo backup make`: save a snapshot, verify it, prune, and report to the cluster."""

import json
import shlex
import sys
from contextlib import closing
from pathlib import Path

import attrs
import click
from msgspec.structs import replace

from dynamo.api.limits import EXCLUDED_NAMES_MAX
from dynamo.api.model import Exclusions, LastBackup
from dynamo.cli.backup.arguments import read_passphrase, with_folder
from dynamo.cli.backup.engine import pages
from dynamo.cli.backup.engine.check import require_intact
from dynamo.cli.backup.engine.cluster_client import BackupClient
from dynamo.cli.backup.engine.create import BackupRun
from dynamo.cli.backup.engine.exclusions import check_exclusions, find_last_copies
from dynamo.cli.backup.engine.losses import describe_loss
from dynamo.cli.backup.engine.progress import (
    BackupProgress,
    WarningCollector,
    format_count_and_size,
    format_counts,
    format_snapshot_time,
)
from dynamo.cli.backup.engine.prune import PrunePlan, Pruner, describe_missing_snapshots
from dynamo.cli.backup.engine.repository import DISK_FULL, STATES, BackupRepository, open_to_write
from dynamo.cli.backup.rules.snapshots import BackupState, snapshot_file_name
from dynamo.cli.backup.status_line import CLOCK_SKEW_S
from dynamo.cli.support.option_types import PROTECTION, QuantityType
from dynamo.cli.support.path_arguments import BUCKET_NAME
from dynamo.cli.support.session import Session, with_cluster
from dynamo.cli.support.terminal import ProgressBar, print_message
from dynamo.client.failure import EXIT_TEMPFAIL, EXIT_USAGE, Failure
from dynamo.common.paths import exists
from dynamo.features.backup.rules.manifest import Catalog
from dynamo.text.phrases import (
    format_count,
    format_names,
    format_seconds,
    format_size,
    render_names,
)
from dynamo.text.quantities import refuse_ambiguous_minutes
from dynamo.text.timestamps import timestamp

_NODE_FILES = ("chunks/label", "disks.json", "disk.json")
"""Files whose presence identifies a node's data directory or disk."""


@attrs.frozen
class _Retention:
    """The option --keep."""

    duration_ms: int | None = None
    """None if the option is absent or ambiguous."""

    ambiguity: str = ""


def _read_retention(text: str) -> _Retention:
    seconds = PROTECTION.convert(text, None, None)
    try:
        refuse_ambiguous_minutes(text)
    except ValueError as error:
        return _Retention(ambiguity=f"--keep {text!r} {error}")
    return _Retention(seconds * 1000)


@click.command()
@with_folder
@click.option(
    "--keep",
    type=QuantityType("time", _read_retention),
    help="Retention: prune a snapshot this long after the next one was made, such as 180d. "
    "Later runs remember it.  [default: 30d]",
)
@click.option(
    "--exclude",
    multiple=True,
    type=BUCKET_NAME,
    metavar="BUCKET",
    help="Leave this bucket out of this snapshot. Later runs do not remember it. Can be repeated.",
)
@click.option("--compare", is_flag=True, help="Compare all files, not only the changed ones.")
@click.option("--new-cluster", is_flag=True, help="This cluster replaces the one saved in DIR.")
@click.option("--yes", "-y", is_flag=True, help="Prune even an unusually large amount of data.")
@with_cluster
def make(
    session: Session,
    path: Path,
    keep: _Retention | None,
    exclude: tuple[str, ...],
    compare: bool,
    new_cluster: bool,
    yes: bool,
) -> None:
    """Add a snapshot of the cluster to a backup, then prune expired snapshots.

    This saves all buckets with their files, versions and settings, and all access keys. It is
    incremental, and resumes after an interruption. It needs the admin token.

    Only a complete backup prunes. Deleting much more than a regular run needs confirmation.
    """
    excluded = tuple(sorted(set(exclude)))
    with closing(BackupClient(session)) as client:
        catalog = client.read_catalog()
        with open_to_write(path, read_passphrase) as repo:
            # Use the earlier clock, so that one fast clock cannot expire snapshots.
            pruner = Pruner(repo, min(catalog.now_ms, int(session.timing.wall() * 1000)))
            job = _BackupJob(
                client,
                repo,
                catalog,
                pruner,
                keep or _Retention(),
                excluded,
                compare,
                new_cluster,
                yes,
            )
            snapshot = job.run()
            totals = pages.sum_totals(repo, snapshot.buckets)
    _print_summary(job, snapshot, totals, as_json=session.as_json)
    # A damaged backup fails the job. Pruning that only awaits a decision or a reader does not.
    failure = job.prune_failure
    if keep and failure and failure.exit_code not in (EXIT_USAGE, EXIT_TEMPFAIL):
        raise Failure("The snapshot is saved, but --keep was not applied.", failure.exit_code)


def _print_summary(
    job: _BackupJob, snapshot: BackupState, totals: pages.SavedTotals, *, as_json: bool
) -> None:
    """Print the result of a run. Raise `Failure` if its snapshot is not complete."""
    if as_json:
        report = {
            "time": timestamp(snapshot.time_ms),
            "complete": not job.unreadable_summary,
            "added": job.repo.added_bytes,
            "files": totals.versions,
            "bytes": totals.size,
            "excluded": snapshot.excluded,
            "pruned": job.pruner.pruned_count,
            "freed": job.pruner.freed_bytes,
            "warnings": job.warnings.messages,
        }
        click.echo(json.dumps(report))
    if job.unreadable_summary:
        raise Failure(
            t"The backup is not complete: {job.unreadable_summary} could not be read. Their "
            t"earlier copies and everything else are saved, and no snapshot was pruned. Check "
            t"`dynamo status`, and run the command again."
        )
    retention_phrase = f"for {format_seconds(snapshot.keep_ms / 1000)}"
    if job.prune_failure:
        retention_phrase = "until the warning above is resolved"
    exclusion_phrase = f", without {render_names(job.excluded)}" if job.excluded else ""
    print_message(
        f"Saved {format_count(len(snapshot.buckets), 'bucket')}{exclusion_phrase}: "
        f"{format_count_and_size(totals.versions, totals.size)}. New in {job.repo.path}: "
        f"{format_size(job.repo.added_bytes)}. Earlier snapshots are kept {retention_phrase}."
    )


@attrs.define(eq=False)
class _BackupJob:
    """One run of `dynamo backup make`."""

    client: BackupClient
    repo: BackupRepository
    catalog: Catalog
    pruner: Pruner
    retention: _Retention
    excluded: tuple[str, ...]
    compares_all: bool
    is_new_cluster: bool
    is_confirmed: bool

    unreadable_summary: str = ""
    """The formatted count of files and buckets that could not be read."""

    prune_failure: Failure | None = None
    """The error that prevented pruning and requires operator action, if any."""

    @property
    def warnings(self) -> WarningCollector:
        return self.pruner.warnings

    def run(self) -> BackupState:
        repo = self.repo
        previous_snapshot = repo.read_newest()
        has_garbage = repo.is_dirty()
        check_exclusions(repo, self.catalog, self.excluded, self.warnings)
        self._check_setup()
        try:
            snapshot = self._save_snapshot()
        except Failure as failure:
            if failure.code != DISK_FULL or not has_garbage or not self._collect_garbage():
                raise
            repo.added_bytes = 0
            has_garbage = False
            snapshot = self._save_snapshot()
        require_intact(repo, snapshot.time_ms)
        if previous_snapshot is not None:
            self._warn_of_losses(previous_snapshot, snapshot)
        if self.unreadable_summary:
            return snapshot
        if not has_garbage:
            repo.mark_clean()
        snapshot = self._prune(snapshot)
        self._print_last_copies(snapshot)
        self._report_backup()
        if repo.is_dirty():
            self._collect_garbage()
        return snapshot

    def _check_setup(self) -> None:
        path = self.repo.path.resolve()
        snapshot_times = self.repo.list_snapshots()
        if missing_times := self.repo.list_missing_snapshots(snapshot_times):
            self.warnings.add(describe_missing_snapshots(self.repo, missing_times))
        elif not snapshot_times:
            print_message(
                f"This is the first backup in {self.repo.path}. Store its passphrase elsewhere."
            )
        for parent in path.parents:
            if any(exists(parent / name, if_unknown=False) for name in _NODE_FILES):
                self.warnings.add(
                    f"The backup is inside {parent}, a data directory of a node, and would be lost "
                    "with that node. Move it to another disk."
                )
        limit_ms = self.pruner.now_ms + CLOCK_SKEW_S * 1000
        if future_times := [time_ms for time_ms in snapshot_times if time_ms > limit_ms]:
            self.warnings.add(
                f"The snapshots from {snapshot_file_name(future_times[0])} on are dated in the "
                "future, and so is this one. Check the clocks of this machine and the cluster. "
                "If they are right, "
                f"delete those files from {path / STATES}, run this command again, and then "
                "`dynamo backup prune`."
            )

    def _save_snapshot(self) -> BackupState:
        if names := format_names(set(self.catalog.migrating).difference(self.excluded)):
            self.warnings.add(
                f"These buckets are skipped, because their migration is unfinished: {names}. "
                "Back up again after `dynamo migrate --finish`."
            )
        with ProgressBar(self.client.timing, in_bytes=True) as bar:
            progress = BackupProgress(bar)
            run = BackupRun(
                self.client, self.repo, progress, self.catalog, self.compares_all, self.excluded
            )
            snapshot = run.run(
                self.pruner.now_ms, self.retention.duration_ms, is_new_cluster=self.is_new_cluster
            )
        self.unreadable_summary = format_counts(progress.counts, gaps="file", buckets="bucket")
        return snapshot

    def _warn_of_losses(self, previous: BackupState, snapshot: BackupState) -> None:
        """Compare each bucket with its last copy, unless it is excluded and still exists."""
        keep_ms = self.retention.duration_ms or snapshot.keep_ms
        names = {state.bucket.name for state in previous.buckets}
        names -= {bucket.name for bucket in self.catalog.buckets}.intersection(self.excluded)
        names |= set(previous.excluded).difference(self.excluded)
        new_states = {state.bucket.name: state for state in snapshot.buckets}
        for name, copy in sorted(find_last_copies(self.repo, names, snapshot.time_ms).items()):
            if loss := describe_loss(self.repo, copy.state, new_states.get(name)):
                self.warnings.add(
                    f"Deleted since the last backup: {loss}. The snapshot of "
                    f"{self._format_time(copy.time_ms)} has the data, and is kept until "
                    f"{self._format_time(copy.superseded_ms + keep_ms)}."
                )

    def _print_last_copies(self, snapshot: BackupState) -> None:
        copies = find_last_copies(self.repo, self.excluded)
        for name in self.excluded:
            whereabouts = "No snapshot has it."
            if copy := copies.get(name):
                whereabouts = (
                    f"Its last snapshot, of {self._format_time(copy.time_ms)}, is kept until "
                    f"{self._format_time(copy.superseded_ms + snapshot.keep_ms)}."
                )
            print_message(f"{name} is excluded. {whereabouts}")

    def _format_time(self, time_ms: int) -> str:
        return format_snapshot_time(time_ms, self.client.timing.wall())

    def _collect_garbage(self) -> bool:
        """Delete unreferenced blobs. Return True if any space was freed."""
        try:
            self.pruner.collect_garbage()
        except Failure as failure:
            self.warnings.add(failure.message)
        return self.pruner.freed_bytes > 0

    def _prune(self, snapshot: BackupState) -> BackupState:
        """Prune, and only then store a shorter retention in the snapshot."""
        updated_snapshot = replace(snapshot, keep_ms=self.retention.duration_ms or snapshot.keep_ms)
        is_shorter = updated_snapshot.keep_ms < snapshot.keep_ms
        try:
            if self.retention.ambiguity:
                raise Failure(
                    t"Nothing was pruned, because {self.retention.ambiguity}.", EXIT_USAGE
                )
            if is_shorter or self.pruner.is_due(updated_snapshot.keep_ms):
                self.pruner.prune(updated_snapshot.keep_ms, snapshot.keep_ms, self._approve_prune)
            if is_shorter:
                self.repo.write_snapshot(updated_snapshot, is_finished=True)
        except Failure as failure:
            self.warnings.add(failure.message)
            if is_shorter or failure.exit_code != EXIT_TEMPFAIL:
                self.prune_failure = failure
            return snapshot
        return updated_snapshot

    def _approve_prune(self, plan: PrunePlan) -> bool:
        # The expired snapshots may have the only copies of files that the cluster has lost.
        concern = " ".join([plan.concern, *self.client.fetch_known_losses()]).strip()
        if not concern:
            return True
        self.warnings.add(f"{plan.summary} {concern}")
        is_interactive = sys.stdin.isatty() and sys.stderr.isatty()
        if self.is_confirmed or (is_interactive and click.confirm("Prune?", err=True)):
            return True
        raise Failure(
            t"Nothing was pruned, because that needs confirmation. Review the snapshots with "
            t"`dynamo backup ls {shlex.quote(str(self.repo.path))}`. Then repeat this command "
            t"once with --yes to delete them, or with a longer --keep to retain them.",
            EXIT_USAGE,
        )

    def _report_backup(self) -> None:
        backup = LastBackup(self.pruner.now_ms, self.prune_failure is not None)
        if names := self.excluded:
            backup = replace(backup, excluded=Exclusions(len(names), names[:EXCLUDED_NAMES_MAX]))
        try:
            self.client.record_backup(backup)
        except Failure as failure:
            self.warnings.add(f"`dynamo status` will not show this backup. {failure.message}")
