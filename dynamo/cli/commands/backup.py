"""The command group `dynamo backup`, and its subcommands that need no cluster."""

import json
from pathlib import Path
from typing import Any

import click

from dynamo.cli.backup.arguments import read_passphrase, require_snapshots, with_folder
from dynamo.cli.backup.engine import pages
from dynamo.cli.backup.engine.check import find_faults, verify_blobs
from dynamo.cli.backup.engine.exclusions import describe_exclusions
from dynamo.cli.backup.engine.progress import BackupProgress, WarningCollector, format_snapshot_time
from dynamo.cli.backup.engine.prune import (
    PrunePlan,
    Pruner,
    describe_missing_snapshots,
    missing_snapshot_advice,
)
from dynamo.cli.backup.engine.repository import (
    STATES,
    BackupFileDamaged,
    BackupRepository,
    open_to_prune,
    open_to_read,
)
from dynamo.cli.backup.make import make
from dynamo.cli.backup.restore import restore
from dynamo.cli.backup.rules.snapshots import KEEP_MS, snapshot_file_name
from dynamo.cli.support.command_aliases import AliasGroup
from dynamo.cli.support.option_types import RETENTION
from dynamo.cli.support.session import Session, confirm, with_yes_option
from dynamo.cli.support.terminal import ProgressBar, print_message, print_table
from dynamo.client.failure import Failure
from dynamo.text.phrases import format_count, format_size, render_names, render_number, render_size
from dynamo.text.timestamps import timestamp

_with_json = click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")


@click.group(cls=AliasGroup, commands=[make, restore])
def command() -> None:
    """Back up a cluster to a directory, and restore it.

    A backup is encrypted, and cannot be opened without its passphrase. The passphrase is read from
    DYNAMO_BACKUP_PASSPHRASE, or from the terminal.
    """


@command.command()
@with_folder
@_with_json
@click.pass_obj
def ls(session: Session, path: Path, as_json: bool) -> None:
    """List the snapshots in a backup, oldest first.

    `dynamo backup restore DIR BUCKET/FILE --as NAME --dry-run` says whether they have a file.
    """
    with open_to_read(path, read_passphrase) as repo:
        summaries = {
            time_ms: _describe_snapshot(repo, time_ms) for time_ms in require_snapshots(repo)
        }
    if as_json:
        click.echo(json.dumps({"snapshots": list(summaries.values())}))
        return
    has_exclusion = any(summary["excluded"] for summary in summaries.values())
    rows = [
        (
            format_snapshot_time(time_ms, session.timing.wall()),
            summary["cluster"] or "",
            render_number(summary["buckets"]),
            render_number(summary["files"]),
            "" if summary["damaged"] else render_size(summary["bytes"]),
            "damaged" if summary["damaged"] else "" if summary["complete"] else "not complete",
            *([", ".join(summary["excluded"] or ())] if has_exclusion else []),
        )
        for time_ms, summary in summaries.items()
    ]
    header = (
        "TIME",
        "CLUSTER",
        "BUCKETS",
        "FILES",
        "SIZE",
        "",
        *(["EXCLUDED"] if has_exclusion else []),
    )
    print_table(header, rows, "BUCKETS FILES SIZE", wrapped="EXCLUDED" if has_exclusion else "")


def _describe_snapshot(repo: BackupRepository, time_ms: int) -> dict[str, Any]:
    try:
        snapshot = repo.read_snapshot(time_ms)
        is_complete = pages.is_complete(repo, snapshot)
    except BackupFileDamaged:
        null_fields = dict.fromkeys(("cluster", "buckets", "files", "bytes", "keep_s", "excluded"))
        return {"time": timestamp(time_ms), "complete": False, "damaged": True, **null_fields}
    totals = pages.sum_totals(repo, snapshot.buckets)
    return {
        "time": timestamp(time_ms),
        "complete": is_complete,
        "damaged": False,
        "cluster": snapshot.catalog.cluster,
        "buckets": len(snapshot.buckets),
        "files": totals.versions,
        "bytes": totals.size,
        "keep_s": snapshot.keep_ms // 1000,
        "excluded": snapshot.excluded,
    }


