"""Measures PUT, GET, listing and restart performance as a store fills with small files.

With root and cgroups, each node's memory (including page cache) and read IOPS can be limited.

For each object count, the nodes are filled, killed and restarted with a cold cache. Clients upload
only the last objects of each step; `bench/harness/direct_fill.py` writes the rest.

Clients then warm the caches, and alternate short runs of random and hot-key reads to cancel out
drift in machine speed. "Kept" is the ratio of these throughputs, and should be at least 80 %.
"""

import http.client
import json
import os
import statistics
import threading
import time
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from bench.harness.clients import Spec
from bench.harness.clusters import scratch_folder
from bench.harness.costs import Cost, measure_load
from bench.harness.direct_fill import fill_all
from bench.harness.limits import Limits
from bench.harness.nodes import MIB, Process, start_nodes, stop_all
from bench.harness.report import add_quick, format_table, make_parser, publish

OBJECTS = "/v1/buckets/bench/objects"
CLIENTS = 32
TURNS = 10
"""Pairs of a turn with random objects and one with frequent objects. Each turn takes a third of the
time that was asked for."""

PROBE_S = 0.02
PUT_BY_CLIENTS = 10_000
"""Objects of a step that clients put. This takes long enough to be measured."""


@dataclass
class Filled:
    """The figures for one number of objects. Rates and CPU times are medians."""

    objects: int
    put_rate: float
    put_us: float
    frequent_rate: float
    frequent_us: float
    random_rate: float
    random_us: float

    kept: float
    """The median of the ratio between neighbouring turns: the speed of random GETs by that of
    frequent ones."""

    reads: float
    """Reads from all disks for each GET of a random object."""

    health_ms: float
    """The 99th percentile of the time for `GET /healthz` meanwhile."""

    copy_bytes: float
    """Bytes on the disk for each copy of an object."""

    start_s: float
    """Seconds from the start of a killed node until it serves."""

    page_ms: float
    """Time for the first page of a listing, with nothing in memory."""


def measure(
    folder: Path, steps: Sequence[int], size: int, seconds: float, limits: tuple[int, int]
) -> list[Filled]:
    """Fill three nodes step by step. Return the figures for each step.

    `limits` has the bytes of memory of a node, and the reads a second of its disk.
    """
    groups = [Limits(f"{folder.name}-n{number}", folder, *limits) for number in (1, 2, 3)]
    nodes = start_nodes(folder, enter=[group.enter for group in groups])
    try:
        nodes[0].ask("PUT", "/v1/buckets/bench")
        stored: list[tuple[str, int, int]] = []
        found = []
        for objects in steps:
            there = sum(clients * each for _, clients, each in stored)
            more = (objects - there - PUT_BY_CLIENTS) // CLIENTS
            if stored and more > 0:
                stored.append((f"before{objects}", CLIENTS, more))
                _fill_directly(folder, nodes, stored[-1], size)
                there += CLIENTS * more
            spec = _spec(nodes, "PUT", size, 0, f"to{objects}")
            spec.requests = max(objects - there, CLIENTS)
            put = measure_load(spec, nodes)
            stored.append((f"to{objects}", CLIENTS, put.result.each))
            fitting = limits[0] * len(nodes) // size
            found.append(_measure(folder, nodes, groups, stored, put, size, seconds, fitting))
            found[-1].objects = objects
        return found
    finally:
        stop_all(nodes)
        for group in groups:
            group.remove()


def _fill_directly(
    folder: Path, nodes: Sequence[Process], objects: tuple[str, int, int], size: int
) -> None:
    """Write objects into the stores of the nodes, which stop meanwhile."""
    stop_all(nodes)
    fill_all([folder / node.name / "store" for node in nodes], *objects, size)
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait("/readyz", [200])


def _measure(
    folder: Path,
    nodes: Sequence[Process],
    groups: Sequence[Limits],
    stored: list[tuple[str, int, int]],
    put: Cost,
    size: int,
    seconds: float,
    fitting: int,
) -> Filled:
    start_s = _restart(folder, nodes)
    page_ms = _first_page(nodes[0])
    objects = sum(clients * each for _, clients, each in stored)
    anywhere = _spec(nodes, "GET", size, seconds, stored=stored)
    warm_up = replace(anywhere, in_turn=True, requests=min(objects, fitting or objects))
    measure_load(warm_up, nodes)
    frequent = _spec(nodes, "GET", size, seconds, stored=[(stored[0][0], CLIENTS, 1)])
    anywhere.seconds = frequent.seconds = seconds / 3
    slow, fast, reads = [], [], []
    with Probe(nodes) as probe:
        for number in range(TURNS):
            # Another prefix makes another choice. The objects of the last turn are in memory.
            anywhere.prefix = f"turn {number}"
            before = sum(group.reads() for group in groups)
            probe.notes = True
            slow.append(measure_load(anywhere, nodes))
            probe.notes = False
            after = sum(group.reads() for group in groups)
            reads.append((after - before) / max(slow[-1].result.operations, 1))
            fast.append(measure_load(frequent, nodes))
    disk = sum(f.stat().st_blocks * 512 for node in nodes for f in _files(folder, node))
    copies = len(nodes) * objects
    return Filled(
        objects=0,
        put_rate=put.result.rate,
        put_us=put.cpu_us,
        frequent_rate=statistics.median(each.result.rate for each in fast),
        frequent_us=statistics.median(each.cpu_us for each in fast),
        random_rate=statistics.median(each.result.rate for each in slow),
        random_us=statistics.median(each.cpu_us for each in slow),
        kept=statistics.median(
            a.result.rate / b.result.rate for a, b in zip(slow, fast, strict=True)
        ),
        reads=statistics.median(reads),
        health_ms=probe.p99_ms(),
        copy_bytes=disk / copies,
        start_s=start_s,
        page_ms=page_ms,
    )


