"""Measures listing 100 folders or 1,000 files as the bucket grows. The cost should be constant.

Records are written directly into three stopped nodes' stores, without the indexes, which listings
do not use.
"""

from __future__ import annotations

import json
import random
import statistics
import time
from collections.abc import Sequence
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
FOLDERS, PAGES, PAGE_FILES = 100, 300, 1000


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


def time_pages(
    nodes: Sequence[Process], queries: Sequence[str], field: str, size: int
) -> list[str]:
    """Return the median wall time and the mean CPU time of a page with `size` entries, in ms."""
    times = []
    cpu_s = sum(node.cpu() for node in nodes)
    for query in queries:
        began = time.perf_counter()
        page = nodes[0].require("GET", f"{OBJECTS}?{query}")
        times.append(time.perf_counter() - began)
        if len(json.loads(page)[field]) != size:
            raise SystemExit(f"The page for {query} is not full.")
    cpu_s = (sum(node.cpu() for node in nodes) - cpu_s) / len(queries)
    return [f"{statistics.median(times) * 1000:.1f}", f"{cpu_s * 1000:.1f}"]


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
                folder_cells = time_pages(nodes, ["delimiter=/"] * PAGES, "prefixes", FOLDERS)
                starts = random.choices(range(FOLDERS - 1 - FOLDERS * PAGE_FILES // files), k=PAGES)
                queries = [
                    f"start_after={start:03}/{random.randrange(files // FOLDERS):07}"
                    for start in starts
                ]
                file_cells = time_pages(nodes, queries, "objects", PAGE_FILES)
                rows.append((f"{files:,}", *folder_cells, *file_cells))
        finally:
            stop_all(nodes)
    head = "Files", "100 folders: wall, ms", "CPU, ms", "1,000 files: wall, ms", "CPU, ms"
    publish(format_table(head, rows), options.page, "folders")


if __name__ == "__main__":
    main()
