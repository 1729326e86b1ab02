"""The command group `dynamo backup`, and its subcommands that need no cluster."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import click

from dynamo.client.command_aliases import AliasGroup
from dynamo.client.failure import Failure
from dynamo.client.option_types import RETENTION
from dynamo.client.session import Session, confirm, with_yes
from dynamo.client.terminal import Bar, print_table
from dynamo.features.backup.commands.arguments import ask_passphrase, require_snapshots, with_folder
from dynamo.features.backup.commands.make import make
from dynamo.features.backup.commands.restore import restore
from dynamo.features.backup.engine import pages
from dynamo.features.backup.engine.check import find_faults, verify_blobs
from dynamo.features.backup.engine.progress import BackupProgress, Warnings, name_time, say
from dynamo.features.backup.engine.prune import (
    PrunePlan,
    Pruner,
    advise_on_missing,
    describe_missing,
)
from dynamo.features.backup.engine.repository import (
    STATES,
    BackupFileDamaged,
    BackupRepository,
    open_to_prune,
    open_to_read,
)
from dynamo.features.backup.rules.snapshots import KEEP_MS, snapshot_file_name
from dynamo.text.phrases import format_count, format_size, names, number, size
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
    """List the snapshots in a backup, oldest first."""
    with open_to_read(path, ask_passphrase) as folder:
        found = {each: _describe(folder, each) for each in require_snapshots(folder)}
    if as_json:
        click.echo(json.dumps({"snapshots": list(found.values())}))
        return
    rows = [
        (
            name_time(time_ms, session.timing.wall()),
            each["cluster"] or "",
            number(each["buckets"]),
            number(each["files"]),
            "" if each["damaged"] else size(each["bytes"]),
            "damaged" if each["damaged"] else "" if each["complete"] else "not complete",
        )
        for time_ms, each in found.items()
    ]
    print_table(("TIME", "CLUSTER", "BUCKETS", "FILES", "SIZE", ""), rows, "BUCKETS FILES SIZE")


def _describe(folder: BackupRepository, time_ms: int) -> dict[str, Any]:
    try:
        snapshot = folder.read_snapshot(time_ms)
        is_complete = pages.is_complete(folder, snapshot)
    except BackupFileDamaged:
        unknown = dict.fromkeys(("cluster", "buckets", "files", "bytes", "keep_s"))
        return {"time": timestamp(time_ms), "complete": False, "damaged": True, **unknown}
    totals = pages.add_up(folder, snapshot.buckets)
    return {
        "time": timestamp(time_ms),
        "complete": is_complete,
        "damaged": False,
        "cluster": snapshot.catalog.cluster,
        "buckets": len(snapshot.buckets),
        "files": totals.versions,
        "bytes": totals.size,
        "keep_s": snapshot.keep_ms // 1000,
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
    warnings = Warnings()
    damaged = set[int]()
    incomplete = set[int]()
    with open_to_read(path, ask_passphrase) as folder, Bar(session.timing, in_bytes=True) as bar:
        times = require_snapshots(folder)
        progress = BackupProgress(bar)
        verify_blobs(folder, progress)
        for time_ms, is_damage, text in find_faults(folder, times[::-1]):
            (damaged if is_damage else incomplete).add(time_ms)
            if is_damage or time_ms == times[-1]:
                kind = "newest" if time_ms == times[-1] else "older"
                progress.count(kind, line=f"Snapshot of {name_time(time_ms, now)}: {text}")
        files = [
            *folder.damaged_headers(),
            *(f"{STATES}/{snapshot_file_name(t)}" for t in sorted(damaged)),
        ]
        missing = [f"{STATES}/{snapshot_file_name(each)}" for each in folder.list_missing()]
        if folder.read_unfinished() is not None:
            warnings.add("The latest `dynamo backup make` has failed, or is still running.")
    if older := [name_time(each, now) for each in sorted(incomplete - {times[-1]})]:
        warnings.add(f"These older snapshots are not complete: {names(older)}.")
    if progress.counts["corrupt"] and not damaged:
        warnings.add("Blobs that no snapshot references are corrupt. Check this disk.")
    if as_json:
        result = {
            "ok": not (files or missing or progress.counts["newest"]),
            "snapshots": len(times),
            "newest": timestamp(times[-1]),
            "damaged": files + missing,
            "warnings": warnings.texts,
        }
        click.echo(json.dumps(result))
    damage = f" Damaged: {names(files)}. Do not trust this disk." * bool(files)
    if missing:
        damage += f" Missing: {names(missing)}. {advise_on_missing(folder)}"
    if progress.counts["newest"]:
        raise Failure(
            "The newest snapshot cannot be fully restored. If the cluster still has the files, "
            f"`dynamo backup make` reads them again.{damage}"
        )
    if damage:
        raise Failure(f"The newest {'remaining ' * bool(missing)}snapshot is intact.{damage}")
    say(
        f"The backup is intact: {format_count(len(times), 'snapshot')} in "
        f"{format_size(progress.counts['bytes'])}. The newest is from {name_time(times[-1], now)}."
    )


@command.command()
@with_folder
@click.option("--keep", type=RETENTION, help="The retention for this run only, such as 7d.")
@click.option("--dry-run", "is_dry_run", is_flag=True, help="Only show what has expired.")
@with_yes
@click.pass_obj
def prune(session: Session, path: Path, keep: int | None, is_dry_run: bool, yes: bool) -> None:
    """Delete expired snapshots and the leftovers of failed runs.

    `dynamo backup make` prunes automatically. Use this if the disk is too full for that: it needs
    no free space and no cluster. It asks for confirmation, and always keeps the newest complete
    snapshot.
    """

    def approve(plan: PrunePlan) -> bool:
        say(f"{plan.summary} {plan.concern}".strip())
        if not is_dry_run:
            confirm("Prune?", yes)
        return not is_dry_run

    with open_to_prune(path, ask_passphrase) as folder:
        if not is_dry_run and (missing := folder.list_missing()):
            confirm(f"{describe_missing(folder, missing)} Delete their data permanently?", yes)
            folder.delete_snapshots(missing)
        newest = folder.read_newest()
        pruner = Pruner(folder, int(session.timing.wall() * 1000))
        usual_ms = KEEP_MS if newest is None else newest.keep_ms
        pruner.prune(keep * 1000 if keep else usual_ms, usual_ms, approve)
        if is_dry_run:
            say("Nothing was deleted, because this is a dry run.")
        elif not pruner.pruned:
            if not folder.list_snapshots():
                confirm("There is no snapshot yet, so this deletes all saved data. Prune?", yes)
            pruner.collect_garbage()
            say("No snapshot has expired. A shorter --keep deletes more.")
