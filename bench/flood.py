"""Measures how thousands of idle or stalled connections affect active clients.

A few clients write and read small and large objects, first alone, then alongside idle connections
and stalled uploads and downloads. Reports their latency and rejections, and the node's peak memory.
"""

import http.client
import random
import socket
import sys
import threading
import time
from dataclasses import dataclass, field

from bench.harness.clusters import scratch_folder
from bench.harness.nodes import Process, start_nodes, stop_all
from bench.harness.report import add_quick, make_parser, publish

BUCKET = "/v1/buckets/flood"
MIB = 1 << 20
LARGE = 64 * MIB
"""Size of the object that the stalled downloads ask for."""
SIZES = {"4 KiB": 4096, "1.5 MiB": 3 * MIB // 2}
CLIENTS = 2
"""Clients of each method and size."""
PAUSE_S = 0.02
SETTLE_S = 2.0
"""Seconds from the last stalled client to the first request that is measured."""


@dataclass
class Load:
    """The active clients. `waits` has the response times in seconds, by method and size."""

    port: int
    seconds: float
    waits: dict[tuple[str, str], list[float]] = field(default_factory=dict)
    faults: list[str] = field(default_factory=list)

    def run(self) -> None:
        """Run all clients and wait until they have finished."""
        self._until = time.monotonic() + self.seconds
        kinds = [(method, size) for method in ("PUT", "GET") for size in SIZES]
        threads = [
            threading.Thread(target=self._client, args=(*kind, number), daemon=True)
            for kind in kinds
            for number in range(CLIENTS)
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()

    def _client(self, method: str, size: str, number: int) -> None:
        path = f"{BUCKET}/objects/{SIZES[size]}-{number}"
        body = random.Random(number).randbytes(SIZES[size]) if method == "PUT" else None
        waits = self.waits.setdefault((method, size), [])
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=60)
        while time.monotonic() < self._until:
            began = time.monotonic()
            try:
                connection.request(method, path, body)
                response = connection.getresponse()
                told = response.read()
                if response.status not in (200, 300, 409):
                    self.faults.append(f"{method} {size}: {response.status} {told[:200]!r}")
            except OSError as error:
                self.faults.append(f"{method} {size}: {error!r}")
                connection.close()
            waits.append(time.monotonic() - began)
            time.sleep(PAUSE_S)


def hang_on(port: int, idle: int, uploads: int, downloads: int) -> list[socket.socket]:
    """Open the connections of all idle and stalled clients, and return them."""
    upload = f"PUT {BUCKET}/objects/stalled HTTP/1.1\r\nHost: n1\r\nContent-Length: {MIB}\r\n\r\n"
    download = f"GET {BUCKET}/objects/large HTTP/1.1\r\nHost: n1\r\n\r\n"
    kinds = [
        (uploads, upload.encode() + bytes(MIB - 1000)),
        (downloads, download.encode()),
        (idle, b""),
    ]
    held = []
    for count, data in kinds:
        for _ in range(count):
            client = socket.create_connection(("127.0.0.1", port), timeout=60)
            client.setblocking(False)
            held.append(client)
            if data:
                # The kernel may take only a part. That is fine, because the upload is to stall.
                client.send(data)
    return held


def row(name: str, load: Load, node: Process) -> str:
    """Return the table row of one load."""
    cells = []
    for waits in load.waits.values():
        ranked = sorted(waits)
        cells.append(f"{ranked[len(ranked) * 99 // 100] * 1000:.0f}")
    memory = node.memory()["VmHWM"] // MIB
    return f"| {name} | {' | '.join(cells)} | {len(load.faults)} | {memory} |"


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--nodes", type=int, default=1, help="nodes; all clients use the first")
    parser.add_argument("--idle", type=int, default=10_000)
    parser.add_argument("--uploads", type=int, default=1000)
    parser.add_argument("--downloads", type=int, default=1000)
    parser.add_argument("--seconds", type=float, default=15.0, help="length of each load")
    add_quick(parser, idle=100, uploads=10, downloads=10, seconds=1.0)
    arguments = parser.parse_args()
    with scratch_folder() as folder:
        nodes = start_nodes(folder, arguments.nodes)
        node = nodes[0]
        try:
            node.ask("PUT", BUCKET)
            node.ask("PUT", f"{BUCKET}/objects/large", random.Random(0).randbytes(LARGE))
            Load(node.port, 1.0).run()
            calm = Load(node.port, arguments.seconds)
            calm.run()
            table = [
                "| load | "
                + " | ".join(f"{method} {size}, p99 ms" for method, size in calm.waits)
                + " | refused | memory, MiB |",
                "| --- |" + " ---: |" * (len(calm.waits) + 2),
                row("alone", calm, node),
            ]
            counts = arguments.idle, arguments.uploads, arguments.downloads
            held = hang_on(node.port, *counts)
            time.sleep(SETTLE_S)
            hard = Load(node.port, arguments.seconds)
            hard.run()
            table.append(
                row("beside {} idle, {} uploads, {} downloads".format(*counts), hard, node)
            )
            for fault in hard.faults[:5]:
                print(fault, file=sys.stderr)
            for client in held:
                client.close()
        finally:
            stop_all(nodes)
    publish("\n".join(table), arguments.page, "flood")


if __name__ == "__main__":
    main()
