"""Measures what it costs to tolerate two simultaneous failures, on six nodes in one zone.

Each figure is relative to three replicas, except for the bytes on disk, which are relative to the
files. CPU time is that of all nodes, less their idle use, so other load on the machine matters
little. It includes the erasure coding that follows an upload.
"""

import json
import random
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial

from bench.harness.clusters import S3_PROPERTIES, running_cluster
from bench.harness.nodes import KIB, Process, metric, require, wait_for_ring, wait_until
from bench.harness.report import add_quick, format_table, make_parser, publish

SETTINGS = (("3", ""), ("3", "4+2"), ("5", ""), ("5", "4+2"))
LARGE_BYTES, SMALL_BYTES = 8192 * KIB, 4 * KIB
IDLE_S, CODING_S = 3.0, 300.0


def measure_cpu(nodes: Sequence[Process], work: Callable[[], object]) -> tuple[float, float]:
    """Return the CPU seconds that the nodes use during `work`, and its duration."""
    before, began = sum(node.cpu() for node in nodes), time.monotonic()
    work()
    return sum(node.cpu() for node in nodes) - before, time.monotonic() - began


def measure(nodes: Sequence[Process], n: str, code: str, files: int) -> Iterator[float]:
    """Yield the CPU seconds of PUT and GET of small and large files, then the storage factor."""
    path = f"/v1/buckets/n{n}-{'coded' if code else 'plain'}"
    nodes[0].require("PUT", path, {**S3_PROPERTIES, "n": int(n)})
    if code:
        nodes[0].require("PUT", f"{path}/code", {"code": code, "after_s": 0, "force": True})
    stored = metric(nodes, "dynamo_chunk_bytes")

    def is_coded() -> bool:
        report = json.loads(nodes[0].require("GET", f"{path}/code"))
        return bool(report["coded_bytes"] == files * LARGE_BYTES and not report["busy"])

    def send(method: str, size: int) -> None:
        for number in range(files if size == LARGE_BYTES else 50 * files):
            body = random.randbytes(size) if method == "PUT" else None
            require(
                nodes[number % len(nodes)].port, method, f"{path}/objects/{size}-{number}", body
            )
        if code and (method, size) == ("PUT", LARGE_BYTES):
            wait_until("the files are erasure-coded", is_coded, CODING_S, 2.0)

    for size in (SMALL_BYTES, LARGE_BYTES):
        for method in ("PUT", "GET"):
            idle_s, idled_s = measure_cpu(nodes, partial(time.sleep, IDLE_S))
            cpu_s, elapsed_s = measure_cpu(nodes, partial(send, method, size))
            yield cpu_s - elapsed_s * idle_s / idled_s
    yield (metric(nodes, "dynamo_chunk_bytes") - stored) / (files * LARGE_BYTES)


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--files", type=int, default=12, help="large files; 50 times as many small")
    add_quick(parser, files=1)
    options = parser.parse_args()
    with running_cluster(6, zones=1) as cluster:
        wait_for_ring(cluster.nodes)
        results = [list(measure(cluster.nodes, *each, options.files)) for each in SETTINGS]
    rows = []
    for (n, code), (*seconds, factor) in zip(SETTINGS, results, strict=True):
        ratios = (f"{own / usual:.1f}" for own, usual in zip(seconds, results[0], strict=False))
        rows.append([n, code or "off", f"{factor:.2f}", *ratios])
    head = ["N", "code", "disk, 8 MiB", "PUT 4 KiB", "GET 4 KiB", "PUT 8 MiB", "GET 8 MiB"]
    publish(format_table(head, rows, labels=2), options.page, "tolerance")


if __name__ == "__main__":
    main()
