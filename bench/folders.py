"""Measures listing 100 common prefixes as the object count grows. The cost should be constant.

Records are written directly into three stopped nodes' stores, without the indexes, which listings
do not use.
"""

from __future__ import annotations

import json
import statistics
import time
from functools import partial
from pathlib import Path

from bench.harness.clusters import scratch_folder
from bench.harness.nodes import Process, start_nodes, stop_all
from bench.harness.report import format_table, make_parser, publish, say
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.records.record_rows import RECORDS
from dynamo.kernel.storage.records.row_keys import BASE_BYTES
from dynamo.kernel.storage.row_codec import RECORD_ROWS

OBJECTS = "/v1/buckets/bench/objects"
FOLDERS, PAGES = 100, 200


def fill(store: Path, files: int) -> None:
    """Store the first record of a store under so many names, spread over all folders."""
    engine, codec = LmdbEngine(store), RECORD_ROWS[RECORDS]
    first, data = next(engine.view().scan(RECORDS, b""))
    record = codec.decode(first, data)

    def put_all(txn: Transaction, folder: int) -> None:
        for number in range(files // FOLDERS):
            row = b"%b%03d/%07d" % (first[:BASE_BYTES], folder, number)
            txn.put(RECORDS, row, codec.encode(row, record))

    for folder in range(FOLDERS):
        (failure,) = engine.commit([partial(put_all, folder=folder)])
        if failure is not None:
            raise failure
    engine.close()


def pause_tasks(node: Process) -> None:
    """Pause the background work, which goes through the whole store after a start."""
    for task in json.loads(node.require("GET", "/v1/background"))["tasks"]:
        node.require("POST", f"/v1/background/{task['name']}/pause")


def time_pages(node: Process) -> float:
    """Return the median of the seconds that a page takes."""
    times = []
    for _ in range(PAGES):
        began = time.perf_counter()
        page = node.require("GET", f"{OBJECTS}?delimiter=/")
        times.append(time.perf_counter() - began)
        if len(json.loads(page)["prefixes"]) != FOLDERS:
            raise SystemExit("A page lacks some folders.")
    return statistics.median(times)


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--files", type=int, nargs="+", default=[10_000, 1_000_000])
    options, rows = parser.parse_args(), []
    with scratch_folder() as folder:
        nodes = start_nodes(folder)
        try:
            nodes[0].require("PUT", "/v1/buckets/bench")
            nodes[0].require("PUT", f"{OBJECTS}/000/0000000?w=3", "content")
            for files in sorted(options.files):
                say(f"Writing {files:,} files")
                stop_all(nodes)
                for node in nodes:
                    fill(folder / node.name / "store", files)
                for node in nodes:
                    node.start()
                for node in nodes:
                    node.wait(f"{OBJECTS}?delimiter=/&r=3", [200])
                    pause_tasks(node)
                before = sum(node.cpu() for node in nodes)
                wall = time_pages(nodes[0])
                cpu = (sum(node.cpu() for node in nodes) - before) / PAGES
                rows.append((f"{files:,}", f"{wall * 1000:.1f}", f"{cpu * 1000:.1f}"))
        finally:
            stop_all(nodes)
    publish(format_table(("Files", "Wall, ms", "CPU, ms"), rows), options.page, "folders")


if __name__ == "__main__":
    main()
