"""Measures client latency while one node is paused, like a suspended virtual machine.

Clients write and read 4 KiB objects through all nodes but the last (N=3, R=2, W=2, profile lan),
before and while the last is paused with SIGSTOP. Latency runs from the first request byte to the
end of the response. On five nodes, owner and non-owner coordinators are reported separately.
"""

from __future__ import annotations

import http.client
import json
import random
import sys
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from bench.harness.clusters import scratch_folder
from bench.harness.nodes import Process, start_nodes, stop_all
from bench.harness.report import make_parser, publish

CLIENTS = 2
"""Number of clients for each method and node."""
OBJECTS = 200
SIZE = 4096
PAUSE_S = 0.05
"""Seconds between two requests of a client. The load is light, so that no request waits for a
CPU."""
AFTER_S = 5.0
"""Seconds for which the load continues after the frozen node has woken up."""
PATIENCE_S = 60.0
"""Seconds after which a client gives up, in addition to the time of the freeze."""
LONG_S = 1.0
ROLES = {True: "an owner", False: "no owner"}


@dataclass(frozen=True)
class Wait:
    """A request and its response time."""

    method: str

    node: str
    """The node that received the request."""

    owner: bool
    """True if that node owns the object."""

    seconds: float

    fault: str
    """The error, or "" if the request succeeded."""


@dataclass
class Load:
    """The clients. `owners` has the names of each object's owners, by the object's path."""

    nodes: Sequence[Process]
    owners: dict[str, list[str]]
    seconds: float
    patience: float
    waits: list[Wait] = field(default_factory=list)

    def start(self) -> None:
        """Start all clients."""
        self._until = time.monotonic() + self.seconds
        self._threads = [
            threading.Thread(target=self._client, args=(node, method, number), daemon=True)
            for node in self.nodes
            for method in ("PUT", "GET")
            for number in range(CLIENTS)
        ]
        for thread in self._threads:
            thread.start()

    def result(self) -> list[Wait]:
        """Wait until every client has received its last answer. Return all requests."""
        for thread in self._threads:
            thread.join()
        return self.waits

    def _client(self, node: Process, method: str, number: int) -> None:
        rng = random.Random(f"{node.name} {method} {number}")
        paths = sorted(self.owners)
        while time.monotonic() < self._until:
            path = rng.choice(paths)
            body = rng.randbytes(SIZE) if method == "PUT" else None
            began = time.monotonic()
            fault = ask(node, method, path, body, self.patience)
            took = time.monotonic() - began
            self.waits.append(Wait(method, node.name, node.name in self.owners[path], took, fault))
            time.sleep(PAUSE_S)


def ask(node: Process, method: str, path: str, body: bytes | None, patience: float) -> str:
    """Send one request. Return the error, or "" if it succeeded."""
    connection = http.client.HTTPConnection("127.0.0.1", node.port, timeout=patience)
    try:
        connection.request(method, path, body)
        response = connection.getresponse()
        told = response.read()
    except OSError as error:
        return f"{method} {path}: {error!r}"
    finally:
        connection.close()
    # Concurrent writes may leave siblings, and the answer to a GET is then 300.
    return "" if response.status in (200, 300) else f"{method} {path}: {response.status} {told!r}"


def store(nodes: Sequence[Process]) -> dict[str, list[str]]:
    """Store the objects. Return the names of their owners, by the objects' paths."""
    nodes[0].ask("PUT", "/v1/buckets/freeze")
    owners = {}
    for number in range(OBJECTS):
        path = f"/v1/buckets/freeze/objects/{number}"
        status, told = nodes[0].ask("PUT", path, b"x" * SIZE)
        if status != 200:
            raise SystemExit(f"Cannot store an object: {status} {told!r}")
        ring = json.loads(nodes[0].ask("GET", f"/v1/ring/freeze/{number}")[1])
        owners[path] = ring["preference"]
    return owners


def measure(folder: Path, count: int, seconds: float) -> tuple[list[Wait], list[Wait]]:
    """Return the requests while all nodes ran, and those while the last one was frozen."""
    nodes = start_nodes(folder, count)
    frozen = nodes[-1]
    try:
        owners = store(nodes)
        calm = Load(nodes[:-1], owners, seconds, PATIENCE_S)
        calm.start()
        before = calm.result()
        load = Load(nodes[:-1], owners, seconds + AFTER_S, seconds + PATIENCE_S)
        frozen.freeze()
        try:
            load.start()
            time.sleep(seconds)
        finally:
            frozen.thaw()
        return before, load.result()
    finally:
        stop_all(nodes)


def rows(count: int, before: Sequence[Wait], during: Sequence[Wait]) -> list[str]:
    """Return the table rows for a cluster of `count` nodes, by method and kind of node."""
    found = []
    for method in ("PUT", "GET"):
        for owner, role in ROLES.items():
            calm, hard = (
                [wait for wait in waits if (wait.method, wait.owner) == (method, owner)]
                for waits in (before, during)
            )
            if not calm or not hard:
                continue
            longest = max(hard, key=lambda wait: wait.seconds)
            faults = [wait.fault for wait in hard if wait.fault]
            if faults:
                print(f"{len(faults)} errors, the first: {faults[0]}", file=sys.stderr)
            found.append(
                f"| {count} | {method} | {role} | {max(w.seconds for w in calm) * 1000:.0f} "
                f"| {longest.seconds * 1000:.0f} | {longest.node} "
                f"| {sum(w.seconds > LONG_S for w in hard)} | {len(hard)} | {len(faults)} |"
            )
    return found


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument(
        "--nodes", type=int, nargs="+", default=[3, 5], help="numbers of nodes to test"
    )
    parser.add_argument("--seconds", type=float, default=10.0, help="how long the node is frozen")
    arguments = parser.parse_args()
    table = [
        f"Frozen for {arguments.seconds:g} s.\n",
        "| nodes | request | sent to | longest before, ms | longest, ms | through "
        "| over 1 s | of | errors |",
        "| ---: | --- | --- | ---: | ---: | --- | ---: | ---: | ---: |",
    ]
    for count in arguments.nodes:
        with scratch_folder() as folder:
            table += rows(count, *measure(folder, count, arguments.seconds))
    publish("\n".join(table), arguments.page, "freeze")


if __name__ == "__main__":
    main()
