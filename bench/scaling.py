"""Measures the CPU time of a PUT, a GET and a listing by cluster size, beside Garage and MinIO.

PUT and GET have 4 KiB. They come from 128 S3 clients behind HAProxy, and then from one, whose
messages cannot be batched. One cluster runs at a time. `make bench NAME=peers ARGS=--help`
describes the stores and how to install them. For this store, each round also shows whether a node
was reported as down.

With --results, each cluster's rounds replace its earlier ones in that file, and the table and the
chart show the whole file. `--rounds 0` only draws them.
"""

import time
from collections.abc import Iterator
from itertools import product
from pathlib import Path
from statistics import median

import msgspec

from bench.harness.chart import Panel, draw_bar_chart
from bench.harness.nodes import KIB, describe_machine, list_down_reports
from bench.harness.report import add_quick, format_range, format_table, make_parser, publish, say
from bench.harness.s3_jobs import JOBS, put_and_get
from bench.harness.stores import LABELS, balanced_store, describe_setup, enter_namespace

STORES = ("ours", "ours-tls", "garage", "minio")
METHODS = ("PUT", "GET")
LOADS = (*METHODS, "PUT, 1 client", "GET, 1 client")
CLIENTS = 128


class Round(msgspec.Struct):
    cpu_ms: dict[str, float]
    """The CPU time of all servers for one successful request, by load."""

    failed_requests: int
    down_reports: int | None
    """How often a node was reported as down, or None for the other stores."""

    listing_cpu_ms: float | None = None
    """The CPU time of a small listing, or None in a file from an earlier release."""


class Results(msgspec.Struct):
    machine: str
    rounds: dict[int, dict[str, list[Round]]] = {}
    """The rounds by cluster size and store."""

    setup: str = ""
    """The machine and the stores' versions in the latest run."""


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
            ((_, listing),) = JOBS["list-small"](store, f"{number}/", seconds)
            lone = [price for _, price in JOBS["alone"](store, f"alone/{number}/", seconds)]
            prices = dict(zip(LOADS, (put, get, *lone), strict=True))
            failures = sum(price.failed for price in (*prices.values(), listing))
            cpu_ms = {load: price.cpu for load, price in prices.items()}
            result = Round(cpu_ms, failures, None, listing.cpu)
            text = (
                f"{name}, {size} nodes, round {number}: "
                f"PUT {put.cpu:.2f} ms of CPU at {1e3 / put.wall:.0f}/s, "
                f"GET {get.cpu:.2f} ms at {1e3 / get.wall:.0f}/s, "
                f"listing {listing.cpu:.2f} ms, {failures} failed"
            )
            if name.startswith("ours"):
                result.down_reports = len(list_down_reports(store.servers)) - reported
                reported += result.down_reports
                text += f", {result.down_reports} reports of a live node as down"
            say(text)
            yield result


def format_costs(results: Results) -> str:
    """Return the CPU time of PUT and GET, by store and cluster size."""
    rows = []
    for name, size in product(STORES, sorted(results.rounds)):
        if rounds := results.rounds[size].get(name):
            cells = []
            for load in LOADS:
                cpu_ms = [each.cpu_ms[load] for each in rounds if load in each.cpu_ms]
                cells.append(format_range(cpu_ms) if cpu_ms else "")
            rows.append([LABELS[name], size, *cells, sum(each.failed_requests for each in rounds)])
    return format_table(["CPU ms", "nodes", *LOADS, "failed"], rows)


def format_listings(results: Results) -> str:
    """Return the CPU time of a small listing, by store and cluster size."""
    rows = []
    sizes = sorted(results.rounds)
    for name in STORES:
        cells = []
        for size in sizes:
            rounds = results.rounds[size].get(name, [])
            cpu_ms = [each.listing_cpu_ms for each in rounds if each.listing_cpu_ms is not None]
            cells.append(format_range(cpu_ms) if cpu_ms else "")
        if any(cells):
            rows.append([LABELS[name], *cells])
    return format_table(["CPU ms", *(f"{size} nodes" for size in sizes)], rows)


def draw_results(results: Results) -> str:
    def make_panel(method: str) -> Panel:
        return {
            f"{size} nodes": {
                LABELS[name]: median(each.cpu_ms[method] for each in stores[name])
                for name in STORES
                if name in stores
            }
            for size, stores in sorted(results.rounds.items())
        }

    title = "CPU milliseconds per request, all nodes together (lower is better)"
    panels = {f"{method} 4 KiB": make_panel(method) for method in METHODS}
    return draw_bar_chart(title, [LABELS[name] for name in STORES], panels)


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--stores", nargs="+", choices=STORES, default=STORES)
    parser.add_argument("--sizes", nargs="+", type=int, default=[3, 12, 30])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=3, help="how long each load runs")
    parser.add_argument("--results", type=Path, help="the JSON file that keeps the results")
    parser.add_argument("--chart", type=Path, help="the SVG file to write")
    add_quick(parser, stores=["ours"], sizes=[3], rounds=1, seconds=1)
    given = parser.parse_args()
    results = Results(describe_machine())
    if given.results and given.results.exists():
        results = msgspec.json.decode(given.results.read_bytes(), type=Results)
    if given.rounds > 0:
        if results.machine != describe_machine():
            parser.error(f"{given.results} is from another machine. Choose a new file.")
        enter_namespace(given.stores)
        results.setup = describe_setup(given.stores)
        for size, name in product(given.sizes, given.stores):
            rounds = list(measure(name, size, given.rounds, given.seconds))
            results.rounds.setdefault(size, {})[name] = rounds
            if given.results:
                given.results.write_bytes(msgspec.json.encode(results) + b"\n")
    if not results.rounds:
        parser.error("There are no results. Pass the file of an earlier run as --results.")
    setup = results.setup or f"{results.machine}."
    publish(f"{setup}\n\n{format_costs(results)}", given.page, "scaling")
    publish(format_listings(results), given.page, "listing")
    if given.chart:
        given.chart.write_text(draw_results(results))


if __name__ == "__main__":
    main()
