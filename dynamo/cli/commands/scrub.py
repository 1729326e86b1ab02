"""The subcommand `dynamo scrub`."""

import json
from collections import Counter
from collections.abc import Sequence
from functools import partial
from threading import Lock

import click
import msgspec
from msgspec import UNSET, UnsetType, to_builtins

from dynamo import api
from dynamo.api.redundancy import RedundancyJson
from dynamo.api.scrub import ScrubbedSlice, ScrubQuery
from dynamo.cli.support.completion import complete_member
from dynamo.cli.support.known_losses import fetch_known_losses
from dynamo.cli.support.path_arguments import BUCKET_NAME
from dynamo.cli.support.roster import (
    describe_absence,
    find_processes,
    list_absent_evicted,
    list_active_processes,
)
from dynamo.cli.support.session import Session, with_cluster
from dynamo.cli.support.terminal import ProgressBar, print_message, say
from dynamo.cli.support.threads import run_in_threads
from dynamo.client.failure import (
    EXIT_CRITICAL,
    EXIT_DENIED,
    EXIT_USAGE,
    EXIT_WARNING,
    Failure,
)
from dynamo.client.node_client import NodeClient
from dynamo.client.paging import follow_cursor
from dynamo.text.phrases import format_count, render_size


class _File(msgspec.Struct):
    bucket: str
    key: str
    version_id: str | None
    is_internal: bool
    state: str = "degraded"
    faults: dict[str, str] = msgspec.field(default_factory=dict)


class _Table(msgspec.Struct):
    member: str
    table: str
    corrupt_rows: int


class _Result(msgspec.Struct):
    """What --json prints."""

    rows: int
    bytes: int
    files: list[_File]
    tables: list[_Table]
    unverified: dict[str, str]
    redundancy: RedundancyJson | UnsetType = UNSET
    losses: list[str] = msgspec.field(default_factory=list)


MEMBER_CONCURRENCY = 16
IDS_PER_REQUEST = 32
POLL_S = 1.0
REPAIR_TIMEOUT_S = 20.0
"""Seconds without a completed repair after which the command stops waiting."""

PROGRESS_INTERVAL_S = 10.0
"""Seconds between progress lines if the output is not a terminal."""

_ADVICE = {
    "lost": "Lost files: run `dynamo disk salvage` on a removed disk, or restore them with "
    "`dynamo backup restore`. `dynamo doctor` says whether and how you can upload them again or "
    "delete them, which depends on versioning and object lock.",
    "unavailable": "Unavailable files may be intact. Bring back the nodes and disks that are "
    "down, fix the read errors, and scrub again.",
    "degraded": "Degraded files can be read, and their repair continues. `dynamo doctor` shows "
    "what delays it.",
}


@click.command()
@click.argument("name", metavar="[NODE]", required=False, shell_complete=complete_member)
@click.option(
    "--bucket", type=BUCKET_NAME, metavar="BUCKET", help="Verify only the files of this bucket."
)
@with_cluster
def command(session: Session, name: str | None, bucket: str | None) -> None:
    """Verify all stored data now, repair it, and list damaged files.

    Every disk of the cluster, or of NODE, is read at full speed until the command ends.

    The exit status is 0 if all was verified and intact. It is 10 if damage was found, even if it is
    repaired now, or if a node could not be verified. It is 11 if a file cannot be read,
    or is lost.
    """
    client = session.client()
    members = _list_members(client, name)
    with ProgressBar(session.timing) as bar:
        scrub = _ScrubRun(session, bar, bucket, len(members))
        threads = min(len(members), MEMBER_CONCURRENCY)
        run_in_threads(members, lambda: partial(scrub.verify, session.client()), threads)
        scrub.await_repairs(client)
    result, sent = scrub.result(), {}
    if name is None and bucket is None:
        response = client.call(api.redundancy.get_redundancy({}))
        result.redundancy, sent = response.value, {"redundancy": response.json()}
    result.losses = fetch_known_losses(client, bucket)
    if session.as_json:
        click.echo(json.dumps(to_builtins(result) | sent, ensure_ascii=False))
    else:
        _print_result(result)
    click.get_current_context().exit(_exit_status(result))


def _list_members(client: NodeClient, name: str | None) -> list[str]:
    """Return the processes of one node, or of all. No redundancy depends on an evicted one."""
    cluster = client.fetch_cluster().value
    if name is not None:
        processes = find_processes(cluster, name, "For a bucket, use --bucket.")
        nodes = [node for node in cluster.members if node.name == name]
        return [process for node in nodes for process in list_active_processes(node)] or processes
    for node in list_absent_evicted(cluster):
        print_message(t"{describe_absence(cluster, node.name)} It is skipped.")
    return [process for node in cluster.members for process in list_active_processes(node)]


