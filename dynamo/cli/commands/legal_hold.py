"""The subcommand `dynamo legal-hold`."""

import click

from dynamo.api.locks import VersionLegalHold
from dynamo.cli.locks.folder_job import FolderJob, FolderOptions, with_folder_options
from dynamo.cli.locks.lock_changes import HoldChange, describe_lock
from dynamo.cli.locks.lock_route import LockRoute, parse_locked_file, with_version_option
from dynamo.cli.support.path_arguments import STORED_PATH, parse_path
from dynamo.cli.support.session import Session, with_cluster, with_yes_option


@click.command()
@click.argument("file", type=STORED_PATH, metavar="BUCKET/FILE")
@click.argument("status", type=click.Choice(["on", "off"], case_sensitive=False), required=False)
@with_version_option
@with_folder_options
@with_yes_option
@with_cluster
def command(
    session: Session, file: str, status: str | None, version: str | None, **flags: bool
) -> None:
    """Show, place or release the legal hold of a file.

    A version cannot be deleted while its hold is on. Its bucket needs object lock. With -r, the
    command takes a folder, and asks before it changes anything.
    """
    change = None if status is None else HoldChange(status == "on")
    options = FolderOptions(**flags)
    options.check(version, is_change=change is not None)
    if options.recursive:
        FolderJob(session, parse_path(file), "legal-hold", options).run(change)
        return
    route = LockRoute(session.client(), "legal-hold", parse_locked_file(file), version)
    response = route.send(change)
    if session.as_json:
        session.print_response(response)
        return
    hold: VersionLegalHold = response.value
    description = describe_lock("legal-hold", hold.legal_hold, session.timing.wall())
    click.echo(f"Version {hold.version}: {description}.")
