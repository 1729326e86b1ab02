"""Measures the compaction of a node's database, and the longest request meanwhile.

The files are written directly into a stopped node's store. One client then alternates PUTs and
GETs, first during the compaction, and then for as long again without one.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from itertools import count
from pathlib import Path

from bench.folders import pause_tasks
from bench.harness.clusters import running_cluster
from bench.harness.direct_fill import fill_all
from bench.harness.nodes import Process
from bench.harness.report import add_quick, format_table, make_parser, publish, say

OBJECTS = "/v1/buckets/bench/objects"
FILE_BYTES = 200
CLIENTS = 100


def measure_longest_ms(node: Process, is_over: Callable[[], bool]) -> tuple[float, float]:
    """Return the duration of the longest PUT and of the longest GET."""
    longest = {"PUT": 0.0, "GET": 0.0}
    for number in count():
        for method in longest:
            began = time.monotonic()
            node.require(method, f"{OBJECTS}/new/{number % 1000}", "x" if method == "PUT" else None)
            longest[method] = max(longest[method], 1e3 * (time.monotonic() - began))
        if is_over():
            break
    return longest["PUT"], longest["GET"]


def measure(files: int, tls: bool) -> list[str]:
    with running_cluster(1, tls=tls, processes=1) as cluster:
        (node,) = cluster.nodes
        data_file = Path(node.log.parent, node.name, "store", "data.mdb")
        node.require("PUT", "/v1/buckets/bench")
        node.require("PUT", f"{OBJECTS}/first", "content")
        node.stop()
        say(f"Writing {files:,} files")
        fill_all([data_file.parent], "old", CLIENTS, files // CLIENTS, FILE_BYTES)
        node.restart()
        pause_tasks(node)
        old_bytes = data_file.stat().st_size
        began = time.monotonic()
        node.require("POST", "/v1/background/compaction/hurry")
        during = measure_longest_ms(node, lambda: "Compacted the database" in node.log_text())
        seconds = time.monotonic() - began
        sizes = f"{old_bytes / 1e6:,.0f} to {data_file.stat().st_size / 1e6:,.0f}"
        after = measure_longest_ms(node, lambda: time.monotonic() > began + 2 * seconds)
    pairs = (f"{first:.0f} / {second:.0f}" for first, second in zip(during, after, strict=True))
    return [f"{files:,}", sizes, f"{seconds:.1f}", *pairs]


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--files", type=int, nargs="+", default=[1_000_000, 10_000_000])
    parser.add_argument("--tls", action="store_true")
    add_quick(parser, files=[50_000])
    options = parser.parse_args()
    head = ("Files", "MB", "Seconds", "Longest PUT during / after, ms", "Longest GET")
    rows = [measure(files, options.tls) for files in options.files]
    publish(format_table(head, rows), options.page, "compaction")


if __name__ == "__main__":
    main()
