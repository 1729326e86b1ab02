"""Measures a decommission against the join of the same node, while a client writes.

Three nodes have small files. A fourth joins, the others delete what they no longer own, and the
fourth leaves again. The leave should take at most twice as long as the join.
"""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from itertools import count
from pathlib import Path

from bench.growth import has_trees
from bench.harness.clusters import scratch_folder
from bench.harness.direct_fill import fill_all
from bench.harness.nodes import (
    Process,
    free_port,
    launch,
    metric,
    require,
    start_nodes,
    stop_all,
    wait_until,
)
from bench.harness.report import format_table, make_parser, publish, say, verdict
from bench.harness.ring_changes import (
    CHANGE_S,
    OBJECTS,
    TimedChange,
    encode_request,
    read_cluster,
    run_under_load,
    time_change,
)

RATIO_MAX = 2.0
WARM_UP_S = 10.0


def fill(nodes: Sequence[Process], folder: Path, files: int, size: int) -> None:
    """Write the files directly into the stores of three nodes, and restart those."""
    nodes[0].require("PUT", "/v1/buckets/bench")
    require(nodes[0].port, "PUT", f"{OBJECTS}/first?w=3", b"first", tls=nodes[0].tls)
    stop_all(nodes)
    fill_all([folder / node.name / "store" for node in nodes], "logs", 1, files - 1, size)
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait("/readyz", [200])
    wait_until("the trees are ready", lambda: all(map(has_trees, nodes)), CHANGE_S)


def measure(files: int, size: int, rate: int) -> tuple[TimedChange, TimedChange, int]:
    """Return the join, the leave, and the number of failed writes."""
    writes = (encode_request("PUT", f"new/{number}", os.urandom(size)) for number in count())
    with scratch_folder() as folder:
        nodes = start_nodes(folder, processes=1)

        def join() -> TimedChange:
            time.sleep(WARM_UP_S)
            address = read_cluster(nodes[0])["members"][0]["cluster"]
            seed = int(address.rpartition(":")[2])
            ports = free_port(), free_port()
            nodes.append(launch(folder, "n4", ports, [seed], zone="z4", processes=1))
            return time_change(nodes, 4)

        def leave() -> TimedChange:
            time.sleep(WARM_UP_S)
            nodes[3].require("POST", "/v1/cluster/leave")
            return time_change(nodes, 3)

        try:
            fill(nodes, folder, files, size)
            say(f"{files:,} files are stored.")
            joined, results = run_under_load(nodes[:3], writes, rate, join)
            say(f"The join took {joined.seconds:.1f} s.")
            replicas = 3 * (files + len(results))
            wait_until(
                "the cleanup has ended",
                lambda: metric(nodes, "dynamo_objects") <= replicas,
                CHANGE_S,
                step_s=2,
            )
            left, later_results = run_under_load(nodes[:3], writes, rate, leave)
        finally:
            stop_all(nodes)
    return joined, left, sum(not result.is_ok for result in results + later_results)


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--files", type=int, default=20_000)
    parser.add_argument("--bytes", type=int, default=1000, help="the size of each file")
    parser.add_argument("--rate", type=int, default=20, help="writes per second")
    options = parser.parse_args()
    joined, left, failed = measure(options.files, options.bytes, options.rate)
    rows = [
        (name, *(f"{seconds:.1f}" for seconds in (change.seconds, *change.cpu_s)))
        for name, change in (("n4 joins", joined), ("n4 leaves", left))
    ]
    head = [f"{options.files:,} files", "s", *(f"n{number}, CPU s" for number in range(1, 5))]
    ratio = left.seconds / joined.seconds
    say(f"A ratio of at most {RATIO_MAX:g}: {verdict(ratio <= RATIO_MAX)}")
    summary = f"The leave takes {ratio:.2f} times as long as the join. Failed writes: {failed}."
    publish(f"{format_table(head, rows)}\n\n{summary}", options.page, "decommission")


if __name__ == "__main__":
    main()
