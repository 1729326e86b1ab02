"""Measures what a PUT and a GET cost on three nodes on this machine.

    python -m bench.load [--quick] [--seconds S] [--json FILE] [--page FILE]
    python -m bench.load --objects N,N,... [--memory MIB] [--reads N] [--seconds S] [--page FILE]

The script starts the nodes in a temporary folder, stops them again, and prints Markdown. With
`--objects` it measures how a store does as it fills with small files (`bench/small_files.py`).
docs/BENCHMARKS.md explains the numbers.

CPU is the user and system time of all nodes together, divided by the number of answered requests.
To compare machines, it is also given in units. A unit is the CPU time that a minimal Klein server
(`bench/harness/unit.py`) uses for one request in the same run.
"""

from __future__ import annotations

import argparse
import contextlib
import io
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from bench import small_files
from bench.harness import large
from bench.harness.clients import Result, Spec
from bench.harness.nodes import (
    ROOT,
    Process,
    busy_seconds,
    machine,
    metric,
    start_nodes,
    start_unit,
    stop_all,
)
from bench.harness.report import publish

KIB, MIB, GIB = 1 << 10, 1 << 20, 1 << 30
OBJECTS = "/v1/buckets/bench/objects/"
SETTLE_S = 1.0
PUT_UNITS, GET_UNITS = 5.0, 2.5
GROWTH_BYTES = 64 * MIB


@dataclass
class Row:
    """The cost of one load."""

    name: str

    size: int
    """Bytes of each object."""

    clients: int
    result: Result

    cpu_us: float
    """CPU time of all nodes per request, in microseconds."""

    commits: float
    """Commits of all nodes per request."""

    batch: float
    """Mean number of writes in a commit."""

    others: float
    """The part of the machine's CPU that other programs used, from 0 to 1."""

    @property
    def rate(self) -> float:
        return self.result.operations / max(self.result.seconds, 1e-9)


def load(spec: Spec, measured: Sequence[Process], *, name: str = "", count: bool = True) -> Row:
    """Run the clients against `measured`. Return what they saw, and what CPU time it cost.

    With `count`, also read the nodes' metrics of commits.
    """

    def counts() -> list[float]:
        if not count:
            return [0.0, 0.0, 0.0]
        batch = "dynamo_commit_batch_size"
        names = ("dynamo_commits_total", f"{batch}_sum", f"{batch}_count")
        return [metric(measured, each) for each in names]

    name = name or spec.method
    say(f"{name} {size_text(spec.size)}, {spec.clients} clients")
    counted, busy, began = counts(), busy_seconds(), time.monotonic()
    cpu, own = sum(p.cpu() for p in measured), os.times()
    command = [
        sys.executable,
        str(ROOT / "bench" / "harness" / "clients.py"),
        json.dumps(asdict(spec)),
    ]
    limit = 120 + (6 * 3600 if spec.requests else spec.seconds)
    ran = subprocess.run(command, stdout=subprocess.PIPE, timeout=limit, check=True)
    result = Result(**json.loads(ran.stdout))
    time.sleep(SETTLE_S / 4)
    cpu = sum(p.cpu() for p in measured) - cpu
    mine = os.times()
    generator = sum(mine[:4]) - sum(own[:4])
    others = busy_seconds() - busy - cpu - generator
    share = others / (time.monotonic() - began) / (os.cpu_count() or 1)
    commits, batch_sum, batch_count = (b - a for a, b in zip(counted, counts(), strict=True))
    done = max(result.operations, 1)
    if result.errors:
        say(f"  {result.errors} errors, the first: {result.first_error}")
    return Row(
        name,
        spec.size,
        spec.clients,
        result,
        cpu_us=cpu / done * 1e6,
        commits=commits / done,
        batch=batch_sum / batch_count if batch_count else 0.0,
        others=max(share, 0.0),
    )


def unit_cost(folder: Path, seconds: float) -> Row:
    """Measure a new minimal Klein server under 32 clients."""
    unit = start_unit(folder)
    try:
        spec = Spec([unit.port], "POST", "/", 32, 4 * KIB, seconds)
        load(Spec([unit.port], "POST", "/", 32, 4 * KIB, 1.0), [unit], name="warm-up", count=False)
        return load(spec, [unit], name="unit", count=False)
    finally:
        unit.stop()


