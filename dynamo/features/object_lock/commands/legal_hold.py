"""The subcommand `dynamo legal-hold`."""

from __future__ import annotations

import click

from dynamo.client.paths import STORED_PATH, parse_file_path
from dynamo.client.session import Session, with_cluster
from dynamo.features.object_lock.commands.lock_route import LockRoute, with_version_option


@click.command()
@click.argument("file", type=STORED_PATH, metavar="BUCKET/FILE")
@click.argument("status", type=click.Choice(["on", "off"], case_sensitive=False), required=False)
@with_version_option
@with_cluster
def command(session: Session, file: str, status: str | None, version: str | None) -> None:
    """Show, place or release the legal hold of a file.

    A version cannot be deleted while its hold is on. Its bucket needs object lock.
    """
    route = LockRoute(session.client(), "legal-hold", parse_file_path(file), version)
    if status is None:
        response = route.request("GET")
    else:
        response = route.request("PUT", {"legal_hold": status == "on"})
    if session.as_json:
        session.print_response(response)
        return
    hold = response.json()
    click.echo(f"Version {hold['version']}: legal hold {'on' if hold['legal_hold'] else 'off'}.")
