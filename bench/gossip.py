"""Measures join and failure detection times, and gossip traffic, on real nodes.

Times run from the process start or the signal to the nodes' own records of the event. Traffic comes
from the counters of idle nodes. It includes 28 bytes of IP and UDP headers per packet, but not the
periodic state exchanges over TCP.
"""

import json
import re
import signal
import statistics
import subprocess
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path

from bench.harness.clusters import scratch_folder
from bench.harness.nodes import TWISTD, Process, free_port, stop_all
from bench.harness.report import add_quick, make_parser, publish, say

UDP_HEADER_BYTES = 28
PATIENCE_S = 60.0
ASK_EVERY_S = 0.7
"""The nodes note the times of events themselves. To ask them more often would slow them down."""


@dataclass
class Node:
    """A node of the cluster, with its process and the events that it has told."""

    name: str
    folder: Path
    api: int
    conf: Path
    process: Process | None = None
    began: float = 0.0
    events: set[tuple[float, str, str]] = field(default_factory=set)

    def start(self) -> None:
        self.began = time.time()
        command = [*TWISTD, "-n", "--pidfile=", "dynamo", "--conf", str(self.conf)]
        self.process = Process(self.name, command, self.api, self.folder)

    def kill(self) -> float:
        """Kill the node with SIGKILL. Return the time of the signal."""
        at = time.time()
        assert self.process is not None
        self.process.kill()
        self.process = None
        return at

    def seen(self) -> set[tuple[float, str, str]]:
        """Return all membership events that the node has had, as time, event and member."""
        answer = b"" if self.process is None else self.process.ask("GET", "/v1/cluster")[1]
        for each in json.loads(answer or b"{}").get("gossip", {}).get("events", ()):
            at = datetime.fromisoformat(each["at"]).timestamp()
            self.events.add((at, each["event"], each["member"]))
        return self.events


class Cluster:
    """A cluster of `count` nodes with one gossip profile. The node n1 is the seed of all others."""

    def __init__(self, folder: Path, count: int, profile: str) -> None:
        ports = [(free_port(), free_port()) for _ in range(count)]
        self.nodes = []
        for number, (api, cluster) in enumerate(ports, 1):
            conf = folder / f"n{number}.yaml"
            conf.write_text(
                f"node: {{name: n{number}, data_dir: n{number}, zone: z{number}}}\n"
                f"listen: {{api: 127.0.0.1:{api}, cluster: 127.0.0.1:{cluster}}}\n"
                f"cluster: {{name: bench, seeds: [127.0.0.1:{ports[0][1]}], partitions: 64}}\n"
                f"gossip: {{profile: {profile}}}\n"
                "access: local\n"
            )
            self.nodes.append(Node(f"n{number}", folder, api, conf))

    @property
    def up(self) -> list[Node]:
        return [node for node in self.nodes if node.process is not None]

    def wait(
        self, observers: Iterable[Node], events: Sequence[str], name: str, since: float
    ) -> list[float]:
        """Wait until all observers have had one of these events about the member `name`.

        Return how many seconds after `since` each of them did, in rising order.
        """
        left, found = {node.name: node for node in observers}, []
        deadline = time.monotonic() + PATIENCE_S
        while left:
            time.sleep(ASK_EVERY_S)
            for node in list(left.values()):
                at = [t for t, event, who in node.seen() if who == name and event in events]
                if at and max(at) >= since - 0.001:
                    found.append(min(t for t in at if t >= since - 0.001) - since)
                    del left[node.name]
            if time.monotonic() > deadline:
                raise SystemExit(f"{', '.join(left)} did not see {name} {events}")
        return sorted(found)

    def counters(self) -> dict[str, tuple[float, float]]:
        """Return how many UDP packets and bytes each node has sent."""
        found = {}
        for node in self.up:
            assert node.process is not None
            text = node.process.ask("GET", "/metrics")[1].decode()
            packets = re.findall(
                r'^dynamo_gossip_packets_total\{direction="out".*\} (\S+)', text, re.M
            )
            size = re.findall(r'^dynamo_gossip_bytes_total\{direction="out"\} (\S+)', text, re.M)
            found[node.name] = (sum(map(float, packets)), sum(map(float, size)))
        return found


@dataclass
class Figures:
    """The results for one profile."""

    profile: str

    times: dict[str, list[float]] = field(default_factory=dict)
    """Seconds of each measurement, by its name."""

    packets: list[float] = field(default_factory=list)
    """Packets a second that each node sends at rest."""

    bytes: list[float] = field(default_factory=list)
    """Bytes a second that each node sends at rest."""

    cpu: float = 0.0
    """Mean CPU use of a node at rest (1: a whole core)."""

    victims: set[str] = field(default_factory=set)
    """Nodes that were killed."""

    false: list[str] = field(default_factory=list)
    """Events in which a node was suspected or declared dead although it never was."""

    def add(self, what: str, seconds: float) -> None:
        self.times.setdefault(what, []).append(seconds)


def join(cluster: Cluster, figures: Figures) -> None:
    """Start all nodes. Start the last one three times, and stop it in between."""
    first, *middle, last = cluster.nodes
    first.start()
    assert first.process is not None
    first.process.wait("/readyz", [200])
    for node in middle:
        node.start()
        cluster.wait([first], ("joined",), node.name, node.began)
    for node in middle:
        assert node.process is not None
        node.process.wait("/readyz", [200])
    time.sleep(5)
    for turn in range(3):
        last.start()
        assert last.process is not None
        events = ("joined", "returned", "replaced")
        seen = cluster.wait([first, *middle], events, last.name, last.began)
        figures.add("start, seen by all", seen[-1])
        figures.add("start, dissemination", seen[-1] - seen[0])
        last.process.wait("/readyz", [200])
        time.sleep(4)
        if turn < 2:
            leave(cluster, last, figures)
            time.sleep(2)


