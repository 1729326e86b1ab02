"""The subcommands of `dynamo backup`."""

from __future__ import annotations

import json
from contextlib import closing
from itertools import groupby
from pathlib import Path

import click

from dynamo.client.failure import Failure
from dynamo.client.option_types import RETENTION
from dynamo.client.session import Session, with_cluster
from dynamo.client.terminal import Bar, print_table
from dynamo.client.verb_names import GroupWithOtherNames
from dynamo.features.backup.verbs import pages
from dynamo.features.backup.verbs.arguments import ask_passphrase, require_snapshots, with_folder
from dynamo.features.backup.verbs.check import find_faults, read_pieces
from dynamo.features.backup.verbs.folder import (
    PieceDamaged,
    open_to_read,
    open_to_write,
)
from dynamo.features.backup.verbs.link import ClusterLink
from dynamo.features.backup.verbs.make import BackupRun
from dynamo.features.backup.verbs.progress import (
    BackupProgress,
    name_amount,
    name_counts,
    name_time,
    say,
)
from dynamo.features.backup.verbs.restore_command import restore
from dynamo.text.moments import timestamp
from dynamo.text.phrases import names, number, size, spoken_count, spoken_size, spoken_time


@click.group(cls=GroupWithOtherNames)
def command() -> None:
    """Save all of a cluster in a folder, and bring it back.

    A backup is encrypted. Its passphrase is taken from DYNAMO_BACKUP_PASSPHRASE, or asked for.
    Without it, nobody can open the backup.
    """


@command.command()
@with_folder
@click.option(
    "--keep",
    type=RETENTION,
    help="Drop a state so long after the next one was made. At first 30d, then as last time.",
)
@click.option("--compare", is_flag=True, help="Look at each file, not only at the changed ones.")
@click.option(
    "--new-cluster", is_flag=True, help="This cluster has taken the place of the one in DIR."
)
@with_cluster
def make(session: Session, path: Path, keep: int | None, compare: bool, new_cluster: bool) -> None:
    """Add the present state of the cluster to a backup, or begin one.

    This saves all buckets with their files, versions and settings, and all access keys. It reads
    only what the backup lacks, also after an interruption. It needs the admin token.
    """
    with closing(ClusterLink(session)) as link:
        catalog = link.read_catalog()
        with open_to_write(path, ask_passphrase) as folder:
            if not folder.list_states():
                say(f"This is the first backup in {path}. Keep its passphrase in another place.")
            with Bar(session.timing, in_bytes=True) as bar:
                progress = BackupProgress(bar)
                run = BackupRun(link, folder, progress, catalog, compare)
                state = run.run(keep and keep * 1000, is_new_cluster=new_cluster)
            totals = pages.add_up(folder, state.buckets)
    unread = name_counts(progress.counts, gaps="file", buckets="bucket")
    if session.as_json:
        told = {"time": timestamp(state.time_ms), "complete": not unread, "added": folder.added}
        click.echo(json.dumps({**told, "files": totals.versions, "bytes": totals.size}))
    if unread:
        raise Failure(
            f"The backup is not complete: {unread} could not be read. All else is saved, and so is "
            "what the backup had of these. Look at `dynamo status`, and run the command again."
        )
    say(
        f"Saved {spoken_count(len(state.buckets), 'bucket')}: "
        f"{name_amount(totals.versions, totals.size)}. New in {path}: {spoken_size(folder.added)}. "
        f"Earlier states stay for {spoken_time(state.keep_ms / 1000)}."
    )


@command.command()
@with_folder
@click.pass_obj
def ls(session: Session, path: Path) -> None:
    """List the states in a backup."""
    rows = []
    with open_to_read(path, ask_passphrase) as folder:
        for time_ms in require_snapshots(folder):
            time = name_time(time_ms, session.timing.wall())
            try:
                state = folder.read_state(time_ms)
            except PieceDamaged:
                rows.append((time, "", "", "", "", "damaged"))
                continue
            totals = pages.add_up(folder, state.buckets)
            has_gaps = totals.gaps or any(bucket.problem for bucket in state.buckets)
            sums = number(len(state.buckets)), number(totals.versions), size(totals.size)
            rows.append((time, state.catalog.cluster, *sums, "not complete" if has_gaps else ""))
    print_table(("TIME", "CLUSTER", "BUCKETS", "FILES", "SIZE", ""), rows, "BUCKETS FILES SIZE")


@command.command()
@with_folder
@click.pass_obj
def check(session: Session, path: Path) -> None:
    """Read a backup through, and say if it can be restored.

    This needs no cluster. The next `dynamo backup make` writes anew what is found damaged.
    """
    now = session.timing.wall()
    with open_to_read(path, ask_passphrase) as folder, Bar(session.timing, in_bytes=True) as bar:
        times, progress, damaged = require_snapshots(folder), BackupProgress(bar), []
        read_pieces(folder, progress)
        for time_ms, faults in groupby(find_faults(folder, times[::-1]), lambda fault: fault[0]):
            for _, is_damage, text in faults:
                if is_damage and time_ms not in damaged:
                    damaged.append(time_ms)
                if is_damage or time_ms == times[-1]:
                    kind = "newest" if time_ms == times[-1] else "older"
                    progress.count(kind, line=f"State of {name_time(time_ms, now)}: {text}")
        headers = folder.damaged_headers()
    if progress.counts["newest"]:
        raise Failure(
            "The newest state cannot be restored whole. While the cluster has the files, "
            "`dynamo backup make` reads them again." + " Do not trust this disk." * bool(damaged)
        )
    if damaged or headers:
        what = [*headers, *(f"the state of {name_time(each, now)}" for each in damaged)]
        raise Failure(f"The newest state is whole. Damaged: {names(what)}. Do not trust this disk.")
    say(
        f"The backup is sound: {spoken_count(len(times), 'state')} in "
        f"{spoken_size(progress.counts['bytes'])}. The newest is of {name_time(times[-1], now)}."
    )


command.add_command(restore)
