"""The subcommand `dynamo cp`."""

import os
import re
from typing import Any

import click

from dynamo.cli.copying.copy_job import CopyJob
from dynamo.cli.copying.local_upload import UploadMessages, report_unfinished_uploads
from dynamo.cli.copying.options import JobOptions, with_folder_options, with_no_clobber
from dynamo.cli.copying.plan import Plan, parse_copy_path
from dynamo.cli.path_lookup import resolve_path
from dynamo.cli.support.option_types import SIZE
from dynamo.cli.support.path_arguments import ANY_PATH
from dynamo.cli.support.session import Session, warn, with_cluster, with_yes_option
from dynamo.client.failure import EXIT_NOT_FOUND, EXIT_USAGE, Failure
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import StoredPath
from dynamo.client.upload import Uploader
from dynamo.common.paths import exists
from dynamo.text.phrases import escape_control_chars


def _check_header(ctx: click.Context, param: click.Parameter, value: str | None) -> str | None:
    if value is not None and not re.fullmatch("[!-~][ -~]*", value):
        raise click.BadParameter("Give one line of ASCII text.")
    return value


@click.command()
@click.argument("sources", nargs=-1, required=True, type=ANY_PATH, metavar="SOURCE...")
@click.argument("target", type=ANY_PATH)
@click.option("--recursive", "-r", is_flag=True, help="Copy folders recursively.")
@click.option("--version", metavar="ID", help="The sibling or old version to copy.")
@click.option(
    "--part-size", type=SIZE, help="Upload larger files in parts of this size, such as 16MiB."
)
@click.option(
    "--content-type",
    metavar="TYPE",
    callback=_check_header,
    help="Store the copies with this type.",
)
@click.option(
    "--cache-control",
    metavar="VALUE",
    callback=_check_header,
    help="Store the copies with this Cache-Control, such as max-age=3600.",
)
@click.option("--skip-unchanged", is_flag=True, help="Skip the files whose content is equal.")
@with_no_clobber
@with_folder_options
@with_yes_option
@with_cluster
def command(session: Session, sources: tuple[str, ...], target: str, **flags: Any) -> None:
    """Copy files into the store, out of it, or within it.

    \b
        dynamo cp cat.jpg photos/              into a bucket
        dynamo cp photos/cat.jpg .             out of it
        dynamo cp -r ./pictures photos/2026    a folder
        pg_dump | dynamo cp - backups/db.sql   the standard input

    BUCKET/KEY is a path in the store. Names without a slash, or with ./ or / in front, are on this
    machine. If TARGET ends in / or /., the copies keep their names in that folder. Otherwise TARGET
    is the name of the copy. To copy files into an existing folder on this machine, you can leave
    out the slash. The command asks before it overwrites a file that has siblings.

    A file that is too large for one request (5 GiB by default) is sent in parallel parts. A failed
    part is repeated, and the same command resumes an interrupted upload. For a smaller file or a
    pipe, that needs --part-size.
    """
    options = JobOptions(**flags)
    client = session.client()
    uploader = Uploader(client, options.part_size, UploadMessages(), resumes=True)
    paths = [*map(parse_copy_path, sources)]
    try:
        plan = Plan(client, paths, parse_copy_path(target), options, "copy")
        if isinstance(plan.target, StoredPath):
            _warn_of_local_paths(sources)
        elif options.headers:
            raise click.UsageError("--content-type and --cache-control need a target in the store.")
        CopyJob(session, plan).run(uploader)
    except Failure as failure:
        is_file_unavailable = failure.code == "no_such_file" or failure.is_refusal
        if is_file_unavailable and not options.recursive and isinstance(paths[0], StoredPath):
            _refuse_folder(client, paths[0])
        ambiguous_paths = [("file", source) for source in sources if _is_ambiguous_path(source)]
        if failure.code == "no_such_bucket" and _is_ambiguous_path(f"{os.path.dirname(target)}/"):
            ambiguous_paths.append(("folder", os.path.dirname(target)))
        if failure.exit_code == EXIT_NOT_FOUND and ambiguous_paths:
            noun, path = ambiguous_paths[0]
            failure.add_advice(t"The {noun} on this machine is ./{path}.")
        raise
    finally:
        report_unfinished_uploads(uploader)


def _refuse_folder(client: NodeClient, source: StoredPath) -> None:
    """Raise `Failure` if a source that the plan has taken for a file is a folder."""
    try:
        resolve_path(client, source, "copy", recursive=False)
    except Failure as failure:
        if failure.exit_code == EXIT_USAGE:
            raise failure from None


def _warn_of_local_paths(sources: tuple[str, ...]) -> None:
    """Warn of a copy within the store that may be meant as an upload."""
    for source in map(escape_control_chars, filter(_is_ambiguous_path, sources)):
        warn(
            t"{source} means the path in the store, so it is not uploaded. For the one on this "
            t"machine, write ./{source}."
        )


def _is_ambiguous_path(argument: str) -> bool:
    """Return True if `argument` parses as BUCKET/KEY but also exists as a local path."""
    return isinstance(parse_copy_path(argument), StoredPath) and exists(argument, if_unknown=False)
