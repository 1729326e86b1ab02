"""The command `dynamo migrate`."""

import json
import os
import secrets
import sqlite3
import sys
from contextlib import ExitStack, closing
from pathlib import Path
from ssl import SSLError, create_default_context

import attrs
import click

from dynamo.cli.migrate import summary
from dynamo.cli.migrate.engine.bucket_sync import RunContext
from dynamo.cli.migrate.engine.inventory import Inventory
from dynamo.cli.migrate.engine.key_transfer import Consent, KeyTransfer, PlannedKey
from dynamo.cli.migrate.engine.report import Progress
from dynamo.cli.migrate.engine.run import MigrationRun
from dynamo.cli.migrate.engine.source import RateLimit, SourceClient
from dynamo.cli.migrate.engine.store import SourceStore
from dynamo.cli.migrate.engine.target import TargetClient
from dynamo.cli.support.option_types import RATE
from dynamo.cli.support.session import Session, confirm, with_cluster, with_yes_option
from dynamo.cli.support.terminal import print_message
from dynamo.client.failure import EXIT_NOT_FOUND, EXIT_USAGE, Failure
from dynamo.features.migration.rules import routes
from dynamo.features.migration.rules.protocol import MigrationToAbandon
from dynamo.features.s3_client.signing import DEFAULT_REGION
from dynamo.text.keys import StoreKey
from dynamo.text.phrases import escape_control_chars, format_count, format_names
from dynamo.text.urls import TargetUrl, parse_url

JOBS = 8
JOBS_MAX = 64


@attrs.frozen(kw_only=True)
class _Choices:
    finish: bool
    accept_loss: bool
    dry_run: bool
    yes: bool
    consents: tuple[Consent, ...]


@click.command("migrate")
@click.argument("url", required=False)
@click.argument("buckets", nargs=-1, metavar="[BUCKET]...")
@click.option("--finish", is_flag=True, help="Copy the last changes, and end the migration.")
@click.option("--accept-loss", is_flag=True, help="Succeed although something stays behind.")
@click.option("--add-root-key", is_flag=True, help="With --finish, add MinIO's root key.")
@click.option(
    "--add-wide-keys",
    is_flag=True,
    help="With --finish, also add the keys that reach this cluster's other buckets.",
)
@click.option(
    "--abandon",
    is_flag=True,
    help="End a migration without its source. Keep the files and locks, and allow writes.",
)
@click.option("--dry-run", is_flag=True, help="Show what would be done, and change nothing.")
@click.option(
    "--jobs",
    type=click.IntRange(1, JOBS_MAX),
    default=JOBS,
    show_default=True,
    metavar="N",
    help="The number of parallel transfers.",
)
@click.option(
    "--limit", type=RATE, metavar="RATE", help="Read at most this much per second, such as 50MB."
)
@click.option(
    "--source-ca",
    type=click.Path(exists=True, dir_okay=False),
    envvar="AWS_CA_BUNDLE",
    help="The authority of the source's certificate, as a PEM file.",
)
@with_yes_option
@with_cluster
def command(
    session: Session,
    url: str | None,
    buckets: tuple[str, ...],
    abandon: bool,
    add_root_key: bool,
    add_wide_keys: bool,
    jobs: int,
    limit: float | None,
    source_ca: str | None,
    **flags: bool,
) -> None:
    """Copy buckets and users from MinIO, or files from another S3 store.

    \b
        dynamo migrate https://minio:9000            copy, while the applications keep running
        dynamo migrate https://minio:9000 --finish   after they have stopped writing
        dynamo migrate --abandon photos              or give up

    It only reads the source, whose key it takes from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
    Repeat or interrupt it at will. Until the finish, clients can read the copies but not change
    them. Whatever stays behind is named, and the exit status is then 1. It needs the admin token.
    """
    options: dict[Consent, bool] = {"root": add_root_key, "wide": add_wide_keys}
    consents = tuple(consent for consent, is_given in options.items() if is_given)
    choices = _Choices(consents=consents, **flags)
    if abandon and (choices.finish or choices.accept_loss or consents):
        raise click.UsageError("--abandon cannot be combined with the options of a finish.")
    if consents and not choices.finish:
        raise click.UsageError("Keys are added only with --finish.")
    with ExitStack() as scope:
        target = scope.enter_context(closing(TargetClient(session)))
        if abandon:
            has_url = url is not None and "://" in url
            names = buckets if has_url or url is None else (url, *buckets)
            _abandon(session, target, _parse_url(url).origin if has_url else "", names, choices)
            return
        client = _connect(session, _parse_url(url), source_ca, limit or 0)
        store = SourceStore.identify(scope.enter_context(closing(client)), buckets)
        try:
            context = RunContext(
                store,
                target,
                scope.enter_context(closing(Inventory())),
                Progress(session.timing),
                secrets.token_hex(8),
                jobs,
                choices.finish,
                choices.dry_run,
            )
            _migrate(session, MigrationRun(context, buckets), choices)
        except sqlite3.Error as error:
            raise Failure(
                t"The listings cannot be sorted in a temporary file ({error:lines}). Set TMPDIR "
                t"to a folder with free space."
            ) from None


def _connect(
    session: Session, url: TargetUrl, ca_path: str | None, bytes_per_s: float
) -> SourceClient:
    region = os.environ.get("AWS_REGION") or os.environ.get("AWS_DEFAULT_REGION") or DEFAULT_REGION
    ca = _read_ca(ca_path) if ca_path and url.scheme == "https" else ""
    limit = RateLimit(session.timing, bytes_per_s)
    return SourceClient(url, _read_source_key(), region, ca, session.timing, limit)


