"""The subcommands `dynamo bucket lock`, `policy`, `cors` and `access`."""

import json
import re
from typing import Any, BinaryIO

import click

from dynamo.cli.bucket_requests import fetch_settings
from dynamo.cli.bucket_settings import describe_cors_rule
from dynamo.cli.keys.key_lookup import warn_if_open
from dynamo.cli.keys.key_policy import read_policy_file
from dynamo.cli.keys.service_account_rules import append_account, read_service_account
from dynamo.cli.keys.service_accounts import warn_of_partial_denials
from dynamo.cli.locks.confirmation import confirm_default_retention, with_mode_option
from dynamo.cli.support.change_warnings import print_warnings
from dynamo.cli.support.option_types import QuantityType
from dynamo.cli.support.path_arguments import BUCKET_NAME
from dynamo.cli.support.session import (
    Session,
    confirm_or_warn,
    warn,
    with_cluster,
    with_yes_option,
)
from dynamo.cli.support.terminal import print_text
from dynamo.client.failure import EXIT_DENIED, Failure
from dynamo.client.node_client import NodeClient, quote_segment
from dynamo.features.object_lock.periods import format_default_retention, read_period
from dynamo.text.phrases import escape_control_chars, format_access_key
from dynamo.text.urls import normalize_origin

Json = dict[str, Any]

_LOCK_FIELDS = ("locks", "default_retention")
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
def lock(session: Session, name: str, mode: str | None, period: Json | None, **flags: bool) -> None:
    """Show or set a bucket's object lock and default retention.

    Object lock switches versioning on, and neither can be switched off again. A default retention
    applies only to later uploads. `dynamo retention` locks an existing file.
    """
    if (mode is None) != (period is None):
        raise click.UsageError("A default retention needs both --mode and --for.")
    if period and flags["no_default"]:
        raise click.UsageError("Give either --mode and --for, or --no-default.")
    change: Json = {"locks": True} if period or flags["enable"] else {}
    if period or flags["no_default"]:
        change["default_retention"] = period and {"mode": mode, **period}
    client = session.client()
    settings = fetch_settings(
        client, _bucket_path(name), ",".join(_LOCK_FIELDS), is_needed=not change
    )
    if change:
        settings |= _change_lock(client, name, settings, change, yes=flags["yes"])
    if session.as_json:
        click.echo(json.dumps({f: settings[f] for f in _LOCK_FIELDS if f in settings}))
    else:
        click.echo(_describe_lock(settings))


def _describe_lock(settings: Json) -> str:
    """Describe what the client has read or changed."""
    if settings.get("locks") is False:
        return "Object lock is off."
    sentences = ["Object lock is on."] if "locks" in settings else []
    if "default_retention" in settings:
        default = format_default_retention(settings["default_retention"])
        sentences.append(f"Default retention: {default}.")
    return " ".join(sentences)


def _change_lock(client: NodeClient, name: str, settings: Json, change: Json, *, yes: bool) -> Any:
    """Preview a change, ask about what cannot be undone, and return the changed settings."""
    path = f"{_bucket_path(name)}/settings"
    try:
        preview = _preview_lock(client, path, change)
    except Failure as failure:
        if failure.code != "bad_settings" or "locks" not in change:
            raise
        # Versioning has a permission of its own, so it is sent only if the lock needs it.
        change = change | {"versioning": "on"}
        preview = _preview_lock(client, path, change)
    for warning in preview.get("warnings", ()):
        message = escape_control_chars(warning["message"])
        if warning["kind"] != "irreversible":
            warn(message)
        elif warning["setting"] != "default_retention":  # That one has its own question below.
            confirm_or_warn(message, yes)
    old_default = settings.get("default_retention")
    confirm_default_retention(name, old_default, change.get("default_retention"), yes=yes)
    return client.request("PUT", path, body=change).json()


def _preview_lock(client: NodeClient, path: str, change: Json) -> Any:
    return client.request("PUT", path, body=change | {"dry_run": True}).json()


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
    path = _bucket_path(name)
    if file is None and not remove:
        _print_policy(fetch_settings(client, path, "policy"), as_json=session.as_json)
        return
    text = None if file is None else read_policy_file(file)
    response = client.request("PUT", f"{path}/settings", body={"policy": text})
    session.report_result(response, f"The policy is {'removed' if remove else 'set'}.")
    print_warnings(response)
    if text is not None:
        warn_of_partial_denials(session, client, name, text)
        warn_if_open(client)


def _print_policy(settings: Json, *, as_json: bool) -> None:
    if "policy" not in settings:
        raise Failure(
            "You may not read this bucket's policy. That needs s3:GetBucketPolicy.", EXIT_DENIED
        )
    if as_json:
        click.echo(json.dumps({"policy": settings["policy"]}))
    elif settings["policy"] is None:
        click.echo("The bucket has no policy.", err=True)
    else:
        click.echo(json.dumps(json.loads(settings["policy"]), indent=2))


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
    new_rule = {
        "origins": [_read_origin(origin) for origin in origins],
        "methods": ["GET", "HEAD", "PUT", "POST"] if upload else ["GET", "HEAD"],
        "headers": ["*"],
        "exposed": ["ETag", "Accept-Ranges", "Content-Range", "Content-Disposition"],
    }
    client = session.client()
    path = _bucket_path(name)
    rules = [] if remove else fetch_settings(client, path, "cors")["cors"]
    if origins and new_rule not in rules:
        rules.append(new_rule)
    if origins or remove:
        print_warnings(client.request("PUT", f"{path}/settings", body={"cors": rules}))
    if session.as_json:
        click.echo(json.dumps({"cors": rules}))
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
    response = session.client().request("GET", f"{_bucket_path(name)}/access")
    if session.as_json:
        session.print_response(response)
        return
    report = response.json()
    for client in report["clients"]:
        key_id = client["key"]
        label = format_access_key(key_id, client["name"]) if key_id else "Anonymous clients"
        print_text(append_account(label, read_service_account(client)))
        for sentence in client["summary"]:
            print_text(sentence, prefix="  ")
    for note in report["notes"]:
        print_text(note)


def _bucket_path(name: str) -> str:
    return f"/v1/buckets/{quote_segment(name)}"


SUBCOMMANDS = (lock, policy, cors, access)
