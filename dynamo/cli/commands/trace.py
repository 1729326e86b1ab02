"""The subcommand `dynamo trace`."""

import json

import attrs
import click

from dynamo import api
from dynamo.api.traffic import TracedRequest, TraceJson, TraceQuery
from dynamo.cli.support.option_types import SECONDS
from dynamo.cli.support.originals import Originals
from dynamo.cli.support.path_arguments import STORED_PATH, parse_path
from dynamo.cli.support.session import Session, with_cluster
from dynamo.cli.support.terminal import print_message
from dynamo.text.phrases import escape_control_chars, render_latency, render_local_time

POLL_S = 1.0
OVERLAP_S = 3.0
"""Overlap between polling windows, so that a delayed poll misses nothing."""

RUNNING_S = 1.0
"""A running request is printed after this duration, and again whenever its duration doubles."""

BREAKDOWN_MAX = 4


@click.command()
@click.argument("path", type=STORED_PATH, metavar="[BUCKET/PATH]", required=False)
@click.option("--key", metavar="KEY", help="Filter by access key ID or name.")
@click.option("--slower", type=SECONDS, metavar="TIME", help="Minimum duration, such as 100ms.")
@click.option("--once", is_flag=True, help="Show running and recent slow requests, then exit.")
@with_cluster
def command(
    session: Session, path: str | None, key: str | None, slower: float | None, once: bool
) -> None:
    """Show live requests on all nodes, with a latency breakdown.

    Starts with running requests and the slow ones of the last ten minutes, and continues until you
    press Ctrl-C. Time is attributed to the client, the coordinator's disk, another node, waiting
    for memory, or other work. --json prints one JSON object per line.
    """
    client = session.client()
    timing = session.timing
    printer = _TracePrinter(session, Originals(client, is_needed=session.as_json))
    stored_path = None if path is None else parse_path(path)
    query: TraceQuery = {"key": key or "", "slower": round(min(slower or 0, 10**8), 6)}
    if stored_path:
        query["file"] = f"{stored_path.bucket}/{stored_path.key}"
    while True:
        polled_at = timing.now()
        trace = client.call(api.traffic.trace_requests(query)).value
        if "past" not in query and not trace.requests:
            hint = "" if once else " Waiting for requests; press Ctrl-C to stop."
            print_message(t"No running or recent slow requests match.{hint}")
        printer.print_traces(trace, is_first="past" not in query)
        if once:
            return
        timing.sleep(POLL_S)
        query["past"] = round(timing.now() - polled_at + OVERLAP_S, 3)


@attrs.define
class _TracePrinter:
    """Prints traces, skipping those already shown by an earlier poll."""

    session: Session
    original: Originals
    _printed_durations: dict[tuple[str, int, bool], float] = attrs.field(factory=dict)
    """The duration last printed, by (node, request number, is running)."""

    _remarks: set[str] = attrs.field(factory=set)

    def print_traces(self, trace: TraceJson, *, is_first: bool) -> None:
        silent_nodes = {node.node for node in trace.silent}
        last_durations = self._printed_durations
        self._printed_durations = {
            trace_key: duration_s
            for trace_key, duration_s in last_durations.items()
            if trace_key[0] in silent_nodes
        }
        for request in trace.requests:
            is_running = request.status is None
            request_key = (request.node, request.number, is_running)
            seconds = request.seconds
            is_due = seconds >= max(RUNNING_S, 2 * last_durations.get(request_key, 0.0))
            if is_first or (is_due if is_running else request_key not in last_durations):
                last_durations[request_key] = seconds
                click.echo(
                    json.dumps(self.original(request))
                    if self.session.as_json
                    else self._format_line(request)
                )
            self._printed_durations[request_key] = last_durations.get(request_key, 0.0)
        remarks = {f"The requests of {node.node} are missing: {node.why}." for node in trace.silent}
        if trace.cut:
            remarks.add("There are too many requests, so the fastest are omitted. Try --slower.")
        for remark in sorted(remarks - self._remarks):
            print_message(remark)
        self._remarks = remarks

    def _format_line(self, request: TracedRequest) -> str:
        started_at = render_local_time(request.began, self.session.timing.wall(), with_seconds=True)
        status = {None: "runs", 0: "left"}.get(request.status, request.status)
        timings = list(request.spent.items())[:BREAKDOWN_MAX]
        breakdown = ", ".join(f"{label} {render_latency(seconds)}" for label, seconds in timings)
        if request.waits_for not in (None, "work"):
            breakdown += f"; waits for {request.waits_for}"
        return escape_control_chars(
            f"{started_at.removeprefix('today ')}  {request.node}  {status:>4}  "
            f"{render_latency(request.seconds):>7}  {_describe_client(request)}  "
            f"{request.operation} {request.file}  ({breakdown})"
        )


def _describe_client(request: TracedRequest) -> str:
    """Return the name of the access key, or the address and the user agent without one."""
    if request.name or request.key not in ("nobody", "everybody"):
        return str(request.name or request.key)
    user_agent = request.user_agent
    quoted_agent = f" {json.dumps(user_agent, ensure_ascii=False)}" if user_agent else ""
    return f"anonymous {request.address}{quoted_agent}"
