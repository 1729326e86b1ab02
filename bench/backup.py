"""Measures full and incremental backups of many small files, verification and restore.

Reports each command's duration and peak memory, including startup.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import time
from pathlib import Path

from bench.harness.clusters import S3_PROPERTIES, running_cluster, scratch_folder
from bench.harness.direct_fill import fill_all
from bench.harness.nodes import Process, describe_machine, require, start_nodes, stop_all

OBJECTS = "/v1/buckets/many/objects"


def measure(what: str, node: Process, folder: Path, *words: str) -> None:
    variables = {
        "DYNAMO_NODE": f"127.0.0.1:{node.port}",
        "DYNAMO_BACKUP_PASSPHRASE": "only for this benchmark",
        "XDG_STATE_HOME": str(folder),
    }
    command = [sys.executable, "-m", "dynamo.cli", "backup", *words, str(folder / "backup")]
    began = time.monotonic()
    with subprocess.Popen(command, env=os.environ | variables, stderr=subprocess.PIPE) as running:
        said = running.stderr.read().decode()
        _, status, usage = os.wait4(running.pid, 0)
    if status:
        raise SystemExit(said)
    seconds, memory = time.monotonic() - began, usage.ru_maxrss / 1024
    print(f"{what:<28}{seconds:7.2f} s{memory:6.0f} MiB   {said.splitlines()[-1]}", flush=True)


def fill(nodes: list[Process], folder: Path, files: int, size: int) -> None:
    nodes[0].require("PUT", "/v1/buckets/many", S3_PROPERTIES)
    require(nodes[0].port, "PUT", f"{OBJECTS}/first?w={len(nodes)}", b"x")
    stop_all(nodes)
    fill_all([folder / node.name / "store" for node in nodes], "file", 10, files // 10, size)
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait("/readyz", [200])
    nodes[0].wait("/v1/buckets/many/objects?limit=1&r=3", [200])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--files", type=int, default=100_000)
    parser.add_argument("--size", type=int, default=1024, help="bytes of each file")
    parser.add_argument("--no-restore", action="store_true")
    arguments = parser.parse_args()
    print(describe_machine())
    with scratch_folder() as folder:
        nodes = start_nodes(folder, processes=1)
        try:
            fill(nodes, folder, arguments.files, arguments.size)
            measure("first backup", nodes[0], folder, "make")
            measure("nothing changed", nodes[0], folder, "make")
            for number in range(0, arguments.files // 10, arguments.files // 100):
                require(nodes[0].port, "PUT", f"{OBJECTS}/file/{number % 7}-{number}", b"new")
            measure("10 files changed", nodes[0], folder, "make")
            measure("all compared", nodes[0], folder, "make", "--compare")
            measure("check", nodes[0], folder, "check")
        finally:
            stop_all(nodes)
        if not arguments.no_restore:
            with running_cluster(processes=1) as new:
                measure("restore", new.nodes[0], folder, "restore")


if __name__ == "__main__":
    main()
