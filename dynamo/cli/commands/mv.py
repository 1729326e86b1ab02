"""The subcommand `dynamo mv`. The node deletes each source, because it knows what it has copied."""

from __future__ import annotations

from typing import Any

import click

from dynamo.cli.copying.exclusions import Exclusions
from dynamo.cli.copying.move_job import MoveJob, MoveOptions
from dynamo.cli.copying.move_plan import MovePlan
from dynamo.cli.copying.move_space import advise_on_quota, warn_of_replicas
from dynamo.cli.copying.options import with_folder_options, with_no_clobber
from dynamo.cli.copying.plan import parse_copy_path
from dynamo.cli.copying.target_checks import TargetCheck, describe_folder_clash
from dynamo.cli.path_lookup import probe_file
from dynamo.cli_support.path_arguments import ANY_PATH
from dynamo.cli_support.session import Session, confirm, warn, with_cluster, with_yes_option
from dynamo.client.failure import EXIT_USAGE, Failure
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import StoredPath
from dynamo.text.phrases import escape_control_chars

_REPEAT_ADVICE = "A move is not atomic. Repeat the command to finish it."
_NO_CLOBBER_ADVICE = (
    "With --no-clobber, a repeat skips the files that were copied but not yet deleted, so check "
    "what remains in the source."
)


@click.command()
@click.argument("sources", nargs=-1, required=True, type=ANY_PATH, metavar="SOURCE...")
@click.argument("target", type=ANY_PATH)
@click.option("--recursive", "-r", is_flag=True, help="Move folders recursively.")
@with_no_clobber
@with_folder_options
@with_yes_option
@with_cluster
def command(
    session: Session,
    sources: tuple[str, ...],
    target: str,
    recursive: bool,
    patterns: tuple[str, ...],
    yes: bool,
    **flags: Any,
) -> None:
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
    options = MoveOptions(**flags)
    client = session.client()
    plan = MovePlan(
        client,
        [*map(_parse_stored_path, sources)],
        _parse_stored_path(target),
        Exclusions(patterns, len(sources)),
        recursive=recursive,
    )
    # This also checks every target before anything is changed.
    file_count = sum(1 for _ in plan.files())
    check = TargetCheck(
        client,
        [root.target for root in plan.roots],
        (move.target for move in plan.files()),
        retries=True,
    )
    warn_of_replicas(client, plan)
    skips_prompts = yes or options.dry_run or options.no_clobber
    protected_targets = _confirm_folder_clashes(client, check, yes=skips_prompts)
    if not options.no_clobber:
        check.confirm_sibling_overwrite(yes=skips_prompts)
    job = MoveJob(session, client, plan, options, protected_targets)
    repeat_advice = (
        f"{_REPEAT_ADVICE} {_NO_CLOBBER_ADVICE}" if options.no_clobber else _REPEAT_ADVICE
    )
    try:
        job.run(file_count)
    except KeyboardInterrupt:
        click.echo(repeat_advice, err=True)
        raise
    except Failure as failure:
        if advice := _choose_advice(client, plan, [*job.report.failures, failure], repeat_advice):
            failure.add_advice(advice)
        raise


def _confirm_folder_clashes(
    client: NodeClient, check: TargetCheck, *, yes: bool
) -> set[StoredPath]:
    """Ask before a file with a folder's name is replaced. Return the targets that must not be."""
    if check.folder_failure:
        warn(f"It is unknown whether the target is also a folder. {check.folder_failure.message}")
    protected_targets = set()
    for file in check.files_named_like_folders:
        warn(describe_folder_clash(file, "move"))
        if yes:
            continue
        if probe_file(client, file).result:
            confirm(f"Replace the existing file {file}?", yes)
        else:
            protected_targets.add(file)  # Another move may get there first.
    return protected_targets


def _choose_advice(
    client: NodeClient, plan: MovePlan, failures: list[Failure], repeat_advice: str
) -> str:
    codes = {failure.code for failure in failures}
    if "storage_full" in codes:
        return "A file is copied before it is deleted. Free or add disk space, then move again."
    if "bucket_full" in codes:
        return advise_on_quota(client, plan)
    if any(failure.is_temporary or failure.is_outcome_unknown for failure in failures):
        return repeat_advice
    return "Resolve the errors above, then move again." if len(failures) > 1 else ""


def _parse_stored_path(argument: str) -> StoredPath:
    path = parse_copy_path(argument)
    if isinstance(path, str):
        raise Failure(
            f"{escape_control_chars(path)} is a local path, but mv works only within the store. "
            "Write BUCKET/KEY, or use `dynamo cp`.",
            EXIT_USAGE,
        )
    return path
