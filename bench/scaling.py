"""Measures the CPU time of a 4 KiB PUT and GET by cluster size, beside Garage and MinIO.

One cluster runs at a time, with 128 S3 clients behind HAProxy. `make bench NAME=peers ARGS=--help`
describes the stores and how to install them. For this store, each round also shows whether a node
was reported as down.

With --results, each cluster's rounds replace its earlier ones in that file, and the table and the
chart show the whole file. `--rounds 0` only draws them.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from itertools import product
from pathlib import Path
from statistics import median

import msgspec

from bench.harness.chart import Panel, draw_bar_chart
from bench.harness.nodes import KIB, describe_machine, list_down_reports
from bench.harness.report import format_table, make_parser, publish, say
from bench.harness.s3_jobs import put_and_get
from bench.harness.stores import balanced_store, enter_namespace

LABELS = {"ours": "dynamo", "ours-tls": "dynamo, TLS", "garage": "Garage", "minio": "MinIO"}
METHODS = ("PUT", "GET")
CLIENTS = 128


class Round(msgspec.Struct):
    cpu_ms: dict[str, float]
    """The CPU time of all servers for one successful request, by method."""

    failed_requests: int
    down_reports: int | None
    """How often a node was reported as down, or None for the other stores."""


class Results(msgspec.Struct):
    machine: str
    rounds: dict[int, dict[str, list[Round]]] = {}
    """The rounds by cluster size and store."""


def measure(name: str, size: int, rounds: int, seconds: int) -> Iterator[Round]:
    """Start a cluster, and print and yield its rounds."""
    job = put_and_get("4 KiB", 4 * KIB, CLIENTS, 8000)
    began = time.monotonic()
    with balanced_store(name, size) as store:
        start_s = time.monotonic() - began
        say(f"{name}, {size} nodes: started in {start_s:.0f} s, with {store.cpu():.0f} s of CPU")
        reported = len(list_down_reports(store.servers))
        if reported:
            say(f"{reported} reports of a live node as down during startup")
        for number in range(1, rounds + 1):
            put, get = (price for _, price in job(store, f"{number}/", seconds))
            result = Round({"PUT": put.cpu, "GET": get.cpu}, put.failed + get.failed, None)
            text = (
                f"{name}, {size} nodes, round {number}: "
                f"PUT {put.cpu:.2f} ms of CPU at {1e3 / put.wall:.0f}/s, "
                f"GET {get.cpu:.2f} ms at {1e3 / get.wall:.0f}/s, {result.failed_requests} failed"
            )
            if name.startswith("ours"):
                result.down_reports = len(list_down_reports(store.servers)) - reported
                reported += result.down_reports
                text += f", {result.down_reports} reports of a live node as down"
            say(text)
            yield result


def format_results(results: Results) -> str:
    rows = []
    for name, size in product(LABELS, sorted(results.rounds)):
        if rounds := results.rounds[size].get(name):
            costs = ([each.cpu_ms[method] for each in rounds] for method in METHODS)
            cells = [f"{median(each):.1f} ({max(each):.1f})" for each in costs]
            failed = sum(each.failed_requests for each in rounds)
            down = sum(each.down_reports or 0 for each in rounds) if name.startswith("ours") else ""
            rows.append([LABELS[name], size, len(rounds), *cells, failed, down])
    head = ["CPU ms: median (worst)", "nodes", "rounds", *METHODS, "failed", "reported as down"]
    return f"{results.machine}.\n\n{format_table(head, rows)}"


def draw_results(results: Results) -> str:
    def make_panel(method: str) -> Panel:
        return {
            f"{size} nodes": {
                label: median(each.cpu_ms[method] for each in stores[name])
                for name, label in LABELS.items()
                if name in stores
            }
            for size, stores in sorted(results.rounds.items())
        }

    title = "CPU milliseconds per request, all nodes together (lower is better)"
    panels = {f"{method} 4 KiB": make_panel(method) for method in METHODS}
    return draw_bar_chart(title, list(LABELS.values()), panels)


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--stores", nargs="+", choices=LABELS, default=list(LABELS))
    parser.add_argument("--sizes", nargs="+", type=int, default=[3, 12, 30])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=3, help="how long each load runs")
    parser.add_argument("--results", type=Path, help="the JSON file that keeps the results")
    parser.add_argument("--chart", type=Path, help="the SVG file to write")
    given = parser.parse_args()
    results = Results(describe_machine())
    if given.results and given.results.exists():
        results = msgspec.json.decode(given.results.read_bytes(), type=Results)
    if given.rounds > 0:
        if results.machine != describe_machine():
            parser.error(f"{given.results} is from another machine. Choose a new file.")
        enter_namespace(given.stores)
        for size, name in product(given.sizes, given.stores):
            rounds = list(measure(name, size, given.rounds, given.seconds))
            results.rounds.setdefault(size, {})[name] = rounds
            if given.results:
                given.results.write_bytes(msgspec.json.encode(results) + b"\n")
    if not results.rounds:
        parser.error("There are no results. Pass the file of an earlier run as --results.")
    publish(format_results(results), given.page, "scaling")
    if given.chart:
        given.chart.write_text(draw_results(results))


if __name__ == "__main__":
    main()
