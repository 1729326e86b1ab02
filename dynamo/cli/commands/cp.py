"""The subcommand `dynamo cp`."""

from __future__ import annotations

import os
import re
from typing import Any

import click

from dynamo.cli.copying.copy_job import CopyJob, CopyOptions
from dynamo.cli.copying.exclusions import Exclusions
from dynamo.cli.copying.local_upload import UploadMessages, report_unfinished_uploads
from dynamo.cli.copying.options import with_folder_options, with_no_clobber
from dynamo.cli.copying.plan import (
    CopyPlan,
    needs_recursive_error,
    parse_copy_path,
)
from dynamo.cli.copying.target_checks import TargetCheck, describe_folder_clash
from dynamo.cli_support.option_types import SIZE
from dynamo.cli_support.path_arguments import ANY_PATH, Probe, has_files, is_file
from dynamo.cli_support.session import Session, warn, with_cluster, with_yes_option
from dynamo.client.failure import EXIT_NOT_FOUND, Failure
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import StoredPath
from dynamo.client.upload import Uploader
from dynamo.runtime.paths import exists
from dynamo.text.phrases import escape_control_chars


def _check_header(ctx: click.Context, param: click.Parameter, value: str | None) -> str | None:
    if value is not None and not re.fullmatch("[!-~][ -~]*", value):
        raise click.BadParameter("Give one line of ASCII text.")
    return value


@click.command()
@click.argument("sources", nargs=-1, required=True, type=ANY_PATH, metavar="SOURCE...")
@click.argument("target", type=ANY_PATH)
@click.option("--recursive", "-r", "deep", is_flag=True, help="Copy folders recursively.")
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
def command(
    session: Session,
    sources: tuple[str, ...],
    target: str,
    deep: bool,
    patterns: tuple[str, ...],
    yes: bool,
    **flags: Any,
) -> None:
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
    options = CopyOptions(**flags)
    client = session.client()
    uploader = Uploader(client, options.part_size, UploadMessages(), resumes=True)
    try:
        plan = CopyPlan(
            client,
            [*map(parse_copy_path, sources)],
            parse_copy_path(target),
            Exclusions(patterns, len(sources)),
            recursive=deep,
        )
        if isinstance(plan.target, StoredPath):
            _warn_of_local_paths(sources)
            _check_targets(client, plan, options, yes=yes)
        elif options.headers:
            raise click.UsageError("--content-type and --cache-control need a target in the store.")
        CopyJob(session, uploader, plan, options).run()
    except Failure as failure:
        is_file_unavailable = failure.code == "no_such_file" or failure.is_refusal
        if is_file_unavailable and not deep and _is_stored_folder(session, sources[0]):
            # Without a trailing slash, the plan treated the folder as a file.
            raise needs_recursive_error(sources[0]) from None
        local_path = next((source for source in sources if _is_ambiguous_path(source)), None)
        noun = "file"
        folder = os.path.dirname(target)
        if (
            local_path is None
            and failure.code == "no_such_bucket"
            and _is_ambiguous_path(f"{folder}/")
        ):
            noun = "folder"
            local_path = folder
        if failure.exit_code != EXIT_NOT_FOUND or local_path is None:
            raise
        advice = f"The {noun} on this machine is ./{escape_control_chars(local_path)}."
        raise Failure(f"{failure.message} {advice}", EXIT_NOT_FOUND, failure.code) from None
    finally:
        report_unfinished_uploads(uploader)


def _check_targets(client: NodeClient, plan: CopyPlan, options: CopyOptions, *, yes: bool) -> None:
    files = (item.target for item in plan.items())
    check = TargetCheck(client, list(plan.stored_targets()), files, retries=False)
    for file in check.files_named_like_folders:
        warn(describe_folder_clash(file, "copy"))
    if not options.no_clobber:
        check.confirm_sibling_overwrite(yes=yes or options.dry_run)


def _is_stored_folder(session: Session, argument: str) -> bool:
    """Return True if the client finds a folder of this name in the store, and no file."""
    path = parse_copy_path(argument)
    if not isinstance(path, StoredPath):
        return False
    client = session.client()
    has_folder = bool(Probe(has_files, client, path.as_folder()).result)
    return has_folder and not Probe(is_file, client, path).result


def _warn_of_local_paths(sources: tuple[str, ...]) -> None:
    """Warn of a copy within the store that may be meant as an upload."""
    for source in map(escape_control_chars, filter(_is_ambiguous_path, sources)):
        warn(
            f"{source} means the path in the store, so it is not uploaded. For the one on this "
            f"machine, write ./{source}."
        )


def _is_ambiguous_path(argument: str) -> bool:
    """Return True if `argument` parses as BUCKET/KEY but also exists as a local path."""
    return isinstance(parse_copy_path(argument), StoredPath) and exists(argument, if_unknown=False)
