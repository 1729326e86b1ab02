"""The subcommand `dynamo cp`."""

from __future__ import annotations

import os
import stat
import sys
from contextlib import nullcontext
from threading import Lock, Thread

import click

from dynamo.cli.copying.local_upload import UploadMessages, report_unfinished_uploads, upload_path
from dynamo.cli.copying.plan import (
    CONCURRENT_FILES,
    FAILURES_MAX,
    CopyItem,
    CopyPlan,
    needs_recursive_error,
    parse_copy_path,
)
from dynamo.cli.copying.target_checks import TargetCheck, describe_folder_clash
from dynamo.client.download import RESTARTS_MAX, Download, FileReplaced, overwritten_error
from dynamo.client.failure import EXIT_NOT_FOUND, Failure
from dynamo.client.local_target import DownloadDirectory, DownloadSink, StreamSink
from dynamo.client.multipart import UploadTarget
from dynamo.client.node_client import NodeAnswer, NodeClient
from dynamo.client.option_types import SIZE
from dynamo.client.paths import ANY_PATH, Probe, StoredPath, has_files, is_file
from dynamo.client.session import Session, warn, with_cluster, with_yes_option
from dynamo.client.stored_copy import StoredCopy
from dynamo.client.terminal import ProgressBar
from dynamo.client.threads import run_in_threads
from dynamo.client.upload import Uploader
from dynamo.client.upload_source import ProgressCallback
from dynamo.runtime.paths import exists
from dynamo.text.phrases import escape_control_chars, format_count, render_size


