"""The options and the summary of `dynamo backup restore`."""

import json
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import click

from dynamo.cli.backup.arguments import read_passphrase, require_snapshots, with_folder
from dynamo.cli.backup.engine.cluster_client import BackupClient
from dynamo.cli.backup.engine.exclusions import describe_exclusions, find_last_copies
from dynamo.cli.backup.engine.progress import format_counts, format_snapshot_time, warn
from dynamo.cli.backup.engine.repository import BackupFileDamaged, BackupRepository, open_to_read
from dynamo.cli.backup.engine.restore import RestoreRun
from dynamo.cli.backup.engine.restore_options import RestoreOptions
from dynamo.cli.backup.engine.revocations import read_full_catalog
from dynamo.cli.backup.engine.snapshots import SnapshotBrowser
from dynamo.cli.backup.rules.snapshots import BackupState
from dynamo.cli.backup.status_line import CLOCK_SKEW_S
from dynamo.cli.support.option_types import warn_of_ambiguous_point
from dynamo.cli.support.path_arguments import parse_path
from dynamo.cli.support.session import Session, confirm, with_cluster, with_yes_option
from dynamo.cli.support.terminal import print_message
from dynamo.client.failure import EXIT_NOT_FOUND, EXIT_USAGE, Failure
from dynamo.text.phrases import format_count, render_names
from dynamo.text.quantities import refuse_ambiguous_minutes
from dynamo.text.timestamps import read_timestamp_range

_JSON_COUNTERS = (
    *("restored", "overwritten", "same", "differs", "locked", "failed", "damaged", "gaps"),
    *("buckets", "keys", "hidden", "expired", "permissions"),
)
"""The counts that a restore prints as JSON."""


@click.command()
@with_folder
@click.argument("only", required=False, metavar="[BUCKET[/PREFIX]]")
@click.option("--as-of", metavar="TIME", help="Use the last snapshot up to this time.")
@click.option(
    "--as", "new_name", metavar="NAME", default="", help="Restore the bucket under this name."
)
@click.option(
    "--public",
    "keeps_public_access",
    is_flag=True,
    help="With --as, also copy the access of anonymous clients. By default the copy is private.",
)
@click.option("--overwrite", "overwrites", is_flag=True, help="Replace files that differ.")
@click.option(
    "--passive",
    "is_passive",
    is_flag=True,
    help="Leave out lifecycle rules, webhooks and mirrors. Use this for a test restore.",
)
@click.option(
    "--active",
    "is_active",
    is_flag=True,
    help="Start the saved webhooks and mirrors. Use this if the saved cluster is gone.",
)
@click.option("--dry-run", "is_dry_run", is_flag=True, help="Only show what would change.")
@with_yes_option
@with_cluster
def restore(
    session: Session, path: Path, only: str | None, as_of: str | None, yes: bool, **flags: Any
) -> None:
    """Restore a whole cluster, a bucket or some files from a backup.

    This adds the files that the cluster lacks or cannot read, and deletes none. A file that differs
    is kept, unless you add --overwrite. Permissions are those of the snapshot, less what was
    revoked since. The command can be repeated safely, and needs the admin token.

    Buckets that were saved with mirrors or webhooks need --passive or --active, unless they still
    exist in the saved cluster, or get another name.
    """
    bucket, prefix = ("", "") if only is None else parse_path(only)
    options = RestoreOptions(bucket=bucket, prefix=prefix, **flags)
    if options.new_name and not bucket:
        raise Failure("--as requires a bucket name after DIR.", EXIT_USAGE)
    if options.is_passive and options.is_active:
        raise Failure("--passive and --active exclude each other. Give one of them.", EXIT_USAGE)
    with open_to_read(path, read_passphrase) as repo, closing(BackupClient(session)) as client:
        now = session.timing.wall()
        snapshots = SnapshotBrowser(repo, _choose_snapshot(repo, as_of, options, now), now)
        run = RestoreRun(client, snapshots, read_full_catalog(client), options)
        _require_mode(run)
        empty_buckets = run.list_empty_name_clashes()
        _confirm_risks(run, empty_buckets, yes or options.is_dry_run)
        counts = run.run(empty_buckets)
        if session.as_json:
            report = {category: counts[category] for category in _JSON_COUNTERS}
            excluded = snapshots.selected.excluded
            click.echo(json.dumps({**report, "excluded": excluded} if excluded else report))
        if not bucket:
            _warn_of_exclusions(snapshots, now)
        problem = _suggest_snapshots(snapshots, options, has_restored=bool(counts["restored"]))
    _print_summary(counts, options)
    if problem:
        raise Failure(problem, EXIT_NOT_FOUND)


