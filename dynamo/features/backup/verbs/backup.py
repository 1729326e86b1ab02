"""The verbs of `dynamo backup`."""

from __future__ import annotations

import json
import os
import sys
from collections import Counter
from contextlib import closing
from itertools import groupby
from pathlib import Path
from typing import Any

import attrs
import click

from dynamo.client.failure import NOT_THERE, WRONG_USE, Failure
from dynamo.client.option_types import DURATION
from dynamo.client.places import read_path
from dynamo.client.session import Session, confirm, with_cluster, with_yes
from dynamo.client.terminal import Bar, print_table
from dynamo.client.verb_names import GroupWithOtherNames
from dynamo.features.backup.rules.states import BackupState
from dynamo.features.backup.verbs import pages
from dynamo.features.backup.verbs.check import find_faults, read_pieces
from dynamo.features.backup.verbs.folder import (
    BackupFolder,
    PieceDamaged,
    open_to_read,
    open_to_write,
)
from dynamo.features.backup.verbs.link import ClusterLink
from dynamo.features.backup.verbs.make import BackupRun
from dynamo.features.backup.verbs.progress import BackupProgress, name_amount, name_time, say
from dynamo.features.backup.verbs.restore import RestoreOptions, RestoreRun
from dynamo.text.moments import read_moment, timestamp
from dynamo.text.phrases import names, number, size, spoken_count, spoken_size, spoken_time

PASSPHRASE_VARIABLE = "DYNAMO_BACKUP_PASSPHRASE"

_RESULTS = (
    *("restored", "overwritten", "same", "differs", "locked", "failed", "damaged", "gaps"),
    *("buckets", "keys"),
)
"""The counts that a restore prints as JSON."""

_folder = click.argument("path", type=click.Path(file_okay=False, path_type=Path), metavar="DIR")


@click.group(cls=GroupWithOtherNames)
def command() -> None:
    """Save all of a cluster in a folder, and bring it back.

    A backup is encrypted. Its passphrase is taken from DYNAMO_BACKUP_PASSPHRASE, or asked for.
    Without it, nobody can open the backup.
    """