@command.command()
@with_folder
@_with_json
@click.pass_obj
def check(session: Session, path: Path, as_json: bool) -> None:
    """Verify all data in a backup, and report whether it can be restored.

    This needs no cluster. The next `dynamo backup make` rewrites the blobs that are found damaged.
    """
    now = session.timing.wall()
    warnings = WarningCollector()
    damaged_times = set[int]()
    incomplete_times = set[int]()
    with (
        open_to_read(path, read_passphrase) as repo,
        ProgressBar(session.timing, in_bytes=True) as bar,
    ):
        times = require_snapshots(repo)
        progress = BackupProgress(bar)
        verify_blobs(repo, progress)
        for time_ms, is_damage, message in find_faults(repo, times[::-1]):
            (damaged_times if is_damage else incomplete_times).add(time_ms)
            if is_damage or time_ms == times[-1]:
                category = "newest" if time_ms == times[-1] else "older"
                progress.count(
                    category, line=f"Snapshot of {format_snapshot_time(time_ms, now)}: {message}"
                )
        damaged_files = [
            *repo.damaged_headers(),
            *_list_snapshot_files(sorted(damaged_times)),
        ]
        missing_files = _list_snapshot_files(repo.list_missing_snapshots())
        exclusions = describe_exclusions(repo.read_newest())
        if repo.read_checkpoint() is not None:
            warnings.add("The latest `dynamo backup make` has failed, or is still running.")
    if older_names := [
        format_snapshot_time(time_ms, now) for time_ms in sorted(incomplete_times - {times[-1]})
    ]:
        warnings.add(f"These older snapshots are not complete: {render_names(older_names)}.")
    if progress.counts["corrupt"] and not damaged_times:
        warnings.add("Blobs that no snapshot references are corrupt. Check this disk.")
    if as_json:
        report = {
            "ok": not (damaged_files or missing_files or progress.counts["newest"]),
            "snapshots": len(times),
            "newest": timestamp(times[-1]),
            "damaged": damaged_files + missing_files,
            "warnings": warnings.messages,
        }
        click.echo(json.dumps(report))
    _require_intact(repo, damaged_files, missing_files, progress.counts["newest"])
    print_message(
        f"The backup is intact: {format_count(len(times), 'snapshot')} in "
        f"{format_size(progress.counts['bytes'])}. The newest is from "
        f"{format_snapshot_time(times[-1], now)}.{exclusions}"
    )


def _list_snapshot_files(times: list[int]) -> list[str]:
    return [f"{STATES}/{snapshot_file_name(time_ms)}" for time_ms in times]


def _require_intact(
    repo: BackupRepository, damaged_files: list[str], missing_files: list[str], newest_faults: int
) -> None:
    """Raise `Failure` if a check has found damage, or faults in the newest snapshot."""
    damage_note = (
        f" Damaged: {render_names(damaged_files)}. Do not trust this disk." if damaged_files else ""
    )
    if missing_files:
        damage_note += f" Missing: {render_names(missing_files)}. {missing_snapshot_advice(repo)}"
    if newest_faults:
        raise Failure(
            t"The newest snapshot cannot be fully restored. If the cluster still has the files, "
            t"`dynamo backup make` reads them again.{damage_note}"
        )
    if damage_note:
        raise Failure(
            t"The newest {('remaining ' if missing_files else '')}snapshot is intact.{damage_note}"
        )


@command.command()
@with_folder
@click.option("--keep", type=RETENTION, help="The retention for this run only, such as 7d.")
@click.option("--dry-run", "is_dry_run", is_flag=True, help="Only show what has expired.")
@with_yes_option
@click.pass_obj
def prune(session: Session, path: Path, keep: int | None, is_dry_run: bool, yes: bool) -> None:
    """Delete expired snapshots and the leftovers of failed runs.

    `dynamo backup make` prunes automatically. Use this if the disk is too full for that: it needs
    no free space and no cluster. It asks for confirmation, and always keeps the newest complete
    snapshot.
    """

    def approve(plan: PrunePlan) -> bool:
        print_message(f"{plan.summary} {plan.concern}".strip())
        if not is_dry_run:
            confirm("Prune?", yes)
        return not is_dry_run

    with open_to_prune(path, read_passphrase) as repo:
        if not is_dry_run and (missing_times := repo.list_missing_snapshots()):
            confirm(
                t"{describe_missing_snapshots(repo, missing_times)} Delete their data permanently?",
                yes,
            )
            repo.delete_snapshots(missing_times)
        newest_snapshot = repo.read_newest()
        pruner = Pruner(repo, int(session.timing.wall() * 1000))
        usual_keep_ms = KEEP_MS if newest_snapshot is None else newest_snapshot.keep_ms
        pruner.prune(keep * 1000 if keep else usual_keep_ms, usual_keep_ms, approve)
        if is_dry_run:
            print_message("Nothing was deleted, because this is a dry run.")
        elif not pruner.pruned_count:
            if not repo.list_snapshots():
                confirm("There is no snapshot yet, so this deletes all saved data. Prune?", yes)
            pruner.collect_garbage()
            print_message("No snapshot has expired. A shorter --keep deletes more.")
