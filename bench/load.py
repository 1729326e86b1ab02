"""Measures the cost of PUT and GET on three nodes, with and without TLS.

Workloads: 4 KiB objects from 32 closed-loop clients, at a fixed rate, and from one client; and 1
MiB objects. A second table shows idle nodes, and memory use while streaming a large object. Takes
five minutes, or about one with `--quick`.
"""

from __future__ import annotations

import argparse
import json
import os
import time
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from bench import small_files
from bench.harness import large
from bench.harness.clusters import Cluster, running_cluster, scratch_folder
from bench.harness.costs import RATE_SHARE, Cost, measure_bare_route
from bench.harness.nodes import MIB, Process, describe_machine
from bench.harness.report import format_table, make_parser, publish, say

METHODS = ("PUT", "GET")
BUSY, FIXED_RATE = "4 KiB, 32 clients", "4 KiB, fixed rate"


@dataclass
class Figures:
    """All that was measured. The loads are named by their method and kind."""

    plain: dict[str, Cost]
    tls: dict[str, Cost]
    bare_route_us: float
    resting_cores: float
    resting_bytes: int
    moves: list[large.Move]


def measure_rest(nodes: Sequence[Process], seconds: float) -> tuple[float, int]:
    """Return the most CPU (1: a whole core) and the most resident bytes that an idle node uses."""
    say(f"{seconds:g} s at rest")
    time.sleep(3)
    before = [node.cpu() for node in nodes]
    time.sleep(seconds)
    used = max(node.cpu() - cpu for node, cpu in zip(nodes, before, strict=True))
    return used / seconds, max(node.memory()["VmRSS"] for node in nodes)


def measure_loads(cluster: Cluster, seconds: float) -> dict[str, Cost]:
    """Run all loads. The GETs read what the PUTs before them have stored."""
    small, big = cluster.workload("bench"), cluster.workload("bench", size=MIB, prefix="big")
    small.run("PUT", min(seconds, 3.0))
    costs = {f"{method} {BUSY}": small.run(method, seconds) for method in METHODS}
    for method in METHODS:
        rate = costs[f"{method} {BUSY}"].result.rate * RATE_SHARE
        costs[f"{method} {FIXED_RATE}"] = small.run(method, seconds, rate=rate)
    for method in METHODS:
        costs[f"{method} 4 KiB, 1 client"] = small.run(method, seconds, clients=1)
    for method in METHODS:
        costs[f"{method} 1 MiB, 32 clients"] = big.run(method, seconds)
        os.sync()
    return costs


def measure(seconds: float, large_bytes: int) -> Figures:
    with running_cluster() as cluster, scratch_folder() as folder:
        cluster.add_bucket("bench")
        resting = measure_rest(cluster.nodes, max(seconds, 3.0))
        moves = large.move(cluster.nodes, large_bytes)
        bare_route_us = measure_bare_route(folder, seconds)
        plain = measure_loads(cluster, seconds)
    say("With TLS")
    with running_cluster(tls=True) as cluster:
        cluster.add_bucket("bench")
        tls = measure_loads(cluster, seconds)
    return Figures(plain, tls, bare_route_us, *resting, moves)


def describe_loads(figures: Figures) -> str:
    def cells(cost: Cost) -> list[str]:
        result = cost.result
        return [
            f"{result.rate:.0f}",
            f"{result.p50:.1f}",
            f"{result.p99:.1f}",
            f"{cost.cpu_us:.0f}",
        ]

    columns = ["p50 ms", "p99 ms", "CPU µs"]
    head = ["", "requests/s", *columns, "with TLS: requests/s", *columns]
    rows = [[name, *cells(cost), *cells(figures.tls[name])] for name, cost in figures.plain.items()]
    routes = []
    for method in METHODS:
        ratio = figures.plain[f"{method} {BUSY}"].cpu_us / figures.bare_route_us
        routes.append(f"{method} {ratio:.1f}x")
    return (
        f"{describe_machine()}.\n\n{format_table(head, rows)}\n\n"
        f"CPU relative to a bare Klein route (4 KiB, 32 clients):\n"
        f"{' and '.join(routes)}."
    )


def describe_memory(figures: Figures) -> str:
    resting = f"{figures.resting_cores:.1%} of a core, {figures.resting_bytes / MIB:.0f} MiB"
    rows = [["Idle", resting]]
    for move in figures.moves:
        text = (
            f"{move.size / MIB / move.seconds:.0f} MiB/s, {move.growth / MIB:.0f} MiB more memory"
        )
        if move.name == "Download":
            text += f", first byte after {move.first_byte_s * 1000:.0f} ms"
        rows.append([f"{move.name} of {move.size // MIB} MiB", text])
    return format_table(["", "Highest of any node"], rows, labels=2)


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--quick", action="store_true", help="2 s a load, and 128 MiB for 1 GiB")
    parser.add_argument("--seconds", type=float, help="how long each load runs (10)")
    parser.add_argument("--json", type=Path, help="also write all figures to this file")
    parser.add_argument("--objects", help=argparse.SUPPRESS)
    if parser.parse_known_args()[0].objects:
        small_files.main()  # Earlier releases had both benchmarks under one name.
        return
    arguments = parser.parse_args()
    seconds, large_bytes = (2.0, 128 * MIB) if arguments.quick else (10.0, 1024 * MIB)
    figures = measure(arguments.seconds or seconds, large_bytes)
    publish(f"{describe_loads(figures)}\n\n{describe_memory(figures)}", arguments.page, "load")
    if arguments.json:
        arguments.json.write_text(json.dumps(asdict(figures), indent=1))


if __name__ == "__main__":
    main()
