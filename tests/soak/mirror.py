"""Measures whether a second cluster is equal to the first after writes during which nodes die.

    python -m tests.soak.mirror [--writes 10000] [--store URL]

Clients write and delete through S3 while the nodes of the first cluster are killed in turn. The
time counts from the last write until the other side lists the same files with the same ETags. Then
the content of each file is compared. `--store` is an S3 store on 127.0.0.1 that needs no key, in
place of a second cluster of three nodes.
"""

from __future__ import annotations

import argparse
import json
import signal
import sys
import tempfile
import urllib.request
from collections.abc import Sequence
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from bench.events import CATCH_UP_S, list_files, require, time_until, write_under_kills
from bench.harness.nodes import Process, free_port, start_nodes, stop_all

BUCKET = "mirrored"


def send_json(node: Process, method: str, path: str, content: Any) -> None:
    url, kind = f"http://127.0.0.1:{node.port}{path}", {"Content-Type": "application/json"}
    request = urllib.request.Request(url, json.dumps(content).encode(), kind, method=method)
    urllib.request.urlopen(request, timeout=30).close()


def measure(nodes: Sequence[Process], s3_ports: Sequence[int], far_port: int, writes: int) -> None:
    require(s3_ports[0], "PUT", f"/{BUCKET}")
    send_json(nodes[0], "PUT", "/v1/remotes/far", {"url": f"http://127.0.0.1:{far_port}"})
    send_json(nodes[0], "POST", f"/v1/buckets/{BUCKET}/mirrors", {"remote": "far"})
    kills, ended = write_under_kills(nodes, s3_ports, BUCKET, writes)
    files = list_files(s3_ports[0], BUCKET)
    seconds = time_until(lambda: list_files(far_port, BUCKET) == files, ended, "the mirror")
    for path in (f"/{BUCKET}/{key}" for key in files):
        if require(far_port, "GET", path) != require(s3_ports[0], "GET", path):
            raise SystemExit(f"MISSED: the copy of {path} has another content.")
    print(
        f"{writes} writes and deletes, {kills} kills: the other side had all {len(files)} files, "
        f"and no others, at most {seconds:.1f} s after the last write "
        f"({'ok' if seconds <= CATCH_UP_S else 'MISSED'})."
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--writes", type=int, default=10_000)
    parser.add_argument("--store", metavar="URL")
    arguments = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    s3_ports, far_ports = [free_port() for _ in range(3)], [free_port() for _ in range(3)]
    with tempfile.TemporaryDirectory(prefix="dynamo-mirror-") as name:
        first, second = Path(name), Path(name, "second")
        nodes, far_nodes = start_nodes(first, s3_ports=s3_ports), list[Process]()
        try:
            if arguments.store is None:
                second.mkdir()
                far_nodes = start_nodes(second, s3_ports=far_ports)
            far_port = urlsplit(arguments.store or "").port or far_ports[0]
            measure(nodes, s3_ports, far_port, arguments.writes)
        finally:
            stop_all([*nodes, *far_nodes])


if __name__ == "__main__":
    main()
