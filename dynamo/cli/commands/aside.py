"""The `dynamo aside` subcommands."""

import json
import os
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from itertools import groupby, islice
from operator import attrgetter
from typing import Any

import click
from blake3 import blake3
from msgspec.structs import asdict

from dynamo import api
from dynamo.api.aside import AsideEntry, AsidePageJson, AsideTargetJson
from dynamo.cli.support.command_aliases import AliasGroup
from dynamo.cli.support.completion import complete_member
from dynamo.cli.support.local_target import DownloadDirectory, DownloadSink
from dynamo.cli.support.roster import find_processes
from dynamo.cli.support.session import Session, confirm, with_cluster, with_yes_option
from dynamo.cli.support.terminal import ProgressBar, print_message, say
from dynamo.client.calls import url_of
from dynamo.client.failure import EXIT_DENIED, EXIT_USAGE, Failure
from dynamo.client.node_client import BLOCK_BYTES, NodeClient, read_all
from dynamo.client.paging import follow_cursor
from dynamo.common.paths import exists, has_entries
from dynamo.text.phrases import escape_control_chars, format_count, render_size
from dynamo.text.timestamps import timestamp
lazy from dynamo.client.transport import StreamedResponse

INDEX = "index.jsonl"
RESTORE_BATCH = 32
RESTORE_POLL_S = 0.5

_node_argument = click.argument("name", metavar="NODE", shell_complete=complete_member)
_prefix_option = click.option(
    "--prefix", default="", metavar="BUCKET/KEY", help="Only the files whose names begin with this."
)


class _File(AsideEntry, frozen=True, kw_only=True):
    member: str

    document: dict[str, Any]
    """The entry as the node has sent it, with the member."""


@click.group(cls=AliasGroup)
def command() -> None:
    """List, restore, export or discard the files that a node has set aside.

    After an eviction or a rollback of its data directory, a node sets files aside if it cannot tell
    whether they were deleted. It also sets aside late writes to a deleted bucket whose name another
    bucket has taken. Each may be the last copy of a write.
    """


@command.command("list")
@_node_argument
@_prefix_option
@with_cluster
def list_set_aside(session: Session, name: str, prefix: str) -> None:
    """List the set-aside files of a node. With --json, print one object per line."""
    node = _SetAsideFileLister(session, name)
    count = 0
    for file in node.list_files(prefix):
        count += 1
        if session.as_json:
            click.echo(json.dumps(file.document, ensure_ascii=False))
        else:
            line = (
                f"{timestamp(file.modified_ms)}  {render_size(file.size):>9}  {_format_label(file)}"
            )
            say(f"{line}  {file.fault}".rstrip())
    print_message(t"Listed {format_count(count, 'set-aside file')}.")
    node.require_complete()


@command.command()
@_node_argument
@_prefix_option
@with_yes_option
@with_cluster
def restore(session: Session, name: str, prefix: str, yes: bool) -> None:
    """Put the set-aside files of a node back into their buckets.

    They keep their version ids, times, metadata, locks and encryption. A file is skipped, and stays
    set aside, if its name was written or deleted later. You can repeat the command at any time.

    The files of a deleted bucket go into the current bucket of that name. The command first says
    who owns that bucket and whether it is public, and asks for confirmation.

    The exit status is 0 only if all files were restored or skipped.
    """
    node = _SetAsideFileLister(session, name)
    if buckets := {file.bucket for file in node.list_files(prefix) if file.is_purged}:
        lines = [
            "Files of deleted buckets go into the current bucket of the same name. They get its "
            "permissions, and replace older files of the same name.",
            *(escape_control_chars(node.describe_target(bucket)) for bucket in sorted(buckets)),
        ]
        confirm("\n".join(lines) + " Continue?", yes)
    counts = Counter(restored=0, superseded=0, failed=0)
    with ProgressBar(session.timing) as bar:
        for member, files in groupby(node.list_files(prefix), attrgetter("member")):
            with node.record_outage(member):
                for state in _restore_files(session, node.client, member, files):
                    counts[state] += 1
                    bar.show(f"Restored {format_count(counts['restored'], 'file')}.")
    for member, page in node.fetch_first_pages().items():
        if not page.files:  # Only the chunks of restored files are left.
            node.discard(member, page)
    if session.as_json:
        click.echo(json.dumps(counts))
    print_message(t"Restored {format_count(counts['restored'], 'file')}.")
    if counts["superseded"]:
        skipped = format_count(counts["superseded"], "skipped file stays", "skipped files stay")
        print_message(t"{skipped} set aside.")
    node.require_complete()
    if counts["failed"]:
        raise Failure(t"{format_count(counts['failed'], 'file')} could not be restored.")


