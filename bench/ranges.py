"""Measures range reads and HEAD on a 256 MiB and a 20 GiB file, on three nodes.

To avoid a long upload, the large file's record is written directly, and references the small file's
chunks 80 times. One client sends the requests and verifies each range.
"""

from __future__ import annotations

import http.client
import random
import time
from pathlib import Path
from statistics import median

from msgspec.structs import replace

from bench.harness.nodes import KIB, MIB, describe_machine, metric, stop_all, wait_until
from bench.harness.report import format_table, make_parser, publish
from bench.harness.s3_jobs import Price
from bench.harness.stores import Store, running_store
from dynamo.kernel.storage.disk.chunks import FileChunks
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.records.row_keys import BASE_BYTES
from dynamo.runtime.worker_threads import run_inline
from tests.support.disk import build_records, now

SMALL, RANGE = 256 * MIB, 16 * KIB
FILES = {"256MiB": 1, "20GiB": 80}
"""The files, and how often each has the uploaded bytes."""


def add_long_file(data_dir: Path) -> None:
    """Store the larger file in the data directory of a stopped node."""
    engine, (short, long) = LmdbEngine(data_dir / "store"), FILES
    records = build_records(engine, FileChunks(data_dir / "chunks", run_inline))
    row = next(row for row in engine.view().keys("records", b"") if row.endswith(short.encode()))
    record, times = records.read(row[:BASE_BYTES], short.encode()), FILES[long]
    version = replace(
        record.versions[0], size=SMALL * times, chunks=record.versions[0].chunks * times
    )
    now(records.merge(row[:BASE_BYTES], long.encode(), replace(record, versions=(version,))))
    engine.close()


def measure(store: Store, method: str, key: str, body: bytes, count: int) -> Price:
    """Send `count` requests, each GET for a range at a random place."""
    connection, link = http.client.HTTPConnection(store.host), store.link(method, key)
    cpu, began = store.cpu(), time.monotonic()
    for _ in range(count):
        at = random.randrange(SMALL - RANGE)
        start = at + SMALL * random.randrange(FILES[key])
        wanted = {"Range": f"bytes={start}-{start + RANGE - 1}"} if method == "GET" else {}
        connection.request(method, link, headers=wanted)
        answer = connection.getresponse()
        if answer.read() != (body[at : at + RANGE] if wanted else b"") or answer.status > 299:
            raise SystemExit(f"A {method} of {key} has got a wrong answer: {answer.status}.")
    connection.close()
    return Price((time.monotonic() - began) / count * 1e3, (store.cpu() - cpu) / count * 1e3)


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--requests", type=int, default=1000)
    given, body = parser.parse_args(), b"".join(random.randbytes(MIB) for _ in range(SMALL // MIB))
    prices: dict[tuple[str, str], list[Price]] = {}
    with running_store("ours") as store:
        store.ask("PUT", next(iter(FILES)), body)
        wait_until("all copies", lambda: metric(store.servers, "dynamo_objects") == 6, 60)
        stop_all(store.servers)
        for node in store.servers:
            add_long_file(node.log.with_suffix(""))
            node.start()
        for node in store.servers:
            node.wait("/readyz", [200])
        for _ in range(given.rounds):
            for case in [(method, key) for method in ("GET", "HEAD") for key in FILES]:
                prices.setdefault(case, []).append(measure(store, *case, body, given.requests))
    rows = [
        [
            what,
            *(
                "{:.2f} ({:.2f})".format(*map(median, zip(*prices[method, key], strict=True)))
                for key in FILES
            ),
        ]
        for method, what in (("GET", "a range of 16 KiB"), ("HEAD", "HEAD"))
    ]
    table = format_table(["ms: wall (CPU)", "256 MiB", "20 GiB"], rows)
    publish(f"{describe_machine()}.\n\n{table}", given.page, "ranges")


if __name__ == "__main__":
    main()
