"""The subcommands `dynamo bucket lock`, `policy`, `cors` and `access`."""

import json
import re
from typing import BinaryIO

import click
from msgspec import UNSET, to_builtins
from msgspec.structs import asdict, replace

from dynamo import api
from dynamo.api.locks import Mode
from dynamo.api.settings import CorsRule, NewCorsRule, NewDefaultRetention, Settings, SettingsChange
from dynamo.cli.bucket_requests import fetch_settings
from dynamo.cli.bucket_settings import describe_cors_rule
from dynamo.cli.keys.key_lookup import warn_if_open
from dynamo.cli.keys.key_policy import read_policy_file
from dynamo.cli.keys.service_account_rules import append_account
from dynamo.cli.keys.service_accounts import warn_of_partial_denials
from dynamo.cli.locks.confirmation import confirm_default_retention, with_mode_option
from dynamo.cli.support.change_warnings import print_warnings
from dynamo.cli.support.option_types import QuantityType
from dynamo.cli.support.path_arguments import BUCKET_NAME
from dynamo.cli.support.session import Session, confirm_or_warn, warn, with_cluster, with_yes_option
from dynamo.cli.support.terminal import print_text
from dynamo.client.failure import EXIT_DENIED, Failure
from dynamo.client.node_client import NodeClient
from dynamo.features.object_lock.periods import format_default_retention, read_period
from dynamo.text.phrases import escape_control_chars, format_access_key
from dynamo.text.urls import normalize_origin

_ORIGIN = re.compile(r"\*|[a-z][a-z0-9+.-]*://[a-z0-9*._:\[\]-]+")


@click.command("lock")
@click.argument("name", type=BUCKET_NAME)
@click.option("--enable", is_flag=True, help="Enable object lock. --mode implies this.")
@with_mode_option
@click.option(
    "--for",
    "period",
    type=QuantityType("time", read_period),
    help="How long each new version is locked, such as 30d or 7y.",
)
@click.option("--no-default", is_flag=True, help="Stop locking new versions by default.")
@with_yes_option
@with_cluster
def lock(
    session: Session, name: str, mode: Mode | None, period: dict[str, int] | None, **flags: bool
) -> None:
    """Show or set a bucket's object lock and default retention.

    Object lock switches versioning on, and neither can be switched off again. A default retention
    applies only to later uploads. `dynamo retention` locks an existing file.
    """
    if (mode is None) != (period is None):
        raise click.UsageError("A default retention needs both --mode and --for.")
    if period and flags["no_default"]:
        raise click.UsageError("Give either --mode and --for, or --no-default.")
    change = SettingsChange(locks=True if period or flags["enable"] else UNSET)
    if period or flags["no_default"]:
        change.default_retention = NewDefaultRetention(mode, **period) if mode and period else None
    client = session.client()
    is_change = change != SettingsChange()
    settings = fetch_settings(client, name, "locks,default_retention", is_needed=not is_change)
    if is_change:
        changed = _change_lock(client, name, settings, change, yes=flags["yes"])
        if changed.locks is not UNSET:
            settings.locks = changed.locks
        if changed.default_retention is not UNSET:
            settings.default_retention = changed.default_retention
    click.echo(json.dumps(to_builtins(settings)) if session.as_json else _describe_lock(settings))


def _describe_lock(settings: Settings) -> str:
    """Describe what the client has read or changed."""
    if settings.locks is False:
        return "Object lock is off."
    sentences = ["Object lock is on."] if settings.locks else []
    if settings.default_retention is not UNSET:
        default = format_default_retention(to_builtins(settings.default_retention))
        sentences.append(f"Default retention: {default}.")
    return " ".join(sentences)


def _change_lock(
    client: NodeClient, name: str, settings: Settings, change: SettingsChange, *, yes: bool
) -> Settings:
    """Preview a change, ask about what cannot be undone, and return the changed settings."""

    def send(change: SettingsChange) -> Settings:
        return client.call(api.settings.change_settings(name, change)).value

    try:
        preview = send(replace(change, dry_run=True))
    except Failure as failure:
        if failure.code != "bad_settings" or not change.locks:
            raise
        # Versioning has a permission of its own, so it is sent only if the lock needs it.
        change = replace(change, versioning="on")
        preview = send(replace(change, dry_run=True))
    for warning in preview.warnings or ():
        message = escape_control_chars(warning.message)
        if warning.kind != "irreversible":
            warn(message)
        elif warning.setting != "default_retention":  # That one has its own question below.
            confirm_or_warn(message, yes)
    old, new = (to_builtins(each.default_retention or None) for each in (settings, change))
    confirm_default_retention(name, old, new, yes=yes)
    return send(change)


