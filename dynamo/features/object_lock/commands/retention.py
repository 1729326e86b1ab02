"""The subcommand `dynamo retention`."""

from __future__ import annotations

from typing import Any

import click

from dynamo.client.paths import STORED_PATH, parse_file_path
from dynamo.client.session import Session, with_cluster, with_yes_option
from dynamo.features.object_lock.commands.lock_route import LockRoute, with_version_option
from dynamo.features.object_lock.confirmation import confirm_retention, with_mode_option
from dynamo.features.object_lock.periods import format_end
from dynamo.text.quantities import refuse_ambiguous_minutes
from dynamo.text.timestamps import read_deadline, timestamp


@click.command()
@click.argument("file", type=STORED_PATH, metavar="BUCKET/FILE")
@with_version_option
@with_mode_option
@click.option("--until", metavar="TIME", help="The end, such as 2030-01-31, or 90d from now.")
@click.option("--remove", is_flag=True, help="Remove the retention.")
@click.option(
    "--bypass-governance",
    "bypass",
    is_flag=True,
    help="Shorten or remove a governance retention, or change its mode. Bucket owners may do this.",
)
@with_yes_option
@with_cluster
def command(
    session: Session,
    file: str,
    version: str | None,
    mode: str | None,
    until: str | None,
    **flags: bool,
) -> None:
    """Show or set the retention of a file.

    A version cannot be deleted until its retention ends. Its bucket needs object lock.
    """
    now = session.timing.wall()
    retention = _read_retention(mode, until, now)
    if retention and flags["remove"]:
        raise click.UsageError("Give either --mode and --until, or --remove.")
    route = LockRoute(session.client(), "retention", parse_file_path(file), version)
    if retention:
        route = route.pin_version()
        confirm_retention(route.file, retention, now, yes=flags["yes"])
    if retention or flags["remove"]:
        change = {"retention": retention, "bypass_governance": flags["bypass"]}
        response = route.request("PUT", change)
    elif flags["bypass"]:
        raise click.UsageError("--bypass-governance needs --mode and --until, or --remove.")
    else:
        response = route.request("GET")
    if session.as_json:
        session.print_response(response)
        return
    result = response.json()
    click.echo(f"Version {result['version']}: {_describe_retention(result['retention'], now)}.")


def _read_retention(mode: str | None, until: str | None, now: float) -> dict[str, str] | None:
    if mode is None and until is None:
        return None
    if mode is None or until is None:
        raise click.UsageError("A retention needs both --mode and --until.")
    try:
        refuse_ambiguous_minutes(until)
        until_ms = read_deadline(until, now, is_local=True)
    except ValueError as error:
        raise click.UsageError(f"--until {until[:60]!r} {error}.") from None
    if until_ms <= now * 1000:
        raise click.UsageError(f"--until {until!r} is not in the future.")
    return {"mode": mode, "until": timestamp(until_ms)}


def _describe_retention(retention: dict[str, Any] | None, now: float) -> str:
    if retention is None:
        return "no retention"
    state = "until" if retention["active"] else "ended"
    return f"{retention['mode']} retention {state} {format_end(retention['until'], now)}"