def at_rest(nodes: Sequence[Process], seconds: float) -> tuple[float, int]:
    """Return the CPU use (1: a whole core) and the resident bytes of idle nodes.

    Each is that of the node with the highest value.
    """
    say(f"{seconds:g} s at rest")
    time.sleep(3 * SETTLE_S)
    before = [node.cpu() for node in nodes]
    time.sleep(seconds)
    used = max(node.cpu() - cpu for node, cpu in zip(nodes, before, strict=True))
    return used / seconds, max(node.memory()["VmRSS"] for node in nodes)


def loads(nodes: Sequence[Process], seconds: float) -> list[Row]:
    """Measure PUT and GET of 4 KiB and 1 MiB, with 32 clients and with 1.

    Each GET load reads the objects that the PUT load before it has stored.
    """
    ports = [node.port for node in nodes]
    warm = Spec(ports, "PUT", OBJECTS, 32, 4 * KIB, min(seconds, 3.0), "warm")
    load(warm, nodes, name="warm-up")
    rows = []
    for size in (4 * KIB, MIB):
        for clients in (32, 1):
            prefix = f"{size}-{clients}"
            put = load(Spec(ports, "PUT", OBJECTS, clients, size, seconds, prefix), nodes)
            rows.append(put)
            stored = [(prefix, clients, put.result.each)]
            if put.result.each:
                get = Spec(ports, "GET", OBJECTS, clients, size, seconds, stored=stored)
                rows.append(load(get, nodes))
            os.sync()
    return rows


def fill(arguments: argparse.Namespace, folder: Path) -> dict[str, Any]:
    """Fill a store step by step, and return the figures for each step."""

    def measured(spec: Spec, nodes: Sequence[Process], name: str) -> small_files.Loaded:
        row = load(spec, nodes, name=name)
        return small_files.Loaded(row.result, row.cpu_us)

    steps = [int(step) for step in arguments.objects.split(",")]
    limits = (arguments.memory * MIB, arguments.reads)
    seconds = arguments.seconds or 10.0
    size = arguments.object_bytes
    found = small_files.measure(folder, steps, size, seconds, limits, measured)
    return {"machine": machine(), "seconds": seconds, "steps": found}


# Output.


def say(text: str) -> None:
    """Print progress to stderr, because the result goes to stdout."""
    print(text, file=sys.stderr, flush=True)


def size_text(size: int) -> str:
    for unit, name in ((GIB, "GiB"), (MIB, "MiB"), (KIB, "KiB")):
        if size >= unit:
            return f"{size / unit:g} {name}"
    return f"{size} B"


def mib(size: float) -> str:
    return f"{size / MIB:.1f} MiB"


def mark(good: bool) -> str:
    return "ok" if good else "MISSED"


def print_loads(rows: Sequence[Row], unit_us: float) -> None:
    """Print the table of loads, and whether they keep to their budgets of CPU time."""
    print(
        "| load | clients | ops/s | p50 ms | p99 ms | p99.9 ms | CPU µs/op | units | mark "
        "| commits/op | batch | errors | verified | others |"
    )
    print("| --- |" + " ---: |" * 13)
    for row in rows:
        r = row.result
        units = row.cpu_us / unit_us
        allowed = {"PUT": PUT_UNITS, "GET": GET_UNITS}.get(row.name)
        told = ""
        if allowed and (row.size, row.clients) == (4 * KIB, 32):
            told = f"≤ {allowed:g} {mark(units <= allowed)}"
        print(
            f"| {row.name} {size_text(row.size)} | {row.clients} | {row.rate:.1f} | {r.p50:.1f} "
            f"| {r.p99:.1f} | {r.p999:.1f} | {row.cpu_us:.0f} | {units:.2f} | {told} "
            f"| {row.commits:.2f} | {row.batch:.1f} | {r.errors} | {r.verified} "
            f"| {row.others:.0%} |"
        )


