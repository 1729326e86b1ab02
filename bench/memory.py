"""Compares actual memory use with `limits.memory_bytes`.

Three nodes with TLS and a small limit serve many concurrent large uploads and downloads, which
retry on 503. Meanwhile, one node goes through hinted handoff and then disk recovery.

Reports the peak growth of a node's anonymous memory over idle, which includes unbudgeted memory
such as OpenSSL buffers and heap fragmentation.
"""

import json
import os
import shutil
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count
from pathlib import Path

from bench.harness.clusters import scratch_folder
from bench.harness.nodes import MIB, ROOT, Process, ask, start_nodes, stop_all, wait_until
from bench.harness.report import add_quick, format_table, make_parser, publish, say, verdict

SAMPLE_S = 0.02
TRIES = 60
SHIFTS_MAX = 100_000


class Clients:
    """Some clients, each of which uploads a new file and downloads an earlier one."""

    def __init__(self, number: int, size: int) -> None:
        self._number, self._size = number, size
        self._bytes = os.urandom(size + SHIFTS_MAX)
        self._names = count()
        self.stored: list[int] = []
        self.retries = 0

    def run(self, nodes: Sequence[Process]) -> None:
        """Let all of them do that at once."""
        earlier = self.stored[-self._number :]
        with ThreadPoolExecutor(2 * self._number) as pool:
            work = [
                pool.submit(self._upload, nodes[at % len(nodes)], next(self._names))
                for at in range(self._number)
            ]
            work += [pool.submit(self._download, nodes[n % len(nodes)], n) for n in earlier]
        for each in work:
            each.result()

    def _upload(self, node: Process, name: int) -> None:
        self._ask(node, "PUT", name, self._content(name))
        self.stored.append(name)

    def _download(self, node: Process, name: int) -> None:
        if self._ask(node, "GET", name, None) != self._content(name):
            raise SystemExit(f"The file {name} has other bytes.")

    def _content(self, name: int) -> bytes:
        return self._bytes[name : name + self._size]  # So no two files share a chunk.

    def _ask(self, node: Process, method: str, name: int, body: bytes | None) -> bytes:
        path = f"/v1/buckets/bench/objects/{name}"
        for _ in range(TRIES):
            status, answer = ask(node.port, method, path, body, tls=True, timeout_s=120)
            if 200 <= status < 300:
                return answer
            self.retries += 1
            time.sleep(1)
        raise SystemExit(f"{method} {path} has failed: {status} {answer!r}")


def measure_peaks(nodes: Sequence[Process], work: Callable[[], object]) -> list[int]:
    """Return the most anonymous memory that each node has had during some work."""
    peaks, is_done = [0] * len(nodes), threading.Event()

    def sample() -> None:
        while not is_done.wait(SAMPLE_S):
            for at, node in enumerate(nodes):
                with suppress(OSError, KeyError):  # The node may be down.
                    peaks[at] = max(peaks[at], node.memory()["RssAnon"])

    thread = threading.Thread(target=sample)
    thread.start()
    try:
        work()
    finally:
        is_done.set()
        thread.join()
    return peaks


def has_all(node: Process, files: int) -> bool:
    members = json.loads(node.require("GET", "/v1/cluster"))["members"]
    (own,) = (member for member in members if member["name"] == node.name)
    return own["objects"] >= files and not own["refill"]


def play(folder: Path, nodes: Sequence[Process], clients: Clients) -> list[tuple[str, ...]]:
    """Run the phases. Return a row for each, which ends with the growth of each node in MiB."""
    *others, last = nodes

    def bring_back() -> None:
        last.restart()
        clients.run(others)
        wait_until("it has all files", lambda: has_all(last, len(clients.stored)), 600, 0.5)

    def miss_files() -> None:
        last.kill()
        clients.run(others)
        bring_back()

    def lose_disk() -> None:
        last.kill()
        shutil.rmtree(folder / last.name)
        bring_back()

    idle, rows = [node.memory()["RssAnon"] for node in nodes], []
    for name, work in (
        ("uploads through one node", lambda: clients.run(nodes[:1])),
        ("uploads, downloads and handoff", miss_files),
        ("uploads, downloads and a refill", lose_disk),
    ):
        began, clients.retries = time.monotonic(), 0
        peaks = measure_peaks(nodes, work)
        grown = (f"{(peak - before) / MIB:.0f}" for peak, before in zip(peaks, idle, strict=True))
        rows.append((name, f"{time.monotonic() - began:.0f}", str(clients.retries), *grown))
    return rows


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--limit-mib", type=int, default=64)
    parser.add_argument("--clients", type=int, default=32)
    parser.add_argument("--mib", type=int, default=4, help="the size of each file")
    parser.add_argument("--tree", type=Path, default=ROOT, help="the folder with the nodes' code")
    add_quick(parser, clients=4, mib=2)
    options = parser.parse_args()
    limit = options.limit_mib
    with scratch_folder() as folder:
        settings = f"limits: {{memory_bytes: {limit}MiB}}\n"
        nodes = start_nodes(folder, more=settings, tree=options.tree, tls=True, processes=1)
        try:
            nodes[0].require("PUT", "/v1/buckets/bench")
            rows = play(folder, nodes, Clients(options.clients, options.mib * MIB))
        finally:
            stop_all(nodes)
    title = f"{options.clients} clients, files of {options.mib} MiB"
    table = format_table((title, "s", "retries", *(f"{node.name}, MiB" for node in nodes)), rows)
    is_within = all(int(grown) <= limit for row in rows for grown in row[3:])
    say(f"Within {limit} MiB: {verdict(is_within)}")
    publish(table, options.page, "memory")


if __name__ == "__main__":
    main()
