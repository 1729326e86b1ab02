"""The subcommand `dynamo trace`."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

import attrs
import click

from dynamo.client.failure import NOT_THERE, Failure
from dynamo.client.option_types import SECONDS
from dynamo.client.paths import STORED_PATH, read_path
from dynamo.client.session import Session, with_cluster
from dynamo.text.phrases import latency, moment, printable

EVERY_S = 1.0
OVERLAP_S = 3.0
"""Overlap between polling windows, so that a delayed poll misses nothing."""

RUNNING_S = 1.0
"""A running request is printed after this duration, and again whenever its duration doubles."""

BREAKDOWN_MAX = 4

Json = Mapping[str, Any]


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
    printer = _Printer(session)
    place = None if path is None else read_path(path)
    query = {"file": f"{place.bucket}/{place.key}"} if place else {}
    query |= {"key": key or "", "slower": f"{min(slower or 0, 10**8):.6f}"}
    while True:
        asked_at = timing.now()
        answer = client.ask("GET", "/v1/trace", query, accept=(404,))
        if answer.status == 404:
            raise Failure("This node runs an older release. Select another with --node.", NOT_THERE)
        trace = answer.json()
        if "past" not in query and not trace["requests"]:
            waits = "" if once else " Waiting for requests; press Ctrl-C to stop."
            click.echo(f"No running or recent slow requests match.{waits}", err=True)
        printer.show(trace, is_first="past" not in query)
        if once:
            return
        timing.sleep(EVERY_S)
        query["past"] = f"{timing.now() - asked_at + OVERLAP_S:.3f}"


@attrs.define
class _Printer:
    """Prints traces, skipping those already shown by an earlier poll."""

    session: Session
    _shown: dict[tuple[str, int, bool], float] = attrs.field(factory=dict)
    """The duration last printed, by (node, request number, is running)."""

    _remarks: set[str] = attrs.field(factory=set)

    def show(self, trace: Json, *, is_first: bool) -> None:
        silent = {each["node"] for each in trace["silent"]}
        before, self._shown = self._shown, {n: s for n, s in self._shown.items() if n[0] in silent}
        for request in trace["requests"]:
            is_running = request["status"] is None
            name = (request["node"], request["number"], is_running)
            seconds = request["seconds"]
            is_due = seconds >= max(RUNNING_S, 2 * before.get(name, 0.0))
            if is_first or (is_due if is_running else name not in before):
                before[name] = seconds
                click.echo(json.dumps(request) if self.session.as_json else self._line(request))
            self._shown[name] = before.get(name, 0.0)
        remarks = {f"The requests of {s['node']} are missing: {s['why']}." for s in trace["silent"]}
        if trace["cut"]:
            remarks.add("There are too many requests, so the fastest are omitted. Try --slower.")
        for remark in sorted(remarks - self._remarks):
            click.echo(printable(remark), err=True)
        self._remarks = remarks

    def _line(self, request: Json) -> str:
        began = moment(request["began"], self.session.timing.wall(), with_seconds=True)
        status = {None: "runs", 0: "left"}.get(request["status"], request["status"])
        spent = list(request["spent"].items())[:BREAKDOWN_MAX]
        places = ", ".join(f"{place} {latency(seconds)}" for place, seconds in spent)
        if request["waits_for"] not in (None, "work"):
            places += f"; waits for {request['waits_for']}"
        return printable(
            f"{began.removeprefix('today ')}  {request['node']}  {status:>4}  "
            f"{latency(request['seconds']):>7}  {request['name'] or request['key']}  "
            f"{request['operation']} {request['file']}  ({places})"
        )
