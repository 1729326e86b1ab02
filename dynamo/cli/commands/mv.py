"""The subcommand `dynamo mv`."""

from typing import Any

import click

from dynamo.cli.copying.move_job import MoveJob
from dynamo.cli.copying.options import JobOptions, with_folder_options, with_no_clobber
from dynamo.cli.copying.plan import Plan, parse_copy_path
from dynamo.cli.copying.sources import CopyPath
from dynamo.cli.support.path_arguments import ANY_PATH
from dynamo.cli.support.session import Session, with_cluster, with_yes_option
from dynamo.client.failure import EXIT_USAGE, Failure


@click.command()
@click.argument("sources", nargs=-1, required=True, type=ANY_PATH, metavar="SOURCE...")
@click.argument("target", type=ANY_PATH)
@click.option("--recursive", "-r", is_flag=True, help="Move folders recursively.")
@with_no_clobber
@with_folder_options
@with_yes_option
@with_cluster
def command(session: Session, sources: tuple[str, ...], target: str, **flags: Any) -> None:
    """Move or rename files within the store.

    \b
        dynamo mv photos/cat.jpg photos/tom.jpg    rename a file
        dynamo mv -r photos/new photos/2026        rename a folder
        dynamo mv -r photos/2026 archive/          into another bucket

    A move is not atomic: each file is copied and then deleted. If it is interrupted, repeat the
    command. A source that has siblings, or is written meanwhile, stays. Old versions and locks stay
    under the old name. A file's ACL is dropped. The copies need room in the quota, and are full
    replicas until erasure coding converts them.

    TARGET works as in `dynamo cp`, and existing files are overwritten. The command asks before it
    replaces a file that has the name of a folder.
    """
    *paths, target_path = map(_parse_stored_path, (*sources, target))
    MoveJob(session, Plan(session.client(), paths, target_path, JobOptions(**flags), "move")).run()


def _parse_stored_path(argument: str) -> CopyPath:
    path = parse_copy_path(argument)
    if isinstance(path, str):
        raise Failure(
            t"{path} is a local path, but mv works only within the store. "
            t"Write BUCKET/KEY, or use `dynamo cp`.",
            EXIT_USAGE,
        )
    return path