def _migrate(session: Session, run: MigrationRun, choices: _Choices) -> None:
    context = run.context
    run.select_buckets()
    if not context.store.identity.is_minio:
        run.store_report.warn(summary.OTHER_STORE)
    if context.target.is_open():
        run.store_report.warn(summary.OPEN_CLUSTER)
    if not choices.dry_run and (question := summary.make_question(run)):
        confirm(question, choices.yes)
    transfer = KeyTransfer(context.store, context.target, run.store_report)
    keys = transfer.plan({*run.new_names, *run.taken_names} & {sync.name for sync in run.syncs})
    is_finishing = choices.finish and not choices.dry_run
    # No question may come between the last check of the source and the finish.
    consents = _ask_for_consents(keys, choices) if is_finishing else []
    with context.progress.showing():
        run.compare()
    run.confirm_buckets(yes=choices.yes)
    with context.progress.showing():
        if not choices.dry_run:
            run.apply()
        if is_finishing:
            run.check_unchanged()
            transfer.check_unchanged(keys)
    has_failed = any(report.error for report in run.reports)
    can_finish = choices.accept_loss or not (has_failed or run.count_losses())
    has_buckets = not has_failed or any(not report.error for report in run.reports)
    if is_finishing and can_finish and has_buckets:
        # The keys come first, so that a finish that is interrupted is still unfinished.
        transfer.add(keys, consents)
        if choices.accept_loss or not run.count_losses():
            run.finish()
    if session.as_json:
        click.echo(json.dumps(summary.to_json(run, keys)))
    else:
        summary.print_tables(run, keys)
    summary.conclude(run, accepts_loss=choices.accept_loss)


def _ask_for_consents(keys: list[PlannedKey], choices: _Choices) -> list[Consent]:
    """Return what the user allows. --yes allows nothing here, and asks nothing."""
    consents = list(choices.consents)
    for consent in sorted({planned.consent for planned in keys} - {"", *consents}):
        if sys.stdin.isatty() and not choices.yes:
            for planned in keys:
                if planned.consent == consent:
                    print_message(f"{planned.key.id}: {planned.reason}")
            question = "Add the root key?" if consent == "root" else "Add these keys?"
            if click.confirm(question, err=True):
                consents.append(consent)
    return consents


def _abandon(
    session: Session, target: TargetClient, url: str, names: tuple[str, ...], choices: _Choices
) -> None:
    unfinished_names = [
        bucket.name
        for bucket in target.list_buckets().values()
        if bucket.status == "migrating" and bucket.source and url in ("", bucket.source.url)
    ]
    if (other_names := set(names) - set(unfinished_names)) or not unfinished_names:
        subject = f" of {escape_control_chars(format_names(other_names))}" if names else ""
        raise Failure(
            t"There is no unfinished migration{subject}{url and f' from {url}'}.", EXIT_NOT_FOUND
        )
    chosen_names = sorted(set(names) or unfinished_names)
    listed_names = escape_control_chars(format_names(chosen_names))
    if not choices.dry_run:
        confirm(
            t"The migration of {listed_names} ends, and cannot be resumed. The files that were "
            t"copied stay, with their locks, and clients can change them. Lifecycle rules, "
            t"webhooks, quotas, public access and keys are not copied. Continue?",
            choices.yes,
        )
        for name in chosen_names:
            target.migrations.send(routes.abandon_migration(MigrationToAbandon(name)))
    if session.as_json:
        click.echo(json.dumps({"abandoned": chosen_names, "dry_run": choices.dry_run}))
    verb = "Would abandon" if choices.dry_run else "Abandoned"
    print_message(f"{verb} {format_count(len(chosen_names), 'migration')}: {listed_names}.")


def _parse_url(text: str | None) -> TargetUrl:
    if text is None:
        raise click.UsageError("Give the URL of the source, such as https://minio:9000.")
    try:
        url = parse_url(text)
    except ValueError as error:
        raise Failure(t"The URL {error:lines}.", EXIT_USAGE) from None
    if url.path != "/":
        message = f"The URL must have no path. Name buckets after it: {url.origin} BUCKET"
        raise Failure(message, EXIT_USAGE)
    return url


def _read_source_key() -> StoreKey:
    key_id = os.environ.get("AWS_ACCESS_KEY_ID", "")
    secret = os.environ.get("AWS_SECRET_ACCESS_KEY", "")
    if not (key_id and secret) and not sys.stdin.isatty():
        message = "Put the source's key into AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY."
        raise Failure(message, EXIT_USAGE)
    key = StoreKey(
        key_id or click.prompt("The source's access key (MinIO's root user)", err=True),
        secret or click.prompt("Its secret", hide_input=True, err=True),
        os.environ.get("AWS_SESSION_TOKEN", ""),
    )
    if not "".join(key).isprintable():
        raise Failure("The source's key contains a control character.", EXIT_USAGE)
    return key


def _read_ca(path: str) -> str:
    try:
        ca = Path(path).read_text("ascii", errors="ignore")
        create_default_context(cadata=ca or "-")
    except OSError, SSLError, ValueError:
        message = f"{escape_control_chars(path)} is not a readable file with PEM certificates."
        raise Failure(message, EXIT_USAGE) from None
    return ca