@command.command()
@_node_argument
@click.argument("folder", type=click.Path(file_okay=False))
@_prefix_option
@with_cluster
def export(session: Session, name: str, folder: str, prefix: str) -> None:
    """Save the set-aside files of a node in a new local folder.

    They are saved as files/BUCKET/KEY. Further versions of a name get a suffix, and names that are
    no valid paths go to other/. The file index.jsonl has the name, metadata and path of each.

    The exit status is 0 only if all files were verified and saved.
    """
    if has_entries(folder or ".", if_unknown=True):
        raise Failure(t"{folder} is not an empty folder. Name a new one.", EXIT_USAGE)
    node = _SetAsideFileLister(session, name)
    saved_count = 0
    failed_count = 0
    with closing(DownloadDirectory(folder)) as target, ProgressBar(session.timing) as bar:
        index_scope = ExitStack()
        index = index_scope.enter_context(target.open_file(INDEX))
        try:
            for file in node.list_files(prefix):
                is_saved = _export_file(node.client, target, file)
                index.write(json.dumps(file.document, ensure_ascii=False).encode() + b"\n")
                saved_count += is_saved
                failed_count += not is_saved
                bar.show(f"Exported {format_count(saved_count, 'file')}.")
        finally:
            index_scope.close()  # Even an incomplete index is kept.
    os.sync()  # The operator may discard the originals next.
    if session.as_json:
        click.echo(json.dumps({"exported": saved_count, "failed": failed_count}))
    print_message(t"Exported {format_count(saved_count, 'file')} to {folder}.")
    node.require_complete()
    if failed_count:
        raise Failure(t"{format_count(failed_count, 'file')} could not be exported. See {INDEX}.")


@command.command()
@_node_argument
@with_yes_option
@with_cluster
def discard(session: Session, name: str, yes: bool) -> None:
    """Permanently delete all set-aside files of a node."""
    node = _SetAsideFileLister(session, name)
    pages = node.fetch_first_pages()
    count = format_count(sum(page.count for page in pages.values()), "set-aside file")
    if pages:
        total = render_size(sum(page.size for page in pages.values()))
        warning = f"This deletes {count} ({total}) of {escape_control_chars(name)} for good."
        advice = "They may be the last copies, which `dynamo aside restore` puts back."
        confirm(t"{warning:lines} {advice} Continue?", yes)
    for member, page in pages.items():
        node.discard(member, page)
    print_message(t"Discarded {count}.")
    node.require_complete()


class _SetAsideFileLister:
    """The member processes of one node. One that is down does not hide the files of the others."""

    def __init__(self, session: Session, name: str) -> None:
        self.client = session.client()
        self.members = find_processes(self.client.fetch_cluster().value, name)
        self._outages: dict[str, str] = {}
        self._targets: dict[str, AsideTargetJson] = {}

    def fetch_first_pages(self) -> dict[str, AsidePageJson]:
        """Return the first page of each member that has anything set aside."""
        pages = {}
        for member in self.members:
            with self.record_outage(member):
                page = self.client.call(api.aside.list_set_aside({"member": member})).value
                if page.stamp is not None:
                    pages[member] = page
        return pages

    def discard(self, member: str, page: AsidePageJson) -> None:
        body = api.aside.DiscardJson(page.stamp or "", member)
        while not self.client.call(api.aside.discard_set_aside(body)).value.done:
            pass

    def list_files(self, prefix: str) -> Iterator[_File]:
        for member in self.members:
            with self.record_outage(member):
                for page in follow_cursor(
                    self.client, api.aside.list_set_aside({"member": member})
                ):
                    self._targets |= page.value.targets
                    for file, sent in zip(page.value.files, page.json()["files"], strict=True):
                        if f"{file.bucket}/{file.key}".startswith(prefix):
                            yield _File(
                                **asdict(file), member=member, document={"member": member, **sent}
                            )

    def describe_target(self, bucket: str) -> str:
        """Say whose bucket would receive the listed files of a deleted bucket of this name."""
        if (target := self._targets.get(bucket)) is None:
            return f"The bucket {bucket} does not exist. Create it first."
        owner = f"the access key {target.owner}" if target.owner else "no access key"
        access = target.anonymous_access
        if access is None:
            exposure = "It is public, because this cluster requires no keys."
        elif access.summary:
            exposure = f"It is public. Clients without a key may: {access.summary}."
        elif access.file_acls:
            exposure = "It is not public, but the ACL of a file can make that file public."
        else:
            exposure = "It is not public."
        return f"The bucket {bucket} belongs to {owner}. {exposure}"

    @contextmanager
    def record_outage(self, member: str) -> Iterator[None]:
        try:
            yield
        except Failure as failure:
            if failure.code not in ("not_alive", "not_ready"):
                raise
            self._outages[member] = (
                f"{escape_control_chars(member)} could not be asked: {failure.message}"
            )

    def require_complete(self) -> None:
        if self._outages:
            raise Failure("\n".join(self._outages.values()))