def leave(cluster: Cluster, node: Node, figures: Figures) -> None:
    """Stop a node with SIGTERM, and measure until all others know that it has left."""
    assert node.process is not None
    at = time.time()
    node.process.send(signal.SIGTERM)
    others = [other for other in cluster.up if other is not node]
    figures.add("leave, seen by all", cluster.wait(others, ("left",), node.name, at)[-1])
    node.process.wait_for_exit()
    node.process = None


def rest(cluster: Cluster, figures: Figures, seconds: float) -> None:
    """Measure traffic, CPU and memory while nothing happens."""
    time.sleep(8)
    processes = [node.process for node in cluster.up if node.process is not None]
    cpu, began, before = [p.cpu() for p in processes], time.monotonic(), cluster.counters()
    time.sleep(seconds)
    after, took = cluster.counters(), time.monotonic() - began
    used = [p.cpu() - was for p, was in zip(processes, cpu, strict=True)]
    figures.cpu = sum(used) / took / len(used)
    for name, (packets, size) in before.items():
        sent = after[name][0] - packets
        figures.packets.append(sent / took)
        figures.bytes.append((after[name][1] - size + UDP_HEADER_BYTES * sent) / took)


def kills(cluster: Cluster, figures: Figures, count: int) -> None:
    """Kill `count` nodes one after another, and restart each with the same name and port."""
    for turn in range(count):
        victim = cluster.nodes[1 + turn % (len(cluster.nodes) - 1)]
        figures.victims.add(victim.name)
        at = victim.kill()
        others = cluster.up
        seen = cluster.wait(others, ("failed",), victim.name, at)
        suspected = [
            t - at
            for node in others
            for t, event, who in node.events
            if event == "suspected" and who == victim.name and t >= at
        ]
        if suspected:
            figures.add("kill, first suspicion", min(suspected))
        figures.add("kill, seen by all", seen[-1])
        time.sleep(2)
        victim.start()
        assert victim.process is not None
        back = cluster.wait(others, ("returned",), victim.name, victim.began)
        figures.add("restart, seen by all", back[-1])
        figures.add("restart, dissemination", back[-1] - back[0])
        victim.process.wait("/readyz", [200])
        time.sleep(3)


def measure(profile: str, count: int, runs: int, seconds: float) -> Figures:
    """Run all measurements for one profile."""
    say(f"{count} nodes with profile {profile}")
    figures = Figures(profile)
    with scratch_folder() as folder:
        cluster = Cluster(folder, count, profile)
        try:
            join(cluster, figures)
            say(f"  {seconds:g} s at rest")
            rest(cluster, figures, seconds)
            say(f"  {runs} times kill -9")
            kills(cluster, figures, runs)
            leave(cluster, cluster.nodes[-2], figures)
            figures.false = [
                f"{event} {who} at {node.name}"
                for node in cluster.nodes
                for _, event, who in node.seen()
                if event in ("suspected", "failed") and who not in figures.victims
            ]
        finally:
            stop_all([node.process for node in cluster.up if node.process is not None])
    return figures


# Output.


def three(values: Sequence[float], digits: int = 2) -> str:
    """Return the lowest value, the median and the highest value, as a table cell."""
    if not values:
        return ""
    shown = (min(values), statistics.median(values), max(values))
    return " / ".join(f"{value:.{digits}f}" for value in shown)


def table(all_figures: Sequence[Figures], count: int) -> str:
    """Return a table with the results of all profiles side by side."""
    rows = [
        f"{count} nodes. Seconds: min / median / max.",
        "",
        "| | " + " | ".join(f.profile for f in all_figures) + " |",
        "| --- |" + " ---: |" * len(all_figures),
    ]
    for what in all_figures[0].times:
        cells = [three(f.times[what]) for f in all_figures]
        rows.append(f"| {what} | " + " | ".join(cells) + " |")
    for what, digits in (("packets", 1), ("bytes", 0)):
        cells = []
        for f in all_figures:
            values = f.packets if what == "packets" else f.bytes
            cells.append(three(values, digits))
        rows.append(f"| idle UDP, {what}/s sent per member | " + " | ".join(cells) + " |")
    cells = [f"{f.cpu:.2%}" for f in all_figures]
    rows.append("| idle CPU per member | " + " | ".join(cells) + " |")
    cells = [", ".join(f.false) or "none" for f in all_figures]
    rows.append("| false positives | " + " | ".join(cells) + " |")
    return "\n".join(rows)


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--nodes", type=int, default=15)
    parser.add_argument("--profiles", default="lan,local")
    parser.add_argument("--kills", type=int, default=5)
    parser.add_argument("--rest", type=float, default=30.0)
    add_quick(parser, nodes=4, profiles="local", kills=1, rest=2.0)
    args = parser.parse_args()
    try:
        figures = [
            measure(profile, args.nodes, args.kills, args.rest)
            for profile in args.profiles.split(",")
        ]
    except subprocess.TimeoutExpired as error:
        raise SystemExit(str(error)) from None
    publish(table(figures, args.nodes), args.page, "gossip")


if __name__ == "__main__":
    main()
