"""What `dynamo migrate` asks before a run, and says after it."""

import shlex
from collections import Counter
from typing import Any

import click

from dynamo.cli.migrate.engine.key_transfer import PlannedKey
from dynamo.cli.migrate.engine.run import MigrationRun
from dynamo.cli.support.terminal import print_message, print_table
from dynamo.client.failure import EXIT_FAILURE, EXIT_TEMPFAIL, Failure
from dynamo.text.phrases import escape_control_chars, format_count, format_names, format_size

OTHER_STORE = (
    "The source is not MinIO. Only its current files and its bucket settings are copied, but no "
    "old versions, ACLs or users."
)

OPEN_CLUSTER = (
    "This cluster does not require access keys, so anybody who reaches it can read the copies, and "
    "policies have no effect. To prevent that, set `access: keys` first."
)

_COUNTS = (
    *("listed", "copied", "bytes", "updated", "removed"),
    *("checked_by_size", "kms_to_sse_s3", "changed_meanwhile"),
)


def make_question(run: MigrationRun) -> str:
    """Return the question before a run that begins or finishes a migration, and otherwise ""."""
    names = [sync.name for sync in run.syncs]
    url = run.context.store.identity.url
    sentences = []
    if new_names := [name for name in run.new_names if name in names]:
        sentences.append(f"This copies {format_names(new_names)} from {url} into new buckets.")
    if taken_names := [name for name in run.taken_names if name in names]:
        sentences.append(
            f"It takes over the empty buckets {', '.join(taken_names)}, which keep their own "
            "settings and permissions, and get last-write-wins."
        )
    if sentences:
        sentences.append(
            "Until the finish, clients cannot write to them. Compliance locks are copied too, and "
            "cannot be undone, not even in a rehearsal."
        )
    if names and run.context.is_finish:
        sentences.append(
            f"This finishes the migration of {format_names(names)}, so the source's writers must "
            "be stopped. Its lifecycle rules, webhooks, quotas and public access then apply here, "
            "and these buckets can never be migrated again."
        )
    return escape_control_chars(" ".join([*sentences, "Continue?"])) if sentences else ""


def to_json(run: MigrationRun, keys: list[PlannedKey]) -> dict[str, Any]:
    identity = run.context.store.identity
    return {
        "source": identity.url,
        "is_minio": identity.is_minio,
        "dry_run": run.context.is_dry_run,
        "buckets": [
            {
                "name": report.subject,
                "status": report.status,
                **{name: report.counts[name] for name in _COUNTS},
                "loss_count": report.counts["losses"],
                "losses": report.losses,
                "warnings": report.warnings,
                "error": report.error or None,
            }
            for report in run.reports
        ],
        "keys": [
            {
                "id": planned.key.id,
                "user": planned.key.user,
                "outcome": planned.outcome,
                "reason": planned.reason,
                "needs_consent": planned.consent or None,
            }
            for planned in keys
        ],
        "losses": run.store_report.losses,
        "warnings": run.store_report.warnings,
    }


def print_tables(run: MigrationRun, keys: list[PlannedKey]) -> None:
    is_dry_run = run.context.is_dry_run
    rows = [
        (
            report.subject,
            *(f"{report.counts[name]:,}" for name in ("listed", "copied")),
            format_size(report.counts["bytes"]),
            *(f"{report.counts[name]:,}" for name in ("updated", "removed")),
            "dry run" if is_dry_run and report.status == "migrating" else report.status,
        )
        for report in run.reports
    ]
    print_table(
        ("BUCKET", "VERSIONS", "COPIED", "SIZE", "UPDATED", "REMOVED", "STATUS"),
        rows,
        "VERSIONS COPIED SIZE UPDATED REMOVED",
    )
    if keys:
        click.echo()
        print_table(
            ("KEY", "POLICIES", "STATUS"),
            [key.describe() for key in keys],
            wrapped="POLICIES STATUS",
        )


def conclude(run: MigrationRun, *, accepts_loss: bool) -> None:
    """Say what the run means, and what to do next. Raise `Failure` unless it has succeeded."""
    context = run.context
    _print_counts(sum((report.counts for report in run.reports), Counter()))
    statuses = Counter(report.status for report in run.reports)
    earlier_names = [r.subject for r in run.reports if r.status == "finished earlier"]
    if earlier_names:
        message = escape_control_chars(
            f"The migration of {format_names(earlier_names)} is finished, so nothing was copied "
            "there. No migration changes such a bucket again, even if it has been deleted."
        )
        is_refusal = run.selection or len(earlier_names) == len(run.reports)
        if is_refusal and not context.is_finish:
            raise Failure(message)
        print_message(message)
    if statuses["finished"]:
        print_message(
            f"Finished {format_count(statuses['finished'], 'bucket')}. Clients can now write here. "
            "A migrated bucket ignores public ACLs, unless you have allowed them here."
        )
    is_blocked = context.is_finish and not context.is_dry_run and statuses["migrating"]
    prefix = "The migration is not finished. " if is_blocked else ""
    if failed_names := [report.subject for report in run.reports if report.error]:
        advice = " To finish the other buckets, name them." if is_blocked else ""
        names = escape_control_chars(format_names(failed_names))
        is_temporary = all(report.is_temporary for report in run.reports if report.error)
        raise Failure(
            t"{prefix}It failed for {names}, as explained above.{advice}",
            EXIT_TEMPFAIL if is_temporary else EXIT_FAILURE,
        )
    if run.count_losses() and not accepts_loss:
        raise Failure(
            t"{prefix}What is named above would stay behind. Correct it and run the command "
            t"again, or finish with --accept-loss."
        )
    if context.is_dry_run:
        print_message("This was a dry run. Nothing was changed.")
    elif statuses["migrating"]:
        words = shlex.join([context.store.identity.url, *run.selection])
        print_message(
            "Repeat this command at will. At the end, stop the source's writers, and run "
            f"`dynamo migrate {words} --finish`."
        )
    elif not run.reports:
        print_message("The source shows this key no buckets.")


def _print_counts(counts: Counter[str]) -> None:
    for name, text in (
        ("checked_by_size", "could be checked only by size, for lack of a usable ETag or checksum"),
        ("kms_to_sse_s3", "got SSE-S3 in place of SSE-KMS"),
        ("changed_meanwhile", "changed in the source during the run, and must wait for the next"),
    ):
        if counts[name]:
            print_message(f"{format_count(counts[name], 'version')} {text}.")
