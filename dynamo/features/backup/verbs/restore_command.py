"""The options and the summary of `dynamo backup restore`."""

from __future__ import annotations

import json
from collections import Counter
from contextlib import closing
from pathlib import Path
from typing import Any

import attrs
import click

from dynamo.client.failure import NOT_THERE, WRONG_USE, Failure
from dynamo.client.places import read_path
from dynamo.client.session import Session, confirm, with_cluster, with_yes
from dynamo.features.backup.rules.states import BackupState
from dynamo.features.backup.verbs.arguments import ask_passphrase, require_snapshots, with_folder
from dynamo.features.backup.verbs.folder import (
    BackupFolder,
    PieceDamaged,
    open_to_read,
)
from dynamo.features.backup.verbs.link import ClusterLink
from dynamo.features.backup.verbs.progress import (
    name_counts,
    name_time,
    say,
)
from dynamo.features.backup.verbs.restore import RestoreOptions, RestoreRun
from dynamo.text.moments import read_moment
from dynamo.text.phrases import names, spoken_count

_RESULTS = (
    *("restored", "overwritten", "same", "differs", "locked", "failed", "damaged", "gaps"),
    *("buckets", "keys"),
)
"""The counts that a restore prints as JSON."""


@click.command()
@with_folder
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
    with open_to_read(path, ask_passphrase) as folder, closing(ClusterLink(session)) as link:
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
    done = name_counts(counts, restored="file", keys="access key") or "no file"
    same = f" There already: {name_counts(counts, same='file')}." * bool(counts["same"])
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
        if (amount := name_counts(counts, **{kind: noun}))
    ]
    if left:
        raise Failure(" ".join(["Not all is as in the backup.", *left]))
    if options.prefix and not counts["restored"] + counts["same"]:
        raise Failure(
            f"This state has no file whose name begins with {options.prefix!r}.", NOT_THERE
        )


def _choose_state(folder: BackupFolder, as_of: str | None, bucket: str, now: float) -> BackupState:
    """Return the state to restore, and say which it is."""
    times = require_snapshots(folder)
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