def _require_mode(run: RestoreRun) -> None:
    """Raise `Failure` if a copy could reach the saved mirrors or webhooks without --active."""
    options = run.options
    if options.is_active:
        return
    if options.is_passive and (names := run.list_activated_copies()):
        problem = (
            f"The saved mirrors or webhooks of {render_names(names)} are already active in this "
            "cluster, and --passive cannot stop them. To keep it as a standby, remove them from "
            "this cluster with `dynamo webhook rm BUCKET` or `dynamo mirror rm BUCKET`, and repeat "
            "the restore. For a test, restore into an empty cluster. If this cluster replaces the "
            "saved one, use --active instead."
        )
    elif not options.is_passive and (names := run.list_sending_buckets()):
        problem = (
            f"The backup has mirrors or webhooks for {render_names(names)}, through which this "
            "cluster could overwrite and delete files at their targets, and send events. For a "
            "test or a standby, add --passive, which leaves them out. If this cluster replaces the "
            "saved one, add --active."
        )
    else:
        return
    if not options.is_dry_run:
        raise Failure(t"{problem:lines} Nothing was changed.", EXIT_USAGE)
    warn(t"Without --dry-run, this restore is refused. {problem:lines}")


def _confirm_risks(run: RestoreRun, empty_buckets: list[str], yes: bool) -> None:
    """Confirm risky effects before changing anything. With `yes`, only print warnings."""

    def confirm_risk(warning: str) -> None:
        if run.options.is_dry_run:
            warn(warning)
        else:
            confirm(t"{warning:lines} Continue?", yes)

    snapshots = run.snapshots
    access = run.access
    if snapshots.damaged_times:
        warn(
            t"Revocations that only a damaged snapshot records are not applied. Check `dynamo "
            t"key ls` afterwards. Damaged: "
            t"{render_names(list(map(snapshots.format_time, snapshots.damaged_times)))}."
        )
    if (newer_ms := access.find_newer_snapshot_time()) is not None:
        confirm_risk(
            "This backup is outdated: an earlier restore used a copy with a snapshot from "
            f"{snapshots.format_time(newer_ms)}. Keys and buckets created by this restore may get "
            "revoked secrets and permissions. Use the newer copy if possible."
        )
    if access.loses_access_control:
        confirm_risk(
            "The saved cluster required access keys, but this node is open, as with `access: "
            "open`. Everybody who can reach it can read and change the restored files, unless you "
            "first set `access: keys`."
        )
    if run.list_new_buckets() and (other_keys := access.list_keys_not_in_snapshot()):
        warn(
            t"These keys are not from the snapshot, but their policies or cluster-wide "
            t"permissions also apply to the restored buckets: "
            t"{render_names(other_keys, len(other_keys))}."
        )
    if colliding_keys := run.list_id_collisions():
        confirm_risk(
            f"The cluster has other keys with the ids of saved ones: "
            f"{render_names(colliding_keys, len(colliding_keys))}. "
            "They get the access that ownership, bucket policies and ACLs give to these ids."
        )
    if empty_buckets:
        confirm_risk(
            "These empty buckets and their permissions will be replaced: "
            f"{render_names(empty_buckets)}."
        )
    is_overwriting = run.options.overwrites and not run.options.is_dry_run
    if is_overwriting and (file_count := run.count_overwritten()):
        confirm_risk(
            f"This permanently replaces {format_count(file_count, 'file')}, even if newer."
        )


