"""`dynamo remote add`, `ls` and `rm`."""

import os
import sys
from collections.abc import Callable
from typing import Any

import click

from dynamo import api
from dynamo.api.mirrors import NewRemote
from dynamo.cli.support.command_aliases import AliasGroup
from dynamo.cli.support.option_types import RATE
from dynamo.cli.support.session import Session, confirm, with_cluster, with_yes_option
from dynamo.cli.support.terminal import print_table
from dynamo.client.failure import EXIT_NOT_FOUND, EXIT_USAGE, Failure
from dynamo.client.login import read_ca
from dynamo.text.keys import StoreKey, parse_store_credentials
from dynamo.text.phrases import MISSING, render_names, render_size

KEY_VARIABLE = "DYNAMO_REMOTE_KEY"
_VARIABLES = (KEY_VARIABLE, "DYNAMO_REMOTE_SESSION_TOKEN")


def with_remote_options(subcommand: Callable[..., Any]) -> Callable[..., Any]:
    """Add the --region, --ca and --limit options to a subcommand."""
    limit_help = "Bandwidth limit per mirror and second, such as 10MB. 0 removes the limit."
    ca_help = "CA certificate of the target, if the nodes do not already trust it."
    for option in (
        click.option("--region", help="Region of the target, if it cannot be detected."),
        click.option("--ca", type=click.Path(exists=True, dir_okay=False), help=ca_help),
        click.option("--limit", type=RATE, metavar="SIZE", help=limit_help),
    ):
        subcommand = option(subcommand)
    return subcommand


def make_remote_body(url: str, region: str | None, ca: str | None, limit: int | None) -> NewRemote:
    """Build the request body for a remote from the options that the user set."""
    body = NewRemote(url)
    if key := _read_key():
        body.key_id, body.secret, body.session_token = key.id, key.secret, key.session_token
    if region is not None:
        body.region = region
    if ca is not None:
        body.ca = read_ca(ca)
    if limit is not None:
        body.bytes_per_second = limit or None
    return body


def _read_key() -> StoreKey | None:
    """Read the target's access key from the environment, or prompt for it."""
    key_text, token = (os.environ.get(name, "").strip("\ufeff \t\r\n") for name in _VARIABLES)
    if not key_text and sys.stdin.isatty():
        prompt = "Access key for the target (ID.SECRET; leave empty for no change)"
        key_text = click.prompt(prompt, "", hide_input=True, show_default=False, err=True).strip()
    if not (key_text or token):
        return None
    try:
        key = parse_store_credentials(key_text)
    except ValueError as error:
        raise Failure(t"{KEY_VARIABLE} {error:lines}.", EXIT_USAGE) from None
    if not "".join((*key, token)).isprintable():
        reason = (
            "The access key contains an invalid character, such as a line break. Copy it again."
        )
        raise Failure(reason, EXIT_USAGE)
    return key._replace(session_token=key.session_token or token)


def format_bandwidth(bytes_per_second: int | None) -> str:
    """Format a bandwidth limit."""
    return f"{render_size(bytes_per_second)}/s" if bytes_per_second else MISSING


@click.group(cls=AliasGroup)
def command() -> None:
    """Manage the remote S3 stores that bucket owners can mirror to."""


@command.command("add")
@click.argument("name")
@click.argument("url")
@with_remote_options
@with_cluster
def add(session: Session, name: str, url: str, **options: Any) -> None:
    """Add a remote for all buckets, or change its URL, access key or bandwidth limit.

    URL is the S3 endpoint. The access key is read from DYNAMO_REMOTE_KEY (ID.SECRET) or prompted
    for. Temporary credentials also need DYNAMO_REMOTE_SESSION_TOKEN. Every bucket owner can then
    write wherever that key can.
    """
    body = make_remote_body(url, **options)
    response = session.client().call(api.mirrors.put_remote(name, body))
    session.report_result(
        response, t"To mirror a bucket to this remote, run:  dynamo mirror add BUCKET {name}"
    )


@command.command("ls")
@with_cluster
def list_remotes(session: Session) -> None:
    """List all remotes."""
    response = session.client().call(api.mirrors.list_remotes())
    remotes = response.value.remotes
    if session.as_json or not remotes:
        session.report_result(
            response, "There are no remotes. Create one with `dynamo remote add`."
        )
        return
    rows = [
        (
            *(remote.name, remote.url, remote.key_id or MISSING),
            format_bandwidth(remote.bytes_per_second),
            remote.only_for.partition("/")[0] if remote.only_for else "all buckets",
        )
        for remote in remotes
    ]
    print_table(("NAME", "URL", "KEY", "LIMIT", "FOR"), rows)


@command.command("rm")
@click.argument("name")
@with_yes_option
@with_cluster
def remove(session: Session, name: str, yes: bool) -> None:
    """Remove a remote and its access key. Replicated files are kept."""
    client = session.client()
    if all(remote.name != name for remote in client.call(api.mirrors.list_remotes()).value.remotes):
        raise Failure(t"There is no remote {name}.", EXIT_NOT_FOUND)
    mirrors = client.call(api.mirrors.list_mirrors()).value.mirrors
    if buckets := sorted({mirror.bucket for mirror in mirrors if mirror.remote == name}):
        confirm(t"The mirrors of {render_names(buckets)} will stop. Remove the remote?", yes)
    client.call(api.mirrors.delete_remote(name))
