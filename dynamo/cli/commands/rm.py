"""The subcommand `dynamo rm`."""

from __future__ import annotations

import click

from dynamo.cli.copying.options import with_folder_options
from dynamo.cli.removal.files import Removal
from dynamo.cli.removal.old_versions import OldVersionRemoval
from dynamo.cli.removal.versions import remove_version
from dynamo.cli_support.path_arguments import STORED_PATH, parse_file_path, parse_path
from dynamo.cli_support.session import Session, with_cluster, with_yes_option


@click.command()
@click.argument("places", nargs=-1, required=True, type=STORED_PATH, metavar="BUCKET/KEY...")
@click.option("--recursive", "-r", "deep", is_flag=True, help="Delete folders recursively.")
@with_folder_options
@click.option("--version", metavar="ID", help="Delete this version, marker or sibling for good.")
@click.option(
    "--old-versions",
    is_flag=True,
    help="Delete all old versions for good, even of deleted files. Current files stay.",
)
@click.option(
    "--bypass-governance", is_flag=True, help="Delete the version despite a governance retention."
)
@with_yes_option
@with_cluster
def command(
    session: Session,
    places: tuple[str, ...],
    deep: bool,
    patterns: tuple[str, ...],
    dry_run: bool,
    jobs: int,
    version: str | None,
    old_versions: bool,
    bypass_governance: bool,
    yes: bool,
) -> None:
    """Delete files.

    The command asks before it deletes a folder, a version, or a file that has siblings.
    """
    if old_versions:
        if version is not None or patterns or len(places) > 1:
            raise click.UsageError("--old-versions takes one path, and no --version or --exclude.")
        old_removal = OldVersionRemoval(session, parse_path(places[0]), recursive=deep)
        if dry_run:
            old_removal.print_dry_run()
        else:
            old_removal.run(jobs, bypass_governance=bypass_governance, yes=yes)
        return
    if version is None:
        if bypass_governance:
            raise click.UsageError("--bypass-governance needs --version or --old-versions.")
        paths = [*map(parse_path, places)]
        removal = Removal(session, paths, patterns, recursive=deep, dry_run=dry_run)
        if dry_run:
            removal.print_dry_run()
        else:
            removal.run(jobs, yes=yes)
        return
    if deep or len(places) > 1 or not version:
        raise click.UsageError("--version needs an id and exactly one file, without -r.")
    if patterns:
        raise click.UsageError("--exclude cannot be combined with --version.")
    file = parse_file_path(places[0])
    remove_version(
        session, file, version, bypass_governance=bypass_governance, dry_run=dry_run, yes=yes
    )