def _warn_of_exclusions(snapshots: SnapshotBrowser, now: float) -> None:
    for name, advice in _suggest_copies(snapshots.repo, snapshots.selected, now).items():
        warn(t"The bucket {name} was excluded from this snapshot, and is not restored. {advice}")


def _suggest_copies(repo: BackupRepository, snapshot: BackupState, now: float) -> dict[str, str]:
    """Say where each excluded bucket is. A later copy may have the damage that is to be undone."""
    earlier = find_last_copies(repo, snapshot.excluded, snapshot.time_ms)
    later = find_last_copies(repo, set(snapshot.excluded).difference(earlier))
    advice = dict.fromkeys(snapshot.excluded, "No other snapshot has it.")
    for name, copy in (earlier | later).items():
        start = "To get its last copy before that"
        if name in later:
            start = "Only later snapshots have it. To get the newest copy"
        as_of = format_snapshot_time(copy.time_ms, now)
        advice[name] = f"{start}, restore that bucket with --as-of '{as_of}'."
    return advice


def _suggest_snapshots(
    snapshots: SnapshotBrowser, options: RestoreOptions, *, has_restored: bool
) -> str:
    """Suggest other snapshots with files that the selected one lacks, in case it postdates a loss.

    Return an error message if the selected snapshot has none of the requested files, else "".
    """
    prefix = options.prefix
    has_files = False
    is_elsewhere = False
    saved_buckets = {state.bucket.name: state for state in snapshots.selected.buckets}
    known_names = {*saved_buckets, *snapshots.list_earlier_buckets()}
    bucket_names = sorted(known_names.difference(snapshots.selected.excluded))
    for name in [options.bucket] if options.bucket else bucket_names:
        if name in saved_buckets and snapshots.has_files(saved_buckets[name].indexes, prefix):
            # A restore that changes nothing has probably missed the files that the user wants.
            min_share = 0.5 if has_restored else 0
            snapshot_ms, lost_count = snapshots.find_snapshot_before_loss(
                saved_buckets[name], prefix, min_share
            ) or (None, 0)
            has_files = True
            files = format_count(lost_count, "file")
            message = f"An earlier snapshot has {files} in {name}/{prefix} that this one lacks."
        else:
            message = f"This snapshot has no current file in {name}/{prefix}, but another one does."
            snapshot_ms = snapshots.find_snapshot_with_files(name, prefix)
        if snapshot_ms is not None:
            is_elsewhere = True
            warn(
                t"{message:lines} To restore that one, use --as-of "
                t"'{snapshots.format_time(snapshot_ms)}'."
            )
    if has_files:
        return ""
    if is_elsewhere:
        return "The files are missing or deleted in this snapshot. Use the one named above."
    if prefix:
        return f"No snapshot has a current file whose name begins with {prefix!r}."
    return ""


def _print_summary(counts: Counter[str], options: RestoreOptions) -> None:
    """Print the summary. Raise `Failure` unless clients can read all saved files."""
    counts["restored"] += counts["overwritten"]
    nouns = {"restored": "file", "keys": "access key", "issuers": "issuer", "rules": "trust rule"}
    summary = format_counts(counts, **nouns) or "no file"
    present_note = (
        f" Already present: {format_counts(counts, same='file')}." if counts["same"] else ""
    )
    print_message(
        f"{'Would restore' if options.is_dry_run else 'Restored'} {summary}.{present_note}"
    )
    if not options.bucket:
        del counts["expired"]  # The saved cluster would have deleted these files by now too.
    problems = [
        f"{amount} {reason}"
        for category, noun, reason in (
            ("failed", "file", "could not be stored. Check `dynamo status`, and try again."),
            ("buckets", "bucket", "could not be restored."),
            ("differs", "file", "differed in the cluster. --overwrite replaces such files."),
            ("locked", "file", "could not be replaced because of a lock."),
            ("hidden", "file", "remained hidden by delete markers or newer versions."),
            ("expired", "file", "will be deleted by lifecycle rules. Restore with --as NAME."),
            ("permissions", "permission", "could not be restored."),
            ("damaged", "file", "could not be read from this snapshot."),
            ("gaps", "gap", "in the backup: the cluster could not be read when it was made."),
        )
        if (amount := format_counts(counts, **{category: noun}))
    ]
    if problems:
        raise Failure(" ".join(["The restore is incomplete.", *problems]))


