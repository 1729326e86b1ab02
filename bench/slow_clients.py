"""Checks that slow transfers survive a shortage of memory.

Many clients download or upload at a fixed rate through one process with a small
`limits.memory_bytes`. Each must finish, or be refused before its first byte. Reports the peak
growth of the node's anonymous memory.
"""

from __future__ import annotations

import http.client
import os
import socket
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path

from bench.harness.clusters import scratch_folder
from bench.harness.nodes import MIB, ROOT, Process, require, start_nodes, stop_all
from bench.harness.report import format_table, make_parser, publish, say, verdict
from bench.memory import measure_peaks

BUCKET = "/v1/buckets/bench"
STEP_S = 0.25
TIMEOUT_S = 120
OUTCOMES = ("finished", "refused", "cut off")


def download(port: int, content: bytes, step_bytes: int, number: int) -> str:
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)) as connection:
        connection.request("GET", f"{BUCKET}/objects/film")
        response = connection.getresponse()
        if response.status == 503:
            return "refused"
        for offset in range(0, len(content), step_bytes):
            if response.read(step_bytes) != content[offset : offset + step_bytes]:
                return "cut off"
            time.sleep(STEP_S)
    return "finished"


def upload(port: int, content: bytes, step_bytes: int, number: int) -> str:
    head = (
        f"PUT {BUCKET}/objects/{number} HTTP/1.1\r\nHost: 127.0.0.1\r\n"
        f"Content-Length: {len(content)}\r\nExpect: 100-continue\r\n\r\n"
    )
    with socket.create_connection(("127.0.0.1", port), TIMEOUT_S) as sock:
        sock.sendall(head.encode())
        if sock.recv(4096).startswith(b"HTTP/1.1 503"):
            return "refused"
        for offset in range(0, len(content), step_bytes):
            sock.sendall(content[offset : offset + step_bytes])
            time.sleep(STEP_S)
        return "finished" if sock.recv(4096).startswith(b"HTTP/1.1 20") else "cut off"


def measure(node: Process, transfer: Callable[[int], str], clients: int) -> list[int]:
    """Return the count of each outcome, the seconds, and the node's peak memory in bytes."""
    outcomes = Counter[str]()

    def run_client(number: int) -> str:
        try:
            return transfer(number)
        except (OSError, http.client.HTTPException):
            return "cut off"

    began = time.monotonic()
    with ThreadPoolExecutor(clients) as pool:
        [peak] = measure_peaks(
            [node], lambda: outcomes.update(pool.map(run_client, range(clients)))
        )
    return [*(outcomes[name] for name in OUTCOMES), round(time.monotonic() - began), peak]


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--limit-mib", type=int, default=32)
    parser.add_argument("--clients", type=int, nargs="+", default=[30, 300])
    parser.add_argument("--mib", type=int, default=8, help="the size of the file")
    parser.add_argument("--rate", type=int, default=400_000, help="bytes per second and client")
    parser.add_argument("--tree", type=Path, default=ROOT, help="the folder with the node's code")
    options = parser.parse_args()
    content = os.urandom(options.mib * MIB)
    rows = []
    with scratch_folder() as folder:
        settings = f"limits: {{memory_bytes: {options.limit_mib}MiB}}\n"
        [node] = start_nodes(folder, 1, settings, tree=options.tree, processes=1)
        try:
            node.require("PUT", BUCKET)
            idle = node.memory()["RssAnon"]
            require(node.port, "PUT", f"{BUCKET}/objects/film", content)
            for kind in (download, upload):
                transfer = partial(kind, node.port, content, int(options.rate * STEP_S))
                for clients in options.clients:
                    *figures, peak = measure(node, transfer, clients)
                    rows.append((f"{clients} {kind.__name__}s", *figures, (peak - idle) // MIB))
        finally:
            stop_all([node])
    head = ("", *OUTCOMES, "s", "growth, MiB")
    say(f"None is cut off: {verdict(not any(row[head.index('cut off')] for row in rows))}")
    publish(format_table(head, rows), options.page, "slow_clients")


if __name__ == "__main__":
    main()
