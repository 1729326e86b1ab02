"""Measures listing 100 folders or 1,000 files as the bucket grows. The cost should be constant.

Records are written directly into three stopped nodes' stores, without the indexes, which listings
do not use. Each size has its own cluster, and the clusters take turns.
"""

import json
import random
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import product
from pathlib import Path

from bench.harness.clusters import running_cluster
from bench.harness.nodes import Process, stop_all
from bench.harness.report import add_quick, format_range, format_table, make_parser, publish, say
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.records.record_rows import RECORDS
from dynamo.kernel.storage.records.row_keys import BASE_BYTES
from dynamo.kernel.storage.row_codec import RECORD_ROWS

OBJECTS = "/v1/buckets/bench/objects"
FOLDERS, PAGES, PAGE_FILES, TURNS = 100, 50, 1000, 10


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


@contextmanager
def filled_cluster(files: int) -> Iterator[list[Process]]:
    say(f"Writing {files:,} files")
    with running_cluster() as cluster:
        nodes = cluster.nodes
        nodes[0].require("PUT", "/v1/buckets/bench")
        nodes[0].require("PUT", f"{OBJECTS}/000/0000000?w=3", "content")
        stop_all(nodes)
        for node in nodes:
            fill(node.log.parent / node.name / "store", files)
        for node in nodes:
            node.start()
        for node in nodes:
            node.wait(f"{OBJECTS}?delimiter=/&r=3", [200])
            pause_tasks(node)
        yield nodes


def draw_file_query(files: int) -> str:
    """Return the query for a full page of files at a random place."""
    folder = random.randrange(FOLDERS - 1 - FOLDERS * PAGE_FILES // files)
    return f"start_after={folder:03}/{random.randrange(files // FOLDERS):07}"


def measure_cpu_ms(
    nodes: Sequence[Process], queries: Sequence[str], field: str, size: int
) -> float:
    """Return the CPU time of a page, which must have `size` entries in `field`."""
    cpu_s = sum(node.cpu() for node in nodes)
    for query in queries:
        if len(json.loads(nodes[0].require("GET", f"{OBJECTS}?{query}"))[field]) != size:
            raise SystemExit(f"The page for {query} is not full.")
    return (sum(node.cpu() for node in nodes) - cpu_s) / len(queries) * 1e3


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--files", type=int, nargs="+", default=[10_000, 1_000_000])
    add_quick(parser, files=[10_000])
    options = parser.parse_args()
    with ExitStack() as stack:
        clusters = {files: stack.enter_context(filled_cluster(files)) for files in options.files}
        folder_ms: dict[int, list[float]] = {files: [] for files in clusters}
        file_ms: dict[int, list[float]] = {files: [] for files in clusters}
        for _, (files, nodes) in product(range(TURNS), clusters.items()):
            queries = ["delimiter=/"] * PAGES
            folder_ms[files].append(measure_cpu_ms(nodes, queries, "prefixes", FOLDERS))
            queries = [draw_file_query(files) for _ in range(PAGES)]
            file_ms[files].append(measure_cpu_ms(nodes, queries, "objects", PAGE_FILES))
    rows = [
        (f"{files:,}", format_range(folder_ms[files]), format_range(file_ms[files]))
        for files in clusters
    ]
    table = format_table(("CPU ms with so many files", "100 folders", "1,000 files"), rows)
    publish(table, options.page, "folders")


if __name__ == "__main__":
    main()
