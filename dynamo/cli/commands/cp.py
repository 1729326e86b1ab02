"""The subcommand `dynamo cp`."""

from __future__ import annotations

import os
import stat
import sys
from collections.abc import Callable
from contextlib import nullcontext
from threading import Lock, Thread

import click

from dynamo.cli.copying.plan import CopyItem, CopyPlan, folder_refused, read_copy_path
from dynamo.client.download import Download, FileReplaced
from dynamo.client.failure import NOT_THERE, Failure
from dynamo.client.local_target import Sink, StreamSink, TargetFolder
from dynamo.client.node_client import NodeAnswer, NodeClient
from dynamo.client.paths import ANY_PATH, StoredPath, has_files
from dynamo.client.session import Session, confirm_or_warn, with_cluster, with_yes
from dynamo.client.terminal import Bar
from dynamo.client.threads import work_on
from dynamo.client.upload import RESTARTS_MAX, Count, relay, upload, upload_stream
from dynamo.runtime.paths import exists
from dynamo.text.phrases import format_count, names, printable, size

FILES_AT_ONCE = 4
FAILURES_MAX = 100
"""The copy is aborted after this many failed transfers."""


@click.command()
@click.argument("sources", nargs=-1, required=True, type=ANY_PATH, metavar="SOURCE...")
@click.argument("target", type=ANY_PATH)
@click.option("--recursive", "-r", "deep", is_flag=True, help="Copy folders recursively.")
@click.option("--version", metavar="ID", help="The sibling or old version to copy.")
@with_yes
@with_cluster
def command(
    session: Session,
    sources: tuple[str, ...],
    target: str,
    deep: bool,
    version: str | None,
    yes: bool,
) -> None:
    """Copy files into the store, out of it, or within it.

    \b
        dynamo cp cat.jpg photos/              into a bucket
        dynamo cp photos/cat.jpg .             out of it
        dynamo cp -r ./pictures photos/2026    a folder
        pg_dump | dynamo cp - backups/db.sql   the standard input

    BUCKET/KEY is a path in the store. Names without a slash, or with ./ or / in front, are on this
    machine. If TARGET ends in a slash, the copies keep their names in that folder. Otherwise TARGET
    is the name of the copy. To copy files into an existing folder on this machine, you can leave
    out the slash. The command asks before it overwrites a file that has siblings.
    """
    try:
        _copy_all(session, sources, target, deep, version, yes)
    except Failure as failure:
        if failure.code == "no_such_file" and _is_stored_folder(session, sources[0]):
            # Without a trailing slash, the plan treated the folder as a file.
            raise folder_refused(sources[0]) from None
        local_path = next((source for source in sources if _looks_stored(source)), None)
        noun = "file"
        folder = os.path.dirname(target)
        if local_path is None and failure.code == "no_such_bucket" and _looks_stored(f"{folder}/"):
            noun = "folder"
            local_path = folder
        if failure.exit_code != NOT_THERE or local_path is None:
            raise
        advice = f"The {noun} on this machine is ./{printable(local_path)}."
        raise Failure(f"{failure.message} {advice}", NOT_THERE, failure.code) from None


def _copy_all(
    session: Session,
    sources: tuple[str, ...],
    target: str,
    recursive: bool,
    version: str | None,
    yes: bool,
) -> None:
    client = session.client()
    plan = CopyPlan(
        client,
        [read_copy_path(source) for source in sources],
        read_copy_path(target),
        deep=recursive,
    )
    _confirm_siblings(plan, yes)
    stream = _stream(plan, target)
    is_bar_hidden = target == "-" and sys.stdout.isatty()
    folder = TargetFolder(plan.folder) if plan.folder and stream is None else None
    with folder or nullcontext(), Bar(session.timing, in_bytes=True, hidden=is_bar_hidden) as bar:
        job = _Copy(session, plan, bar, folder, stream, version)
        if bar.visible:
            Thread(target=job.count_all, daemon=True).start()
        work_on(plan.items(), job.begin_thread, 1 if plan.is_single else FILES_AT_ONCE)
    job.conclude()


def _confirm_siblings(plan: CopyPlan, yes: bool) -> None:
    try:
        if conflicted_paths := [*map(str, plan.targets_with_siblings())]:
            confirm_or_warn(f"This overwrites all siblings of {names(conflicted_paths)}.", yes)
    except Failure as failure:
        if failure.code != "quorum_not_met":
            raise
        confirm_or_warn(f"The target cannot be checked for siblings. {failure.message}", yes)


