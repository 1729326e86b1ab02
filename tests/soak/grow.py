"""Checks a join and a decommission under saturating load.

Closed-loop clients write 4 KiB objects to a strict-quorum bucket on three nodes. A fourth node
joins, then one of the first three leaves. Reports each change's duration, latency before and during
it, and the accuracy of `seconds_left` in GET /v1/cluster. Every response is verified, and all
objects are reread at the end. The exit status is 1 after a wrong response, or if a change takes too
long or slows clients too much.
"""

import argparse
import sys
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from bench.harness.clients import body_of, filler
from bench.harness.clusters import scratch_folder
from bench.harness.nodes import stop_all
from bench.harness.report import make_parser, publish
from tests.soak.changes import Cluster, Stuck
from tests.soak.harness.strict import GROUP, Client, Found, Load

SIZE = 4096
SECONDS_MAX = 90.0
"""The longest time that a change may take."""

SLOWDOWN_MAX = 3.0
"""The 99th percentile of response times may be so many times as high during a change."""

EVERY_S = 1.0


class Writer(Client):
    """A client that stores one new object after the other, without a pause."""

    rest = filler(SIZE)

    def __init__(self, load: Load, number: int, objects: int, large: int) -> None:
        super().__init__(load, number, objects, large)
        self.number, self.next = number, objects

    async def run(self) -> None:
        while self.load.running:
            key = f"{self.number}/{self.next // GROUP}/{self.next % GROUP}"
            self.next += 1
            await self._change(key, "PUT", b"")

    def _body(self, key: str, seq: int) -> bytes:
        return body_of(f"{key}#{seq}", SIZE, self.rest)


@dataclass
class Change:
    """A change of the ring, with the clients' results before and during it.

    `told` has the node's forecasts. Each is the time that was really left, and the `seconds_left`
    that the node reported.
    """

    name: str
    seconds: float = 0.0
    before: Found = field(default_factory=Found)
    during: Found = field(default_factory=Found)
    told: list[tuple[float, float]] = field(default_factory=list)
    stuck: str = ""

    @property
    def slowdown(self) -> float:
        """The 99th percentile during the change, divided by that before it."""
        return self.during.share(0.99) / max(0.001, self.before.share(0.99))

    @property
    def bad(self) -> bool:
        late = self.seconds > SECONDS_MAX or self.slowdown > SLOWDOWN_MAX
        return bool(late or self.stuck or self.before.bad or self.during.bad)