@click.command()
@click.argument("sources", nargs=-1, required=True, type=ANY_PATH, metavar="SOURCE...")
@click.argument("target", type=ANY_PATH)
@click.option("--recursive", "-r", "deep", is_flag=True, help="Copy folders recursively.")
@click.option("--version", metavar="ID", help="The sibling or old version to copy.")
@click.option(
    "--part-size", type=SIZE, help="Upload larger files in parts of this size, such as 16MiB."
)
@with_yes_option
@with_cluster
def command(
    session: Session,
    sources: tuple[str, ...],
    target: str,
    deep: bool,
    version: str | None,
    part_size: int | None,
    yes: bool,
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
    uploader = Uploader(session.client(), part_size, UploadMessages(), resumes=True)
    try:
        _copy_all(session, uploader, sources, target, deep, version, yes)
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


def _copy_all(
    session: Session,
    uploader: Uploader,
    sources: tuple[str, ...],
    target: str,
    recursive: bool,
    version: str | None,
    yes: bool,
) -> None:
    client = uploader.client
    plan = CopyPlan(
        client,
        [parse_copy_path(source) for source in sources],
        parse_copy_path(target),
        recursive=recursive,
    )
    stored_targets = list(plan.stored_targets())
    if stored_targets:
        _warn_of_local_paths(sources)
    check = TargetCheck(
        client, stored_targets, (item.target for item in plan.items()), retries=False
    )
    for file in check.files_named_like_folders:
        warn(describe_folder_clash(file, "copy"))
    check.confirm_sibling_overwrite(yes=yes)
    stream = _open_stream_sink(plan, target)
    is_bar_hidden = target == "-" and sys.stdout.isatty()
    folder = DownloadDirectory(plan.folder) if plan.folder and stream is None else None
    with (
        folder or nullcontext(),
        ProgressBar(session.timing, in_bytes=True, hidden=is_bar_hidden) as bar,
    ):
        job = _CopyJob(session, uploader, plan, bar, folder, stream, version)
        if bar.is_visible:
            Thread(target=job.measure_total, daemon=True).start()
        if plan.is_single_file and not plan.folder:
            # Ctrl-C also ends a pipe's writer. Another thread could take that for the file's end.
            job.copy_item(next(plan.items()))
        else:
            run_in_threads(plan.items(), lambda: job.copy_item, CONCURRENT_FILES)
    job.print_summary()


class _CopyJob:
    """The state of one `dynamo cp` run, shared by its worker threads."""

    def __init__(
        self,
        session: Session,
        uploader: Uploader,
        plan: CopyPlan,
        bar: ProgressBar,
        folder: DownloadDirectory | None,
        stream: DownloadSink | None,
        version: str | None,
    ) -> None:
        self._session = session
        self._uploader = uploader
        self._plan = plan
        self._bar = bar
        self._folder = folder
        self._stream = stream
        self._version = version
        self._lock = Lock()
        self._copied_files = self._failed_files = self._failed_transfers = self._copied_bytes = 0

    def measure_total(self) -> None:
        """Compute the total size for the progress bar."""
        try:
            total_bytes = sum(item.size or 0 for item in self._plan.items(self._session.client()))
        except Failure:
            return
        self._bar.show(total=total_bytes or None)

    def print_summary(self) -> None:
        """Print the summary. Raise `Failure` if any file failed."""
        summary = f"{format_count(self._copied_files, 'file')}, {render_size(self._copied_bytes)}"
        if self._failed_files:
            raise Failure(
                f"{format_count(self._failed_files, 'file')} could not be copied. Copied: "
                f"{summary}."
            )
        if not self._plan.is_single_file:
            click.echo(f"Copied: {summary}.", err=True)

    def copy_item(self, item: CopyItem) -> None:
        reported_bytes = 0

        def on_progress(copied_bytes: int) -> None:
            nonlocal reported_bytes
            with self._lock:
                self._copied_bytes += copied_bytes - reported_bytes
                self._bar.show(
                    escape_control_chars(str(item.source))[-40:], done=self._copied_bytes
                )
            reported_bytes = copied_bytes

        try:
            if item.fault:
                raise Failure(item.fault)
            response = self._transfer(item, on_progress)
        except Failure as failure:
            if self._plan.is_single_file or failure.ends_all:
                raise
            on_progress(0)
            with self._lock:
                self._failed_files += 1
                self._failed_transfers += not item.fault
            click.echo(f"{escape_control_chars(str(item.source))}: {failure.message}", err=True)
            if self._failed_transfers >= FAILURES_MAX:
                raise Failure(
                    f"{FAILURES_MAX} files could not be copied. The remaining files were skipped."
                ) from None
            return
        with self._lock:
            self._copied_files += 1
        if response is not None and self._session.as_json:
            self._session.print_response(response)

    def _transfer(self, item: CopyItem, on_progress: ProgressCallback) -> NodeAnswer | None:
        source = item.source
        target = item.target
        if isinstance(source, str):
            assert isinstance(target, StoredPath), "one of the two is in the store"
            return upload_path(self._uploader, source, target, on_progress)
        if isinstance(target, StoredPath):
            copy = StoredCopy(self._uploader, source, UploadTarget(target), self._version)
            response = copy.rewrite(on_progress) if source == target else copy.run(on_progress)
            for warning in copy.warnings:
                warn(f"{target}: {escape_control_chars(warning)}")
            return response
        self._download(source, target, on_progress)
        return None

    def _download(self, source: StoredPath, name: str, on_progress: ProgressCallback) -> None:
        client = self._uploader.client
        if self._stream is not None:
            download_to_sink(source, self._stream, client, self._version, on_progress)
            self._stream.finish()
            return
        assert self._folder is not None, "a file needs a folder"
        draft = self._folder.begin_file(name)
        is_complete = False
        try:
            download_to_sink(source, draft, client, self._version, on_progress)
            is_complete = True
        finally:
            self._folder.end_file(draft, complete=is_complete)


def download_to_sink(
    source: StoredPath,
    sink: DownloadSink,
    client: NodeClient,
    version: str | None,
    on_progress: ProgressCallback,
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
    raise overwritten_error()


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


def _open_stream_sink(plan: CopyPlan, target: str) -> DownloadSink | None:
    """Return a sink if the target is not a regular file, such as standard output or a pipe."""
    if target == "-":
        return StreamSink(sys.stdout.buffer)
    if not plan.folder or not plan.is_single_file:
        return None
    try:
        mode = os.stat(target).st_mode
        is_special = not (stat.S_ISREG(mode) or stat.S_ISDIR(mode))
        return StreamSink(open(target, "wb")) if is_special else None
    except OSError:
        return None
