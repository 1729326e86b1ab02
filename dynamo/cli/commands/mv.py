"""The subcommand `dynamo mv`. The node deletes each source, because it knows what it has copied."""

from __future__ import annotations

import shlex
from threading import Lock

import click

from dynamo.cli.copying.move_plan import Move, MovePlan
from dynamo.cli.copying.move_space import advise_on_quota, warn_of_replicas
from dynamo.cli.copying.plan import CONCURRENT_FILES, FAILURES_MAX, parse_copy_path
from dynamo.cli.copying.target_checks import TargetCheck, describe_folder_clash
from dynamo.cli.path_lookup import probe_file
from dynamo.client.failure import EXIT_NOT_FOUND, EXIT_USAGE, Failure
from dynamo.client.newer_routes import explain_old_node, post_with_keepalive
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import ANY_PATH, StoredPath
from dynamo.client.session import Session, confirm, warn, with_cluster, with_yes_option
from dynamo.client.terminal import ProgressBar
from dynamo.client.threads import run_in_threads
from dynamo.text.phrases import escape_control_chars, format_count, render_size

_REPEAT_ADVICE = "A move is not atomic. Repeat the command to finish it."


@click.command()
@click.argument("sources", nargs=-1, required=True, type=ANY_PATH, metavar="SOURCE...")
@click.argument("target", type=ANY_PATH)
@click.option("--recursive", "-r", is_flag=True, help="Move folders recursively.")
@with_yes_option
@with_cluster
def command(
    session: Session, sources: tuple[str, ...], target: str, recursive: bool, yes: bool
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
    client = session.client()
    plan = MovePlan(
        client, [*map(_parse_stored_path, sources)], _parse_stored_path(target), recursive=recursive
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
    protected_targets = _confirm_folder_clashes(client, check, yes=yes)
    check.confirm_sibling_overwrite(yes=yes)
    job = _MoveJob(session, client, plan, protected_targets)
    try:
        job.run(file_count)
    except KeyboardInterrupt:
        click.echo(_REPEAT_ADVICE, err=True)
        raise
    except Failure as failure:
        if advice := _choose_advice(client, plan, [*job.failures, failure]):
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


def _choose_advice(client: NodeClient, plan: MovePlan, failures: list[Failure]) -> str:
    codes = {failure.code for failure in failures}
    if "storage_full" in codes:
        return "A file is copied before it is deleted. Free or add disk space, then move again."
    if "bucket_full" in codes:
        return advise_on_quota(client, plan)
    if any(failure.is_temporary or failure.is_outcome_unknown for failure in failures):
        return _REPEAT_ADVICE
    return "Resolve the errors above, then move again." if len(failures) > 1 else ""


class _MoveJob:
    """Moves files in parallel, and goes on if one of several fails."""

    def __init__(
        self,
        session: Session,
        client: NodeClient,
        plan: MovePlan,
        protected_targets: set[StoredPath],
    ) -> None:
        self._session = session
        self._client = client
        self._plan = plan
        self._protected_targets = protected_targets
        self._bar = ProgressBar(session.timing)
        self._lock = Lock()
        self._moved_files = 0
        self._moved_bytes = 0
        self.failures: list[Failure] = []

    def run(self, file_count: int) -> None:
        plan = self._plan
        if plan.is_single_file:
            self._move_file(plan.roots[0])
            return
        for failure in plan.missing_sources:
            click.echo(failure.message, err=True)
        with self._bar:
            self._bar.show("Moving", total=file_count)
            run_in_threads(plan.files(), lambda: self._move, CONCURRENT_FILES)
        if self.failures:
            raise self._incomplete_error()
        if plan.missing_sources:
            raise Failure(self._summarize(), EXIT_NOT_FOUND)
        click.echo(self._summarize(), err=True)

    def _move(self, move: Move) -> None:
        try:
            size = self._move_file(move)
        except Failure as failure:
            if failure.ends_all:
                raise
            click.echo(f"{move.source}: {failure.message}", err=True)
            with self._lock:
                self.failures.append(failure)
            if len(self.failures) >= FAILURES_MAX:
                raise self._incomplete_error(" The remaining files were skipped.") from None
            return
        with self._lock:
            self._moved_files += 1
            self._moved_bytes += size
            self._bar.show(done=self._moved_files)

    def _summarize(self) -> str:
        files = format_count(self._moved_files, "file")
        return f"Moved: {files}, {render_size(self._moved_bytes)}."

    def _incomplete_error(self, note: str = "") -> Failure:
        files = format_count(len(self.failures), "file")
        return Failure(f"{files} could not be moved.{note} {self._summarize()}")

    def _move_file(self, move: Move) -> int:
        """Move one file, and return its size."""
        body: dict[str, object] = move.source._asdict()
        if move.target in self._protected_targets:
            body["overwrite"] = False
        url = move.target.route_url("move")
        try:
            with explain_old_node("move files"):
                response = post_with_keepalive(self._client, url, body, {})
        except Failure as failure:
            raise _explain_refusal(move, failure) from None
        self._session.report_result(response, "")
        result = response.json()
        for warning in result.get("warnings", ()):
            warn(f"{move.target}: {escape_control_chars(warning)}")
        if not result["source_deleted"]:
            raise Failure(
                f"The file was written during the move, so it stays. {move.target} has its earlier "
                "content."
            )
        return int(result["size"])


def _explain_refusal(move: Move, failure: Failure) -> Failure:
    if failure.code == "file_exists":
        message = f"The file {move.target} exists, so nothing was moved. Add --yes to replace it."
    elif failure.code == "concurrent_versions":
        name = shlex.quote(str(move.source))
        message = (
            f"The file has siblings, so it stays. `dynamo versions {name}` lists them, and "
            f"`dynamo cp --version ID {name} {name}` keeps one."
        )
    else:
        return failure
    return Failure(message, code=failure.code, document=failure.document)


def _parse_stored_path(argument: str) -> StoredPath:
    path = parse_copy_path(argument)
    if isinstance(path, str):
        raise Failure(
            f"{escape_control_chars(path)} is a local path, but mv works only within the store. "
            "Write BUCKET/KEY, or use `dynamo cp`.",
            EXIT_USAGE,
        )
    return path