class Watch:
    """A thread that asks a node every second when it expects the change to end."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._stopping = cluster, threading.Event()
        self.told: list[tuple[float, float]] = []
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def stop(self) -> list[tuple[float, float]]:
        """Stop, and return all forecasts with the time at which each was made."""
        self._stopping.set()
        self._thread.join()
        return self.told

    def _run(self) -> None:
        while not self._stopping.wait(EVERY_S):
            change = self._cluster.told(self._cluster.any).get("change") or {}
            if change.get("seconds_left") is not None:
                self.told.append((time.monotonic(), change["seconds_left"]))
            left, end = change.get("partitions_left"), change.get("seconds_left")
            print(f"  {change.get('stage')}: {left} partitions, {end} s left", file=sys.stderr)


def join(cluster: Cluster) -> None:
    """Start one more node, and wait until it has joined."""
    cluster.add().wait("/healthz", [200])
    cluster.settled()
    cluster.load.use(cluster.ports)


def leave(cluster: Cluster) -> None:
    """Ask one of the first nodes to leave, and wait until it has left the ring."""
    name = list(cluster.nodes)[1]
    cluster.post(cluster.nodes[name], "/v1/cluster/leave", {})
    cluster.members.remove(name)
    leaver = cluster.nodes.pop(name)
    cluster.load.use(cluster.ports)
    cluster.settled()
    leaver.stop()


CHANGES: dict[str, Callable[[Cluster], None]] = {"join": join, "leave": leave}


def make(cluster: Cluster, name: str, quiet: float) -> Change:
    """Make one change under load, after `quiet` seconds of load without one."""
    change = Change(name)
    cluster.load.begin()
    time.sleep(quiet)
    change.before = cluster.load.lap()
    watch, began = Watch(cluster), time.monotonic()
    try:
        CHANGES[name](cluster)
    except (Stuck, SystemExit) as stuck:
        change.stuck = f"{name}: {stuck}"
    ended = time.monotonic()
    change.seconds = ended - began
    change.during = cluster.load.lap()
    change.told = [(ended - at, left) for at, left in watch.stop() if at < ended]
    return change


def error(told: Sequence[tuple[float, float]]) -> str:
    """Return by what factor the forecasts were wrong, as the median and the 90th percentile."""
    factors = sorted(max(a, b) / min(a, b) for a, b in told if min(a, b) >= 1.0)
    if not factors:
        return ""
    return f"{factors[len(factors) // 2]:.1f} / {factors[len(factors) * 9 // 10]:.1f}"


def table(changes: Sequence[Change]) -> str:
    """Return a row for each change."""
    rows = [
        "| change | s | writes/s | during | p50 ms | during | p99 ms | during | times | failed "
        "| end off by |",
        "| --- |" + " ---: |" * 10,
    ]
    for c in changes:
        b, d = c.before, c.during
        rows.append(
            f"| {c.name}{' (stuck)' if c.stuck else ''} | {c.seconds:.0f} "
            f"| {b.requests / b.seconds:.0f} | {d.requests / d.seconds:.0f} "
            f"| {b.share(0.5):.0f} | {d.share(0.5):.0f} | {b.share(0.99):.0f} "
            f"| {d.share(0.99):.0f} | {c.slowdown:.1f} | {b.bad + d.bad} | {error(c.told)} |"
        )
    return "\n".join(rows)


def run(folder: Path, arguments: argparse.Namespace) -> tuple[str, bool]:
    """Return the report, and whether an answer was wrong or a limit was exceeded."""
    load: dict[str, Any] = {
        "clients": arguments.clients,
        "objects": arguments.objects,
        "large": 0,
        "rate": 1e9,
        "client": Writer,
    }
    cluster = Cluster(folder, load, arguments.wait)
    changes: list[Change] = []
    try:
        filled = cluster.load.fill()
        print(f"filled in {filled.seconds:.0f} s, {filled.bad} bad", file=sys.stderr)
        for name in CHANGES:
            changes.append(make(cluster, name, arguments.quiet))
            print(table(changes[-1:]), file=sys.stderr)
            if changes[-1].stuck:
                break
        last = cluster.load.stop()
        verified = Found() if arguments.unverified else cluster.load.verify()
    finally:
        stop_all(cluster.started)
    problems = [c.stuck for c in changes if c.stuck]
    problems += [text for found in (filled, last, verified) for text in found.told]
    problems += [text for c in changes for found in (c.before, c.during) for text in found.told]
    text = [
        f"{arguments.objects} objects of {SIZE >> 10} KiB, {arguments.clients} clients that write "
        f"as fast as they can. Marks: {SECONDS_MAX:.0f} s and {SLOWDOWN_MAX:.0f} times the p99.",
        table(changes),
        f"At the end {verified.requests} reads of all keys and listings of all groups: "
        f"{verified.bad} were not right.",
        *(f"**Not right:** {problem}" for problem in problems),
    ]
    bad = problems or filled.bad or last.bad or verified.bad or any(c.bad for c in changes)
    return "\n\n".join(text), bool(bad)


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--objects", type=int, default=20_000)
    parser.add_argument("--clients", type=int, default=16)
    parser.add_argument("--quiet", type=float, default=15.0, help="seconds of load before a change")
    parser.add_argument("--wait", type=float, default=300.0, help="timeout per change, seconds")
    parser.add_argument("--unverified", action="store_true", help="skip the final verification")
    arguments = parser.parse_args()
    with scratch_folder() as folder:
        text, wrong = run(folder, arguments)
    publish(text, arguments.page, "grow")
    if wrong:
        sys.exit(1)


if __name__ == "__main__":
    main()
