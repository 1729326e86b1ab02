"""Measures how long a restored node and a restored cluster take until they serve again.

Three nodes have small files. Clients delete some after the snapshots, and those are purged.
For the cluster, n1 has the only snapshot from after that purge.
"""

from __future__ import annotations

import shutil
import time
import uuid
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from bench.decommission import fill
from bench.harness.clusters import scratch_folder
from bench.harness.nodes import ROOT, Process, metric, start_nodes, stop_all, wait_until
from bench.harness.report import format_table, make_parser, publish
from bench.harness.ring_changes import CHANGE_S, OBJECTS
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.records import purge_journal


def request_all(node: Process, method: str, paths: Sequence[str]) -> None:
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda path: node.require(method, f"{path}?w=3"), paths))


def time_start(nodes: Sequence[Process], deleted_path: str) -> float:
    """Start stopped nodes. Return the seconds until each answers correctly from all replicas."""
    started_at = time.monotonic()
    for node in nodes:
        node.start()
    statuses = {f"{OBJECTS}/first?r=3": 200, f"{deleted_path}?r=3": 404, "/readyz": 200}
    wait_until(
        "the nodes serve",
        lambda: all(
            node.ask("GET", path)[0] == statuses[path] for node in nodes for path in statuses
        ),
        CHANGE_S,
        step_s=0.1,
    )
    return time.monotonic() - started_at


def restore(nodes: Sequence[Process], folder: Path) -> None:
    for node in nodes:
        shutil.rmtree(folder / node.name)
        shutil.copytree(folder / "snapshots" / node.name, folder / node.name)


def measure(tree: Path, files: int, deletes: int, tls: bool) -> list[float]:
    """Return the seconds for one node and for the cluster, and the journal's bytes per delete."""
    with scratch_folder() as folder:
        nodes = start_nodes(folder, tree=tree, processes=1, tls=tls)
        try:
            fill(nodes, folder, files, 100)
            nodes[0].require("PUT", "/v1/buckets/latest", {"conflicts": "latest"})
            paths = [f"/v1/buckets/latest/objects/{uuid.uuid4()}" for _ in range(deletes)]
            request_all(nodes[0], "PUT", paths)
            stop_all(nodes[1:])
            for node in nodes[1:]:
                shutil.copytree(folder / node.name, folder / "snapshots" / node.name)
            time_start(nodes[1:], f"{OBJECTS}/none")
            request_all(nodes[0], "DELETE", paths)
            wait_until("the purge has ended", lambda: not metric(nodes, "dynamo_tombstones"), 300)
            nodes[2].stop()
            restore(nodes[2:], folder)
            node_s = time_start(nodes[2:], paths[0])
            stop_all(nodes)
            restore(nodes[1:], folder)
            cluster_s = time_start(nodes, paths[0])
        finally:
            stop_all(nodes)
        engine = LmdbEngine(folder / "n1" / "store")
        journal_bytes = purge_journal.read_header(engine.view()).size
        engine.close()
    return [node_s, cluster_s, journal_bytes / deletes]


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--files", type=int, default=20_000)
    parser.add_argument("--deletes", type=int, default=1000)
    parser.add_argument("--tls", action="store_true")
    parser.add_argument("--tree", type=Path, default=ROOT, help="the checkout that the nodes run")
    options = parser.parse_args()
    figures = measure(options.tree, options.files, options.deletes, options.tls)
    head = ["files", "one node, s", "cluster, s", "journal bytes per delete"]
    row = [f"{options.files:,}", *(f"{figure:.1f}" for figure in figures)]
    publish(format_table(head, [row]), options.page, "restore")


if __name__ == "__main__":
    main()