class _ScrubRun:
    """The progress and the findings of one run. Several threads call `verify`."""

    def __init__(
        self, session: Session, bar: ProgressBar, bucket: str | None, member_count: int
    ) -> None:
        self._timing = session.timing
        self._bar = bar
        self._member_count = member_count
        self._scope: ScrubQuery = {} if bucket is None else {"bucket": bucket}
        self._lock = Lock()
        self._reported_at = session.timing.now()
        self._rows = self._bytes = self._finished_count = 0
        self._files: dict[str, _File] = {}
        self._tables = Counter[tuple[str, str]]()
        self._unverified: dict[str, str] = {}

    def verify(self, client: NodeClient, member: str) -> None:
        """Scrub one member's whole disk, slice by slice."""

        call = api.scrub.scrub_slice({"member": member, "cursor": "", **self._scope})
        try:
            for response in follow_cursor(client, call):
                with self._lock:
                    self._add_slice(member, response.value)
        except Failure as failure:
            if failure.exit_code in (EXIT_DENIED, EXIT_USAGE) or failure.code == "no_such_bucket":
                raise
            self._unverified[member] = failure.message

    def _add_slice(self, member: str, page: ScrubbedSlice) -> None:
        self._rows += page.rows
        self._bytes += page.bytes
        self._finished_count += page.cursor is None
        self._tables.update({(member, table): count for table, count in page.tables.items()})
        if page.refilling:
            self._unverified[member] = "It does not have all its replicas yet. Run `dynamo wait`."
        for file in page.files:
            new_file = _File(file.bucket, file.key, file.version_id, file.is_internal)
            self._files.setdefault(file.id, new_file).faults[member] = file.fault
        self._show_progress(
            f"Verified {render_size(self._bytes)} and {format_count(self._rows, 'row')}; "
            f"{self._finished_count} of {format_count(self._member_count, 'disk')} done; "
            f"{format_count(len(self._files), 'damaged file')}."
        )

    def _show_progress(self, message: str) -> None:
        self._bar.show(message)
        if (
            not self._bar.is_visible
            and self._timing.now() >= self._reported_at + PROGRESS_INTERVAL_S
        ):
            self._reported_at = self._timing.now()
            click.echo(message, err=True)

    def await_repairs(self, client: NodeClient) -> None:
        """Update the state of each damaged file, for as long as repairs make progress."""
        pending = list(self._files)
        deadline = self._timing.now() + REPAIR_TIMEOUT_S
        while pending:
            self._show_progress(f"Repairing {format_count(len(pending), 'file')}.")
            self._timing.sleep(POLL_S)
            for start in range(0, len(pending), IDS_PER_REQUEST):
                self._update_states(client, pending[start : start + IDS_PER_REQUEST])
            degraded_ids = [
                file_id for file_id in pending if self._files[file_id].state == "degraded"
            ]
            if len(degraded_ids) < len(pending):
                deadline = self._timing.now() + REPAIR_TIMEOUT_S
            pending = degraded_ids if self._timing.now() < deadline else []

    def _update_states(self, client: NodeClient, ids: Sequence[str]) -> None:
        states = client.call(api.scrub.get_file_states(api.scrub.FileIds(list(ids)))).value.states
        for file_id, state in zip(ids, states, strict=True):
            self._files[file_id].state = "repaired" if state == "healthy" else state

    def result(self) -> _Result:
        files = sorted(self._files.values(), key=lambda file: (file.bucket, file.key))
        tables = [_Table(*names, count) for names, count in sorted(self._tables.items())]
        return _Result(
            self._rows, self._bytes, files, tables, dict(sorted(self._unverified.items()))
        )


def _exit_status(result: _Result) -> int:
    redundancy = result.redundancy
    states = {*(file.state for file in result.files), redundancy.state if redundancy else ""}
    if result.losses or states & {"lost", "unavailable"}:
        return EXIT_CRITICAL
    is_clean = not (result.files or result.tables or result.unverified)
    return 0 if is_clean and (not redundancy or redundancy.settled) else EXIT_WARNING


def _print_result(result: _Result) -> None:
    for file in result.files:
        say(_describe_file(file))
    for table in result.tables:
        advice = "If the next scrub reports this again, replace that disk."
        if table.table == "aside":
            advice = "Export its set-aside files with `dynamo aside export`, and discard them."
        say(
            f"{table.member} has {format_count(table.corrupt_rows, 'corrupt row')} in "
            f"table {table.table}. {advice}"
        )
    for member, reason in result.unverified.items():
        say(f"{member} was not fully verified. {reason}")
    states = Counter(file.state for file in result.files)
    counts = ", ".join(f"{count} {state}" for state, count in sorted(states.items()))
    click.echo(
        f"Verified {render_size(result.bytes)} and {format_count(result.rows, 'row')}. "
        f"Damaged files: {counts or 'none'}."
    )
    if redundancy := result.redundancy:
        say(" ".join([f"Redundancy: {redundancy.state}.", *redundancy.reasons]))
    for loss in result.losses:
        say(t"{loss} No scrub can list them. See `dynamo doctor`.")
    for state, advice in _ADVICE.items():
        if state in states:
            click.echo(advice)


def _describe_file(file: _File) -> str:
    name = f"{file.bucket}/{file.key}"
    if file.version_id:
        name += f" (version {file.version_id})"
    elif file.is_internal:
        name += " (multipart upload or metadata)"
    faults = " ".join(f"{member}: {fault}" for member, fault in sorted(file.faults.items()))
    return f"{file.state:11}  {name}  {faults}"