def print_memory(rest: tuple[float, int], moves: Sequence[large.Move]) -> None:
    """Print the table of idle nodes and of the large object. `rest` is from `at_rest`."""
    core, resident = rest
    print("\n| what (the node with most) | measured | mark |\n| --- | ---: | --- |")
    print(f"| CPU at rest | {core:.2%} of a core | |")
    print(f"| resident at rest | {mib(resident)} | |")
    for move in moves:
        what = f"{move.name} of {size_text(move.size)}"
        growth = move.growth["VmRSS"]
        print(f"| {what}: resident grows by | {mib(growth)} | {growth_mark(growth)} |")
        print(f"| {what}: of it RssAnon | {mib(move.growth['RssAnon'])} | |")
        print(f"| {what}: of it RssFile | {mib(move.growth['RssFile'])} | |")
        print(f"| {what}: MiB/s | {move.size / MIB / move.seconds:.0f} | {mark(move.right)} |")
        if move.name == "download":
            early = move.first_byte_s < move.seconds / 4
            print(
                f"| {what}: first byte after | {move.first_byte_s * 1000:.1f} ms "
                f"of {move.seconds:.1f} s | {mark(early)} |"
            )


def growth_mark(growth: float) -> str:
    return f"≤ 64 MiB {mark(growth <= GROWTH_BYTES)}"


def run(arguments: argparse.Namespace, folder: Path) -> dict[str, Any]:
    """Run all measurements and return their results by name."""
    seconds = arguments.seconds or (2.0 if arguments.quick else 10.0)
    before = unit_cost(folder, seconds)
    nodes = start_nodes(folder)
    try:
        nodes[0].ask("PUT", "/v1/buckets/bench")
        rest = at_rest(nodes, 3.0 if arguments.quick else 10.0)
        moves = large.move(nodes, 128 * MIB if arguments.quick else GIB, say)
        rows = loads(nodes, seconds)
    finally:
        stop_all(nodes)
    return {
        "machine": machine(),
        "seconds": seconds,
        "unit": [before, unit_cost(folder, seconds)],
        "rest": rest,
        "large": moves,
        "loads": rows,
    }


def print_all(found: dict[str, Any]) -> None:
    """Print the report in Markdown."""
    told, (before, after) = found["machine"], found["unit"]
    unit_us = (before.cpu_us + after.cpu_us) / 2
    print(
        f"{told['cores']} cores ({told['cpu']}), {told['memory_gib']} GiB, Python "
        f"{told['python']}; nodes and clients on this one machine; {found['seconds']:g} s a load."
    )
    print(
        f"Unit: {unit_us:.0f} µs ({before.cpu_us:.0f} before, {after.cpu_us:.0f} after; "
        f"{before.rate:.0f} and {after.rate:.0f} requests a second).\n"
    )
    print_loads(found["loads"], unit_us)
    print_memory(found["rest"], found["large"])


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--quick", action="store_true", help="2 s a load, 128 MiB for 1 GiB")
    parser.add_argument("--seconds", type=float, help="how long each load runs (10)")
    parser.add_argument("--objects", help="fill a store step by step, as in 1000,10000,100000")
    parser.add_argument("--object-bytes", type=int, default=4 * KIB, help="their size (4096)")
    parser.add_argument("--memory", type=int, default=0, help="MiB of memory for each node")
    parser.add_argument("--reads", type=int, default=0, help="reads a second for each disk")
    parser.add_argument("--json", type=Path, help="also write everything measured to this file")
    parser.add_argument("--page", type=Path, help="also put the tables into this page")
    arguments = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    printed, section = io.StringIO(), "small-files" if arguments.objects else "load"
    with tempfile.TemporaryDirectory(prefix="dynamo-bench-") as name:
        found = fill(arguments, Path(name)) if arguments.objects else run(arguments, Path(name))
    with contextlib.redirect_stdout(printed):
        if arguments.objects:
            small_files.print_steps(found["steps"])
        else:
            print_all(found)
    publish(printed.getvalue(), arguments.page, section)
    if arguments.json:
        arguments.json.write_text(json.dumps(found, indent=1, default=asdict))


if __name__ == "__main__":
    main()
