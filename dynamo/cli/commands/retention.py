"""The subcommand `dynamo retention`."""

import click
from msgspec import to_builtins

from dynamo.api.locks import RetentionJson, VersionRetentionJson
from dynamo.cli.locks.confirmation import confirm_retention, with_mode_option
from dynamo.cli.locks.folder_job import FolderJob, FolderOptions, with_folder_options
from dynamo.cli.locks.lock_changes import RetentionChange, describe_lock
from dynamo.cli.locks.lock_route import LockRoute, parse_locked_file, with_version_option
from dynamo.cli.support.path_arguments import STORED_PATH, parse_path
from dynamo.cli.support.session import Session, with_cluster, with_yes_option
from dynamo.features.object_lock.periods import read_end
from dynamo.text.timestamps import timestamp


@click.command()
@click.argument("file", type=STORED_PATH, metavar="BUCKET/FILE")
@with_version_option
@with_mode_option
@click.option("--until", metavar="TIME", help="The end: 2030-01-31, or 90d for 90 days from now.")
@click.option("--remove", is_flag=True, help="Remove the retention.")
@click.option(
    "--bypass-governance",
    "bypass",
    is_flag=True,
    help="Shorten or remove a governance retention, or change its mode. Bucket owners may do this.",
)
@with_folder_options
@with_yes_option
@with_cluster
def command(
    session: Session,
    file: str,
    version: str | None,
    mode: str | None,
    until: str | None,
    remove: bool,
    bypass: bool,
    **flags: bool,
) -> None:
    """Show or set the retention of a file.

    A version cannot be deleted until its retention ends. Its bucket needs object lock. With -r, the
    command takes a folder, and asks before it changes anything.
    """
    now = session.timing.wall()
    retention = _read_retention(mode, until, now)
    if retention and remove:
        raise click.UsageError("Give either --mode and --until, or --remove.")
    change = RetentionChange(retention, bypass, now) if retention or remove else None
    if bypass and change is None:
        raise click.UsageError("--bypass-governance needs --mode and --until, or --remove.")
    options = FolderOptions(**flags)
    options.check(version, is_change=change is not None)
    if options.recursive:
        FolderJob(session, parse_path(file), "retention", options).run(change)
        return
    route = LockRoute(session.client(), "retention", parse_locked_file(file), version)
    if retention:
        # Name the current version, so that an upload during the prompt is not locked instead.
        if old_state := route.read_retention():
            route = route._replace(version_id=old_state.version)
            retention = _complete_printed_end(retention, old_state.retention)
        change = RetentionChange(retention, bypass, now)
        confirm_retention(route.file, retention, now, yes=options.yes)
    response = route.send(change)
    if session.as_json:
        session.print_response(response)
        return
    state: VersionRetentionJson = response.value
    description = describe_lock("retention", to_builtins(state.retention), now)
    click.echo(f"Version {state.version}: {description}.")


def _complete_printed_end(retention: dict[str, str], old: RetentionJson | None) -> dict[str, str]:
    """An end is printed in whole minutes. Given back, it means that end, and no earlier one."""
    is_printed_end = old is not None and retention["until"] == f"{old.until[:16]}:00.000Z"
    return {**retention, "until": old.until} if old and is_printed_end else retention


def _read_retention(mode: str | None, until: str | None, now: float) -> dict[str, str] | None:
    if mode is None and until is None:
        return None
    if mode is None or until is None:
        raise click.UsageError("A retention needs both --mode and --until.")
    try:
        until_ms = read_end(until, now)
    except ValueError as error:
        raise click.UsageError(f"--until {until[:60]!r} {error}.") from None
    if until_ms <= now * 1000:
        raise click.UsageError(f"--until {until!r} is not in the future.")
    return {"mode": mode, "until": timestamp(until_ms)}
