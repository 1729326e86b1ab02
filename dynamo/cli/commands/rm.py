"""The subcommand `dynamo rm`."""

from typing import Any

import click

from dynamo.cli.copying.options import JobOptions, with_folder_options
from dynamo.cli.removal.files import Removal
from dynamo.cli.removal.old_versions import OldVersionRemoval
from dynamo.cli.removal.versions import remove_version
from dynamo.cli.support.path_arguments import STORED_PATH, parse_file_path, parse_path
from dynamo.cli.support.session import Session, with_cluster, with_yes_option


@click.command()
@click.argument("places", nargs=-1, required=True, type=STORED_PATH, metavar="BUCKET/KEY...")
@click.option("--recursive", "-r", is_flag=True, help="Delete folders recursively.")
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
    old_versions: bool,
    bypass_governance: bool,
    **flags: Any,
) -> None:
    """Delete files.

    The command asks before it deletes a folder, a version, or a file that has siblings.
    """
    options = JobOptions(**flags)
    if old_versions:
        if options.version is not None or options.patterns or len(places) > 1:
            raise click.UsageError("--old-versions takes one path, and no --version or --exclude.")
        path = parse_path(places[0])
        OldVersionRemoval(session, path, options, bypass_governance=bypass_governance).run()
    elif options.version is None:
        if bypass_governance:
            raise click.UsageError("--bypass-governance needs --version or --old-versions.")
        Removal(session, [*map(parse_path, places)], options).run()
    elif options.recursive or len(places) > 1 or not options.version:
        raise click.UsageError("--version needs an id and exactly one file, without -r.")
    elif options.patterns:
        raise click.UsageError("--exclude cannot be combined with --version.")
    else:
        remove_version(session, parse_file_path(places[0]), options, bypass_governance)