def _find_future_snapshots(
    repo: BackupRepository, times: list[int], last_ms: int, now: float
) -> Iterator[int]:
    """Yield the snapshots that are dated in the future, but were made by `last_ms`.

    Dates must increase, so one run with a wrong clock misdates all later snapshots too.
    """
    future_ms = (now + CLOCK_SKEW_S) * 1000
    if last_ms <= future_ms < times[-1]:
        warn("Some snapshots are dated in the future. `dynamo backup ls` lists them.")
        for time_ms in (snapshot_ms for snapshot_ms in times if snapshot_ms > future_ms):
            with suppress(BackupFileDamaged):
                if repo.read_snapshot(time_ms).catalog.now_ms <= last_ms:
                    yield time_ms


def _list_candidates(repo: BackupRepository, as_of: str | None, now: float) -> list[int]:
    """Return the times of the snapshots up to `as_of`. Fail if there is none."""
    times = require_snapshots(repo)
    if as_of is not None:
        try:
            last_ms = read_timestamp_range(as_of, now, is_local=True)[1]
        except (ValueError, OverflowError) as error:
            raise Failure(t"--as-of {as_of[:60]!r} {error:lines}.", EXIT_USAGE) from None
        try:
            refuse_ambiguous_minutes(as_of)
        except ValueError as error:
            warn(t"--as-of {as_of!r} is read as minutes, but {error:lines}.")
        warn_of_ambiguous_point(as_of)
        last_ms = max([last_ms, *_find_future_snapshots(repo, times, last_ms, now)])
        if last_ms < times[0]:
            raise Failure(
                t"The oldest snapshot is from {format_snapshot_time(times[0], now)}.",
                EXIT_NOT_FOUND,
            )
        times = [time_ms for time_ms in times if time_ms <= last_ms]
    return times


def _choose_snapshot(
    repo: BackupRepository, as_of: str | None, options: RestoreOptions, now: float
) -> BackupState:
    """Select the snapshot to restore, and print which one it is."""
    times = _list_candidates(repo, as_of, now)
    bucket = options.bucket
    newest_name = format_snapshot_time(times[-1], now)
    reason = ""
    for time_ms in reversed(times):
        try:
            snapshot = repo.read_snapshot(time_ms)
        except BackupFileDamaged:
            reason = reason or f"The snapshot of {newest_name} is damaged."
            continue
        if bucket in snapshot.excluded and not reason:
            advice = _suggest_copies(repo, snapshot, now)[bucket]
            raise Failure(
                t"The bucket {bucket!r} was excluded from the snapshot of {newest_name}. {advice}",
                EXIT_NOT_FOUND,
            )
        if bucket and all(state.bucket.name != bucket for state in snapshot.buckets):
            reason = reason or f"The snapshot of {newest_name} has no bucket named {bucket!r}."
        elif reason:
            advice = (
                "To restore the last suitable one, add --as-of "
                f"'{format_snapshot_time(time_ms, now)}'."
            )
            raise Failure(t"{reason} {advice}", EXIT_NOT_FOUND)
        else:
            buckets = format_count(len(snapshot.buckets), "bucket")
            print_message(
                f"Using the snapshot of {snapshot.catalog.cluster} from {newest_name}, "
                f"with {buckets}.{describe_exclusions(snapshot)}"
            )
            return snapshot
    raise Failure(t"{reason} No earlier one is suitable.", EXIT_NOT_FOUND)