@command.command()
@_folder
@click.option(
    "--keep",
    type=DURATION,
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
        with open_to_write(path, _ask_passphrase) as folder:
            if not folder.list_states():
                say(f"This is the first backup in {path}. Keep its passphrase in another place.")
            with Bar(session.timing, in_bytes=True) as bar:
                progress = BackupProgress(bar)
                run = BackupRun(link, folder, progress, catalog, compare)
                state = run.run(keep and keep * 1000, is_new_cluster=new_cluster)
            totals = pages.add_up(folder, state.buckets)
    unread = _count(progress.counts, gaps="file", buckets="bucket")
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
@_folder
@click.pass_obj
def ls(session: Session, path: Path) -> None:
    """List the states in a backup."""
    rows = []
    with open_to_read(path, _ask_passphrase) as folder:
        for time_ms in _list_states(folder):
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
@_folder
@click.pass_obj
def check(session: Session, path: Path) -> None:
    """Read a backup through, and say if it can be restored.

    This needs no cluster. The next `dynamo backup make` writes anew what is found damaged.
    """
    now = session.timing.wall()
    with open_to_read(path, _ask_passphrase) as folder, Bar(session.timing, in_bytes=True) as bar:
        times, progress, damaged = _list_states(folder), BackupProgress(bar), []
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


@command.command()
@_folder
@click.argument("only", required=False, metavar="[BUCKET[/PREFIX]]")
@click.option("--as-of", metavar="TIME", help="Take the last state up to then, not the newest.")
@click.option("--as", "new_name", metavar="NAME", default="", help="Give the bucket another name.")
@click.option("--overwrite", "overwrites", is_flag=True, help="Replace files that differ.")
@click.option(
    "--passive",
    "is_passive",
    is_flag=True,
    help="Leave out lifecycle rules, webhooks and mirrors, as a trial should.",
)
@click.option("--dry-run", "is_dry_run", is_flag=True, help="Only show what would change.")
@with_yes
@with_cluster
def restore(
    session: Session, path: Path, only: str | None, as_of: str | None, yes: bool, **chosen: Any
) -> None:
    """Fill a new cluster from a backup, or bring back one bucket.

    This adds what the cluster lacks or cannot read, and deletes nothing. A file that differs stays
    as it is, unless you say --overwrite. It does no harm to run the command again. It needs the
    admin token.
    """
    bucket, prefix = ("", "") if only is None else read_path(only)
    options = RestoreOptions(bucket=bucket, prefix=prefix, **chosen)
    if options.new_name and not bucket:
        raise Failure("--as is for one bucket. Name it behind DIR.", WRONG_USE)
    with open_to_read(path, _ask_passphrase) as folder, closing(ClusterLink(session)) as link:
        state = _choose_state(folder, as_of, bucket, session.timing.wall())
        run = RestoreRun(link, folder, state, link.read_catalog(), options)
        if replaced := run.list_empty_namesakes():
            text = f"The saved buckets replace empty ones and their rights: {names(replaced)}."
            if yes or options.is_dry_run:
                say(text)
            else:
                confirm(f"{text} Go on?", yes)
        if options.overwrites and not options.is_dry_run:
            trial = attrs.evolve(
                run, options=attrs.evolve(options, is_dry_run=True, verifies=False)
            )
            if differing := trial.run(replaced)["overwritten"]:
                files = spoken_count(differing, "file")
                confirm(f"This replaces {files} for good, also newer ones. Go on?", yes)
        counts = run.run(replaced)
    if session.as_json:
        click.echo(json.dumps({kind: counts[kind] for kind in _RESULTS}))
    _sum_up(counts, options)


def _sum_up(counts: Counter[str], options: RestoreOptions) -> None:
    """Say what a restore has done. Raise `Failure` unless the cluster has all now."""
    counts["restored"] += counts["overwritten"]
    done = _count(counts, restored="file", keys="access key") or "no file"
    same = f" There already: {_count(counts, same='file')}." * bool(counts["same"])
    say(f"{'Would restore' if options.is_dry_run else 'Restored'} {done}.{same}")
    left = [
        f"{amount} {reason}"
        for kind, noun, reason in (
            ("failed", "file", "could not be stored. Look at `dynamo status`, and try again."),
            ("buckets", "bucket", "could not be restored."),
            ("differs", "file", "stayed as the cluster has them. --overwrite replaces them."),
            ("locked", "file", "stayed because of a lock."),
            ("damaged", "file", "could not be read from the backup. Try an earlier state too."),
            ("gaps", "gap", "in the backup: the cluster could not be read when it was made."),
        )
        if (amount := _count(counts, **{kind: noun}))
    ]
    if left:
        raise Failure(" ".join(["Not all is as in the backup.", *left]))
    if options.prefix and not counts["restored"] + counts["same"]:
        raise Failure(
            f"This state has no file whose name begins with {options.prefix!r}.", NOT_THERE
        )


def _count(counts: Counter[str], **nouns: str) -> str:
    """Return the counts of some kinds in words, such as "2 files and 1 bucket", or ""."""
    return names([spoken_count(counts[kind], noun) for kind, noun in nouns.items() if counts[kind]])


def _ask_passphrase(is_new: bool) -> str:
    if passphrase := os.environ.get(PASSPHRASE_VARIABLE, "").rstrip("\r\n"):
        return passphrase
    if not sys.stdin.isatty():
        raise Failure(f"A backup needs a passphrase. Put it into {PASSPHRASE_VARIABLE}.", WRONG_USE)
    question = "Passphrase for the new backup" if is_new else "Passphrase"
    return str(click.prompt(question, hide_input=True, confirmation_prompt=is_new, err=True))


def _list_states(folder: BackupFolder) -> list[int]:
    if times := folder.list_states():
        return times
    raise Failure(
        f"{folder.path} has no state, because no `dynamo backup make` has come to its end.",
        NOT_THERE,
    )


def _choose_state(folder: BackupFolder, as_of: str | None, bucket: str, now: float) -> BackupState:
    """Return the state to restore, and say which it is."""
    times = _list_states(folder)
    if as_of is not None:
        try:
            last_ms = read_moment(as_of, now, is_local=True)[1]
        except (ValueError, OverflowError) as error:
            raise Failure(f"--as-of {as_of[:60]!r} {error}.", WRONG_USE) from None
        if last_ms < times[0]:
            raise Failure(f"The oldest state is of {name_time(times[0], now)}.", NOT_THERE)
        times = [time_ms for time_ms in times if time_ms <= last_ms]
    newest, why = name_time(times[-1], now), ""
    for time_ms in reversed(times):
        try:
            state = folder.read_state(time_ms)
        except PieceDamaged:
            why = why or f"The state of {newest} is damaged."
            continue
        if bucket and all(saved.bucket.name != bucket for saved in state.buckets):
            why = why or f"The state of {newest} has no bucket named {bucket!r}."
        elif why:
            advice = (
                f"To restore the last one that will do, add --as-of '{name_time(time_ms, now)}'."
            )
            raise Failure(f"{why} {advice}", NOT_THERE)
        else:
            buckets = spoken_count(len(state.buckets), "bucket")
            say(f"This is the state of {state.catalog.cluster} of {newest}, with {buckets}.")
            return state
    raise Failure(f"{why} No earlier one will do.", NOT_THERE)
