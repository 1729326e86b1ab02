"""The subcommand `dynamo mv`. The node deletes each source, because it knows what it has copied."""

from __future__ import annotations

import shlex
from threading import Lock

import click

from dynamo.cli.copying.move_plan import Move, MovePlan
from dynamo.cli.copying.plan import CONCURRENT_FILES, FAILURES_MAX, parse_copy_path
from dynamo.cli.copying.siblings import confirm_sibling_overwrite
from dynamo.client.failure import EXIT_NOT_FOUND, EXIT_USAGE, Failure
from dynamo.client.newer_routes import explain_old_node, post_with_keepalive
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import ANY_PATH, StoredPath
from dynamo.client.session import Session, with_cluster, with_yes_option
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
    under the old name. TARGET works as in `dynamo cp`, and existing files are overwritten.
    """
    client = session.client()
    plan = MovePlan(
        client, [*map(_parse_stored_path, sources)], _parse_stored_path(target), recursive=recursive
    )
    # This also checks every target before anything is changed.
    file_count = sum(1 for _ in plan.files())
    confirm_sibling_overwrite(
        client,
        (root.target for root in plan.roots),
        (move.target for move in plan.files()),
        yes=yes,
    )
    try:
        if plan.is_single_file:
            _move_file(session, client, plan.roots[0])
        else:
            _MoveJob(session, client).run(plan, file_count)
    except KeyboardInterrupt:
        click.echo(_REPEAT_ADVICE, err=True)
        raise
    except Failure as failure:
        if failure.is_temporary or failure.is_outcome_unknown:
            failure.add_advice(_REPEAT_ADVICE)
        raise


class _MoveJob:
    """Moves several files in parallel, and goes on if one fails."""

    def __init__(self, session: Session, client: NodeClient) -> None:
        self._session = session
        self._client = client
        self._bar = ProgressBar(session.timing)
        self._lock = Lock()
        self._moved_files = 0
        self._moved_bytes = 0
        self._failed_files = 0

    def run(self, plan: MovePlan, file_count: int) -> None:
        for failure in plan.missing_sources:
            click.echo(failure.message, err=True)
        with self._bar:
            self._bar.show("Moving", total=file_count)
            run_in_threads(plan.files(), lambda: self._move, CONCURRENT_FILES)
        if self._failed_files:
            raise self._incomplete_error()
        if plan.missing_sources:
            raise Failure(self._summarize(), EXIT_NOT_FOUND)
        click.echo(self._summarize(), err=True)

    def _move(self, move: Move) -> None:
        try:
            size = _move_file(self._session, self._client, move)
        except Failure as failure:
            if failure.ends_all:
                raise
            click.echo(f"{move.source}: {failure.message}", err=True)
            with self._lock:
                self._failed_files += 1
            if self._failed_files >= FAILURES_MAX:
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
        files = format_count(self._failed_files, "file")
        return Failure(f"{files} could not be moved.{note} {self._summarize()} {_REPEAT_ADVICE}")


def _move_file(session: Session, client: NodeClient, move: Move) -> int:
    """Move one file, and return its size."""
    url = move.target.route_url("move")
    try:
        with explain_old_node("move files"):
            response = post_with_keepalive(client, url, move.source._asdict(), {})
    except Failure as failure:
        if failure.code != "concurrent_versions":
            raise
        name = shlex.quote(str(move.source))
        raise Failure(
            f"The file has siblings, so it stays. `dynamo versions {name}` lists them, and "
            f"`dynamo cp --version ID {name} {name}` keeps one.",
            code=failure.code,
            document=failure.document,
        ) from None
    session.report_result(response, "")
    result = response.json()
    if not result["source_deleted"]:
        raise Failure(
            f"The file was written during the move, so it stays. {move.target} has its earlier "
            "content."
        )
    return int(result["size"])


def _parse_stored_path(argument: str) -> StoredPath:
    path = parse_copy_path(argument)
    if isinstance(path, str):
        raise Failure(
            f"{escape_control_chars(path)} is a local path, but mv works only within the store. "
            "Write BUCKET/KEY, or use `dynamo cp`.",
            EXIT_USAGE,
        )
    return path