class _Copy:
    """The state of one `dynamo cp` run, shared by its worker threads."""

    def __init__(
        self,
        session: Session,
        plan: CopyPlan,
        bar: Bar,
        folder: TargetFolder | None,
        stream: Sink | None,
        version: str | None,
    ) -> None:
        self._session = session
        self._plan = plan
        self._bar = bar
        self._folder = folder
        self._stream = stream
        self._version = version
        self._lock = Lock()
        self._done = self._failed = self._refused = self._bytes = 0

    def begin_thread(self) -> Callable[[CopyItem], None]:
        """Return the function that copies one file."""
        clients = self._session.client(), self._session.client()

        def copy_item(item: CopyItem) -> None:
            self._copy(item, *clients)

        return copy_item

    def count_all(self) -> None:
        """Compute the total size for the progress bar."""
        try:
            total_bytes = sum(item.size or 0 for item in self._plan.items(self._session.client()))
        except Failure:
            return
        self._bar.show(total=total_bytes or None)

    def conclude(self) -> None:
        """Print the summary. Raise `Failure` if any file failed."""
        summary = f"{format_count(self._done, 'file')}, {size(self._bytes)}"
        if self._failed:
            raise Failure(
                f"{format_count(self._failed, 'file')} could not be copied. Copied: {summary}."
            )
        if not self._plan.is_single:
            click.echo(f"Copied: {summary}.", err=True)

    def _copy(self, item: CopyItem, client: NodeClient, upload_client: NodeClient) -> None:
        reported_bytes = 0

        def on_progress(copied_bytes: int) -> None:
            nonlocal reported_bytes
            with self._lock:
                self._bytes += copied_bytes - reported_bytes
                self._bar.show(printable(str(item.source))[-40:], done=self._bytes)
            reported_bytes = copied_bytes

        try:
            if item.fault:
                raise Failure(item.fault)
            response = self._transfer(item, client, upload_client, on_progress)
        except Failure as failure:
            if self._plan.is_single or failure.ends_all:
                raise
            on_progress(0)
            with self._lock:
                self._failed += 1
                self._refused += not item.fault
            click.echo(f"{printable(str(item.source))}: {failure.message}", err=True)
            if self._refused >= FAILURES_MAX:
                raise Failure(
                    f"{FAILURES_MAX} files could not be copied. The remaining files were skipped."
                ) from None
            return
        with self._lock:
            self._done += 1
        if response is not None and self._session.as_json:
            self._session.print_answer(response)

    def _transfer(
        self, item: CopyItem, client: NodeClient, upload_client: NodeClient, on_progress: Count
    ) -> NodeAnswer | None:
        source = item.source
        target = item.target
        if isinstance(source, StoredPath):
            if isinstance(target, StoredPath):
                return relay(client, upload_client, (source, target), self._version, on_progress)
            self._download(source, target, client, on_progress)
            return None
        assert isinstance(target, StoredPath), "one of the two is in the store"
        if source == "-":
            return upload_stream(client, sys.stdin.buffer, target, on_progress)
        return upload(client, source, target, on_progress)

    def _download(
        self, source: StoredPath, name: str, client: NodeClient, on_progress: Count
    ) -> None:
        if self._stream is not None:
            receive(source, self._stream, client, self._version, on_progress)
            self._stream.finish()
            return
        assert self._folder is not None, "a file needs a folder"
        draft = self._folder.begin(name)
        is_complete = False
        try:
            receive(source, draft, client, self._version, on_progress)
            is_complete = True
        finally:
            self._folder.end(draft, complete=is_complete)


def receive(
    source: StoredPath, sink: Sink, client: NodeClient, version: str | None, on_progress: Count
) -> None:
    """Download a file into `sink`, restarting if the file is overwritten meanwhile."""
    for _ in range(RESTARTS_MAX):
        received_bytes = 0
        try:
            for block in Download(client, source, version):
                sink.write(block)
                received_bytes += len(block)
                on_progress(received_bytes)
            return
        except FileReplaced:
            sink.restart()
    raise Failure("The file was repeatedly overwritten during the copy. Try again later.")


def _is_stored_folder(session: Session, argument: str) -> bool:
    path = read_copy_path(argument)
    return isinstance(path, StoredPath) and has_files(session.client(), path.as_folder())


def _looks_stored(argument: str) -> bool:
    """Return True if `argument` parses as BUCKET/KEY but also exists as a local path."""
    return isinstance(read_copy_path(argument), StoredPath) and exists(argument, if_unknown=False)


def _stream(plan: CopyPlan, target: str) -> Sink | None:
    """Return a sink if the target is not a regular file, such as standard output or a pipe."""
    if target == "-":
        return StreamSink(sys.stdout.buffer)
    if not plan.folder or not plan.is_single:
        return None
    try:
        mode = os.stat(target).st_mode
        is_special = not (stat.S_ISREG(mode) or stat.S_ISDIR(mode))
        return StreamSink(open(target, "wb")) if is_special else None
    except OSError:
        return None