@click.command("policy")
@click.argument("name", type=BUCKET_NAME)
@click.argument("file", type=click.File("rb"), required=False)
@click.option("--remove", is_flag=True, help="Remove the policy. Grants stay.")
@with_cluster
def policy(session: Session, name: str, file: BinaryIO | None, remove: bool) -> None:
    """Show, replace or remove the policy of a bucket.

    FILE has the new policy as JSON; - is standard input.
    """
    if file is not None and remove:
        raise click.UsageError("Give either FILE or --remove.")
    client = session.client()
    if file is None and not remove:
        _print_policy(fetch_settings(client, name, "policy"), as_json=session.as_json)
        return
    text = None if file is None else read_policy_file(file)
    response = client.call(
        api.settings.change_settings(name, api.settings.SettingsChange(policy=text))
    )
    session.report_result(response, t"The policy is {'removed' if remove else 'set'}.")
    print_warnings(response)
    if text is not None:
        warn_of_partial_denials(session, client, name, text)
        warn_if_open(client)


def _print_policy(settings: Settings, *, as_json: bool) -> None:
    if settings.policy is UNSET:
        raise Failure(
            "You may not read this bucket's policy. That needs s3:GetBucketPolicy.", EXIT_DENIED
        )
    if as_json:
        click.echo(json.dumps({"policy": settings.policy}))
    elif settings.policy is None:
        click.echo("The bucket has no policy.", err=True)
    else:
        click.echo(json.dumps(json.loads(settings.policy), indent=2))


@click.command("cors")
@click.argument("name", type=BUCKET_NAME)
@click.option(
    "--origin",
    "origins",
    metavar="URL",
    multiple=True,
    help="Add a rule for pages of this origin, such as https://app.example.com. Repeatable.",
)
@click.option("--upload", is_flag=True, help="Let the new rule allow uploads as well as downloads.")
@click.option("--remove", is_flag=True, help="Remove all rules.")
@with_cluster
def cors(session: Session, name: str, origins: tuple[str, ...], upload: bool, remove: bool) -> None:
    """Show, add or remove the CORS rules of a bucket.

    A rule lets the scripts of another web site use presigned URLs and public files. `dynamo apply`
    sets rules with other methods or headers.
    """
    if origins and remove:
        raise click.UsageError("Give either --origin or --remove.")
    if upload and not origins:
        raise click.UsageError("--upload needs --origin.")
    new_rule = CorsRule(
        origins=tuple(map(_read_origin, origins)),
        methods=("GET", "HEAD", "PUT", "POST") if upload else ("GET", "HEAD"),
        headers=("*",),
        exposed=("ETag", "Accept-Ranges", "Content-Range", "Content-Disposition"),
    )
    client = session.client()
    rules = [] if remove else list(fetch_settings(client, name, "cors").cors or ())
    if origins and new_rule not in rules:
        rules.append(new_rule)
    if origins or remove:
        change = SettingsChange(cors=[NewCorsRule(**asdict(rule)) for rule in rules])
        print_warnings(client.call(api.settings.change_settings(name, change)))
    if session.as_json:
        click.echo(json.dumps({"cors": to_builtins(rules)}))
    elif not rules:
        click.echo("The bucket has no CORS rules.", err=True)
    else:
        for rule in rules:
            print_text(describe_cors_rule(rule))


def _read_origin(text: str) -> str:
    origin = normalize_origin(text)
    if not _ORIGIN.fullmatch(origin):
        raise click.UsageError(
            f"{text!r} is no origin. Give the scheme and the host without a path, such as "
            "https://app.example.com. Write an international host name in Punycode (xn--)."
        )
    return origin


@click.command("access")
@click.argument("name", type=BUCKET_NAME)
@with_cluster
def access(session: Session, name: str) -> None:
    """Show who can use a bucket, given all grants and policies.

    `dynamo key check` decides a single request, with values for its conditions.
    """
    response = session.client().call(api.access.list_bucket_clients(name))
    if session.as_json:
        session.print_response(response)
        return
    report = response.value
    for client in report.clients:
        key_id = client.key
        label = format_access_key(key_id, client.name) if key_id else "Anonymous clients"
        print_text(append_account(label, client.service_account))
        for sentence in client.summary:
            print_text(sentence, prefix="  ")
    for note in report.notes:
        print_text(note)


SUBCOMMANDS = (lock, policy, cors, access)
