"""Measures how fast a wiped node recovers its data in an idle cluster.

Recovery is timed from node readiness, and should be at least as fast as the sequential upload.
"""

from __future__ import annotations

import json
import os
import shutil
import time

from bench.harness.clusters import scratch_folder
from bench.harness.nodes import MIB, Process, require, start_nodes, stop_all, wait_until
from bench.harness.report import format_table, make_parser, publish


def upload(node: Process, files: int, size: int) -> float:
    """Upload files with new bytes. Return the seconds that their requests took."""
    node.require("PUT", "/v1/buckets/bench")
    seconds = 0.0
    for number in range(files):
        body, began = os.urandom(size), time.monotonic()
        require(node.port, "PUT", f"/v1/buckets/bench/objects/{number}", body, tls=node.tls)
        seconds += time.monotonic() - began
    return seconds


def is_idle(node: Process) -> bool:
    return json.loads(node.require("GET", "/v1/background"))["admission"]["foreground_p99"] is None


def has_recovered(node: Process, files: int) -> bool:
    members = json.loads(node.require("GET", "/v1/cluster"))["members"]
    (own,) = (member for member in members if member["name"] == node.name)
    return own["objects"] == files and not own["refill"]


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--files", type=int, default=4)
    parser.add_argument("--kib", type=int, default=256 * 1024, help="the size of each file")
    parser.add_argument("--tls", action="store_true")
    options = parser.parse_args()
    files, size = options.files, options.kib * 1024
    with scratch_folder() as folder:
        nodes = start_nodes(folder, tls=options.tls)
        try:
            uploaded = upload(nodes[0], files, size)
            emptied = nodes[-1]
            emptied.kill()
            shutil.rmtree(folder / emptied.name)
            os.sync()
            # The other nodes count as busy for as long as they remember the client's requests.
            wait_until("the cluster is idle", lambda: all(map(is_idle, nodes[:-1])), 60)
            emptied.restart()
            recovered = wait_until("it has recovered", lambda: has_recovered(emptied, files), 3600)
        finally:
            stop_all(nodes)
    rows = [
        (name, f"{seconds:.1f}", f"{files * size / MIB / seconds:.0f}")
        for name, seconds in (("one client uploads", uploaded), ("the node recovers", recovered))
    ]
    table = format_table((f"{files} files of {options.kib} KiB", "s", "MiB/s"), rows)
    publish(table, options.page, "refill")


if __name__ == "__main__":
    main()
