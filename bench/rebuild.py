"""Measures the rebuild of a dead node's replicas, and what clients notice of it.

One of six nodes is killed and taken out of the ring, while clients read and write at a fixed rate.
The bytes moved are those that the survivors pull, including the records' metadata.
"""

from __future__ import annotations

import os
import random
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import count

from bench.harness.clusters import running_cluster
from bench.harness.fixed_rate import percentile_s
from bench.harness.nodes import KIB, MIB, ROOT, Process, metric, require, wait_for_ring, wait_until
from bench.harness.report import format_table, make_parser, publish, say, verdict
from bench.harness.ring_changes import (
    OBJECTS,
    TimedChange,
    encode_request,
    read_cluster,
    run_under_load,
    time_change,
)

MOVED_MAX = 1.3
SLOWDOWN_MAX = 3.0
WARM_UP_S = 3.0
HEALTHY_S = 15.0
MOVED = "dynamo_transfer_bytes_total"


def fill(nodes: Sequence[Process], files: int, size: int) -> None:
    def upload(number: int) -> None:
        port = nodes[number % len(nodes)].port
        require(port, "PUT", f"{OBJECTS}/{number}?w=3", os.urandom(size))

    nodes[0].require("PUT", "/v1/buckets/bench")
    with ThreadPoolExecutor(12) as pool:
        list(pool.map(upload, range(files)))
    os.sync()


def mix_requests(files: int) -> Iterator[bytes]:
    """Yield reads of the stored files, and one small write for every three of them."""
    for number in count():
        yield encode_request("PUT", f"new/{number}", os.urandom(KIB))
        for _ in range(3):
            yield encode_request("GET", str(random.randrange(files)))


def remove(survivors: Sequence[Process], name: str) -> TimedChange:
    """Remove a killed node as an operator would, as soon as it counts as dead."""

    def is_dead() -> bool:
        members = read_cluster(survivors[0])["members"]
        return any((each["name"], each["liveness"]) == (name, "dead") for each in members)

    wait_until(f"{name} is dead", is_dead, 60)
    command = [
        sys.executable,
        "-m",
        "dynamo.cli",
        "--node",
        f"http://127.0.0.1:{survivors[0].port}",
    ]
    with subprocess.Popen([*command, "ring", "remove", name, "--yes"], cwd=ROOT, stdout=sys.stderr):
        return time_change(survivors, len(survivors))


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--files", type=int, default=2000)
    parser.add_argument("--kib", type=int, default=128, help="the size of each file")
    parser.add_argument("--rate", type=int, default=50, help="requests per second")
    parser.add_argument("--automatic", action="store_true", help="set repair.rebuild_after")
    options = parser.parse_args()
    settings = "repair: {rebuild_after: 5s}\n" if options.automatic else ""
    with running_cluster(6, settings, processes=1) as cluster:
        *survivors, victim = cluster.nodes
        wait_for_ring(cluster.nodes)
        fill(cluster.nodes, options.files, options.kib * KIB)
        say(f"{options.files:,} files are stored.")
        moved_before = metric(survivors, MOVED)

        def fail_and_rebuild() -> tuple[float, float, TimedChange]:
            time.sleep(WARM_UP_S + HEALTHY_S)
            lost = metric([victim], "dynamo_bytes_stored")
            killed = time.monotonic()
            victim.kill()
            if options.automatic:
                return lost, killed, time_change(survivors, len(survivors))
            return lost, killed, remove(survivors, victim.name)

        requests = mix_requests(options.files)
        outcome, results = run_under_load(survivors, requests, options.rate, fail_and_rebuild)
        moved = metric(survivors, MOVED) - moved_before
    lost, killed, change = outcome
    phases = {
        "healthy": (killed - HEALTHY_S, killed),
        "one node is down": (killed, change.began),
        "rebuild": (change.began, change.ended),
    }
    rows = []
    p99_s = {}
    for name, (began, ended) in phases.items():
        sent = [result for result in results if began <= result.due < ended]
        p99_s[name] = percentile_s(sent, 0.99)
        failed = sum(not result.is_ok for result in sent)
        rows.append((name, f"{ended - began:.1f}", len(sent), failed, f"{p99_s[name] * 1000:.1f}"))
    slowdown = p99_s["rebuild"] / p99_s["healthy"]
    say(f"At most {MOVED_MAX:g} times the lost bytes moved: {verdict(moved / lost <= MOVED_MAX)}")
    say(f"At most {SLOWDOWN_MAX:g} times the healthy p99: {verdict(slowdown <= SLOWDOWN_MAX)}")
    summary = (
        f"{moved / MIB:.0f} MiB were moved for {lost / MIB:.0f} MiB lost: {moved / lost:.2f} "
        f"times, at {moved / MIB / change.seconds:.1f} MiB/s.\n"
        f"The p99 is {slowdown:.1f} times the healthy one."
    )
    table = format_table(("phase", "s", "requests", "failed", "p99, ms"), rows)
    publish(f"{table}\n\n{summary}", options.page, "rebuild")


if __name__ == "__main__":
    main()