def _format_label(file: _File) -> str:
    name = f"{file.bucket}/{file.key}"
    if file.version_id:
        return f"{name} (version {file.version_id})"
    return f"{name} (multipart upload or metadata)" if file.is_internal else name


def _restore_files(
    session: Session, client: NodeClient, member: str, files: Iterator[_File]
) -> Iterator[str]:
    """Restore files of one member, name those that stay set aside, and yield each final state."""
    running_files: list[_File] = []
    notes: set[str] = set()
    while batch := [*running_files, *islice(files, RESTORE_BATCH - len(running_files))]:
        body = api.aside.AsideRestoreJson([file.id for file in batch], member)
        outcomes = client.call(api.aside.restore_set_aside(body)).value.outcomes
        running_files = []
        for file, outcome in zip(batch, outcomes, strict=True):
            state = outcome.state
            label = _format_label(file)
            messages = {
                "superseded": f"Skipped: {label}. It was written or deleted later.",
                "failed": f"Not restored: {label}. {outcome.reason}",
            }
            if state in messages:
                print_message(messages[state])
            elif outcome.reason and outcome.reason not in notes:
                notes.add(outcome.reason)
                print_message(outcome.reason)
            if state == "running":
                running_files.append(file)
            elif state != "gone":
                yield state
        if len(running_files) == len(batch):
            session.timing.sleep(RESTORE_POLL_S)


def _export_file(client: NodeClient, target: DownloadDirectory, file: _File) -> bool:
    """Save a file, and add its path or the fault to its document. Return True if it was saved."""
    fault = file.fault
    try:
        if not fault:
            file.document["path"] = _save_file(client, target, file)
    except Failure as failure:
        is_down = failure.is_temporary or failure.code == "not_alive"
        if failure.ends_all or failure.exit_code == EXIT_DENIED or is_down:
            raise
        fault = file.document["fault"] = failure.message
    if fault:
        print_message(f"Not exported: {_format_label(file)}. {fault}")
    return not fault


def _save_file(client: NodeClient, target: DownloadDirectory, file: _File) -> str:
    """Download a file to the first of its possible paths that is free and valid, and return it."""
    suffix = blake3(f"{file.member} {file.id}".encode()).hexdigest()[:24]
    preferred_path = f"files/{file.bucket}/{file.key}"
    url = url_of(api.aside.read_set_aside(file.id, {"member": file.member}))
    with ExitStack() as scope:
        for path in () if file.is_internal else (preferred_path, f"{preferred_path}~{suffix}"):
            if not exists(os.path.join(target.path, path), if_unknown=True):
                with suppress(Failure, UnicodeError):
                    sink = scope.enter_context(target.open_file(path))
                    break
        else:
            path = f"other/{suffix}"
            sink = scope.enter_context(target.open_file(path))
        receive = partial(_receive_file, client, file, sink)
        client.exchange("GET", url, {}, receive)
    return path


def _receive_file(
    client: NodeClient, file: _File, sink: DownloadSink, response: StreamedResponse
) -> None:
    if response.status != 200:
        raise client.make_failure(read_all(response))
    digest = blake3()
    remaining_bytes = file.size
    # A node aborts the response at a lost chunk. A retry would take the node for dead.
    with closing(response), suppress(OSError):
        while remaining_bytes >= 0 and (block := response.read(BLOCK_BYTES)):
            sink.write(block)
            digest.update(block)
            remaining_bytes -= len(block)
    if remaining_bytes:
        raise Failure("The download broke off. If that happens again, a part of the file is lost.")
    has_digest = len(file.etag) == 64 and "-" not in file.etag and not file.is_internal
    if has_digest and file.etag != digest.hexdigest():
        raise Failure("Its content does not match its digest.")