def _spec(
    nodes: Sequence[Process],
    method: str,
    size: int,
    seconds: float,
    prefix: str = "",
    stored: Sequence[tuple[str, int, int]] = (),
) -> Spec:
    ports = [node.port for node in nodes]
    return Spec(
        ports, f"{OBJECTS}/", method, CLIENTS, size, seconds, prefix=prefix, stored=list(stored)
    )


def _files(folder: Path, node: Process) -> list[Path]:
    return [file for file in (folder / node.name).rglob("*") if file.is_file()]


def _restart(folder: Path, nodes: Sequence[Process]) -> float:
    """Kill the nodes and start them with nothing in memory. Return the seconds until the last
    serves."""
    for node in nodes:
        node.kill()
    for node in nodes:
        for file in _files(folder, node):
            with open(file, "rb") as opened:
                os.fsync(opened.fileno())
                os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    began = time.monotonic()
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait("/readyz", [200])
    return time.monotonic() - began


def _first_page(node: Process) -> float:
    """Return the milliseconds that the first page of a listing takes."""
    began = time.monotonic()
    status, _ = node.ask("GET", f"{OBJECTS}?limit=1000")
    assert status == 200, status
    return (time.monotonic() - began) * 1000


class Probe:
    """A thread that asks the nodes again and again if they are well."""

    def __init__(self, nodes: Sequence[Process]) -> None:
        self.notes = False
        """True while it notes its waits."""
        self._nodes = nodes
        self._waits: list[float] = []
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._probe)

    def __enter__(self) -> Probe:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._thread.join()

    def p99_ms(self) -> float:
        """Return the 99th percentile of the waits in milliseconds."""
        return sorted(self._waits)[int(0.99 * len(self._waits))] * 1000

    def _probe(self) -> None:
        open_ones = [http.client.HTTPConnection("127.0.0.1", node.port) for node in self._nodes]
        while not self._ended.wait(PROBE_S):
            for connection in open_ones:
                began = time.monotonic()
                connection.request("GET", "/healthz")
                connection.getresponse().read()
                if self.notes:
                    self._waits.append(time.monotonic() - began)


def describe(found: Sequence[Filled]) -> str:
    """Return the figures as a table, with a column for each step."""
    rows = {
        "PUTs a second": "{put_rate:.0f}, at {put_us:.0f} µs",
        "GETs of frequent objects": "{frequent_rate:.0f}, at {frequent_us:.0f} µs",
        "GETs of random objects": "{random_rate:.0f}, at {random_us:.0f} µs",
        "Kept": "{kept:.0%}",
        "Disk reads for such a GET": "{reads:.2f}",
        "`/healthz` meanwhile, p99 ms": "{health_ms:.0f}",
        "Bytes on disk for a copy": "{copy_bytes:.0f}",
        "Start, s": "{start_s:.1f}",
        "First page of a listing, ms": "{page_ms:.0f}",
    }
    return format_table(
        ["Objects", *(f"{step.objects:,}" for step in found)],
        [[name, *(cell.format(**asdict(step)) for step in found)] for name, cell in rows.items()],
    )


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--objects", default="10000,1000000", help="the number after each step")
    parser.add_argument("--object-bytes", type=int, default=4096)
    parser.add_argument("--memory", type=int, default=0, help="MiB of memory for each node")
    parser.add_argument("--reads", type=int, default=0, help="reads a second for each disk")
    parser.add_argument("--seconds", type=float, default=10.0, help="3 times the length of a run")
    parser.add_argument("--json", type=Path, help="also write all figures to this file")
    add_quick(parser, objects="2000", seconds=1.0)
    arguments = parser.parse_args()
    steps = [int(step) for step in arguments.objects.split(",")]
    limits = (arguments.memory * MIB, arguments.reads)
    with scratch_folder() as folder:
        found = measure(folder, steps, arguments.object_bytes, arguments.seconds, limits)
    publish(describe(found), arguments.page, "small-files")
    if arguments.json:
        arguments.json.write_text(json.dumps(found, indent=1, default=asdict))


if __name__ == "__main__":
    main()
