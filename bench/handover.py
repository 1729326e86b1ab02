"""Compares the CPU cost of hinted handoff and of a decommission with another commit.

In each turn, four new nodes store files while n4 is frozen. The fallback replicas are then
delivered to n4, and n4 leaves. Anti-entropy is paused, because it would copy the same files. The
figures are the CPU seconds of all nodes. For chunked files, try `--files 100 --bytes 3000000`.
"""

from __future__ import annotations

import argparse
import json
import os
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from statistics import median

from bench.harness.clusters import exported, running_cluster
from bench.harness.costs import take_turns
from bench.harness.nodes import ROOT, START_S, Process, require, wait_for_ring, wait_until
from bench.harness.report import format_range, format_table, make_parser, publish, say, verdict
from bench.harness.ring_changes import CHANGE_S, OBJECTS, read_cluster

RATIO_MAX = 1.15
WRITERS = 16
HERE = "here"


def control_task(nodes: Sequence[Process], task: str, action: str) -> None:
    for node in nodes:
        node.require("POST", f"/v1/background/{task}/{action}")


def wait_for_members(nodes: Sequence[Process]) -> None:
    """Wait until these nodes consider each other alive, and no other member."""

    def is_informed(node: Process) -> bool:
        return sum(m["liveness"] == "alive" for m in read_cluster(node)["members"]) == len(nodes)

    wait_until(f"{len(nodes)} members are alive", lambda: all(map(is_informed, nodes)), START_S)


def fill_fallbacks(nodes: Sequence[Process], files: int, size: int) -> None:
    """Store files while the last node is frozen. A restart would resume its paused tasks."""
    *live_nodes, frozen_node = nodes

    def put(number: int) -> None:
        node = live_nodes[number % len(live_nodes)]
        require(node.port, "PUT", f"{OBJECTS}/{number}?w=3", os.urandom(size), tls=node.tls)

    frozen_node.freeze()
    try:
        wait_for_members(live_nodes)
        with ThreadPoolExecutor(WRITERS) as writers:
            list(writers.map(put, range(files)))
    finally:
        frozen_node.thaw()
    wait_for_members(nodes)
    frozen_node.wait("/readyz", [200])


def count_hints(node: Process) -> int:
    tasks = json.loads(node.require("GET", "/v1/background"))["tasks"]
    return sum(task["left"] for task in tasks if task["name"] == "handoff")


def deliver_hints(nodes: Sequence[Process]) -> None:
    control_task(nodes, "handoff", "resume")
    wait_until("all hints are delivered", lambda: not any(map(count_hints, nodes)), CHANGE_S)


def decommission(nodes: Sequence[Process]) -> None:
    nodes[-1].require("POST", "/v1/cluster/leave")
    wait_for_ring(nodes[:-1])


def measure_cpu(work: Callable[[Sequence[Process]], None], nodes: Sequence[Process]) -> float:
    before_s = sum(node.cpu() for node in nodes)
    work(nodes)
    return sum(node.cpu() for node in nodes) - before_s


def run_turn(name: str, tree: Path, options: argparse.Namespace) -> dict[str, float]:
    """Return the CPU seconds of each kind of handover, for the code in `tree`."""
    with running_cluster(4, tls=options.tls, tree=tree, processes=1) as cluster:
        nodes = cluster.nodes
        wait_for_ring(nodes)
        cluster.add_bucket("bench", {"quorum": "sloppy"})
        for task in ("handoff", "antientropy"):
            control_task(nodes, task, "pause")
        fill_fallbacks(nodes, options.files, options.bytes)
        if not (hint_count := sum(map(count_hints, nodes))):
            raise SystemExit("No node has stored a hint. Raise --files.")
        say(f"{name}: {hint_count:,} hints")
        return {
            "hinted handoff": measure_cpu(deliver_hints, nodes),
            "decommission": measure_cpu(decommission, nodes),
        }


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("commit", help="the commit to compare with")
    parser.add_argument("--files", type=int, default=2000)
    parser.add_argument("--bytes", type=int, default=1000, help="the size of each file")
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--tls", action="store_true", help="for clients and between nodes")
    options = parser.parse_args()
    if min(options.files, options.bytes, options.rounds) < 1:
        parser.error("--files, --bytes and --rounds must be at least 1")
    with exported(options.commit) as other_tree:
        trees = {options.commit: other_tree, HERE: ROOT}
        runs = {name: partial(run_turn, name, tree, options) for name, tree in trees.items()}
        turns = take_turns(runs, options.rounds)
    rows = []
    for kind in turns[HERE][0]:
        old_costs, new_costs = ([turn[kind] for turn in turns[name]] for name in trees)
        ratio = median(new_costs) / median(old_costs)
        say(f"{kind}, a ratio of at most {RATIO_MAX:g}: {verdict(ratio <= RATIO_MAX)}")
        rows.append((kind, format_range(old_costs), format_range(new_costs), f"{ratio:.2f}"))
    title = f"{options.files:,} files of {options.bytes:,} bytes{', TLS' if options.tls else ''}"
    head = (title, f"CPU s at {options.commit}", HERE, "ratio")
    publish(format_table(head, rows), options.page, "handover")


if __name__ == "__main__":
    main()
