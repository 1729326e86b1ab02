"""Measures the compaction of a node's database, and the longest request meanwhile.

The files' records and index rows are written directly into a stopped node's store, and a fifth is
deleted. One client then alternates PUTs and GETs, during the compaction and for up to 20 s after.
"""

import time
from collections.abc import Callable
from contextlib import closing
from itertools import count
from pathlib import Path

from bench.folders import pause_tasks
from bench.harness.clusters import running_cluster
from bench.harness.nodes import Process
from bench.harness.report import add_quick, format_table, make_parser, publish, say
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.disk.transaction import sole_outcome
from dynamo.kernel.storage.records.key_index import PLACES, index_row
from dynamo.kernel.storage.records.record_rows import RECORDS
from dynamo.kernel.storage.records.row_keys import BASE_BYTES
from dynamo.kernel.storage.row_codec import FORMAT, RECORD_ROWS

OBJECTS = "/v1/buckets/bench/objects"
FILE_BYTES = 200
ROWS_PER_COMMIT = 50_000


def fill(store: Path, files: int) -> None:
    """Store the first record under so many names, and leave the pages of a quarter more unused."""
    with closing(LmdbEngine(store)) as engine:
        first, data = next(engine.view().scan(RECORDS, b""))
        bucket_id, record = first[:BASE_BYTES], RECORD_ROWS[RECORDS].decode(first, data)

        def put_record(txn: Transaction, key: bytes) -> None:
            txn.put(RECORDS, bucket_id + key, RECORD_ROWS[RECORDS].encode(bucket_id + key, record))

        def commit_all(write: Callable[[Transaction, bytes], None], keys: list[bytes]) -> None:
            for start in range(0, len(keys), ROWS_PER_COMMIT):
                batch = keys[start : start + ROWS_PER_COMMIT]
                sole_outcome(
                    engine.commit([lambda txn, batch=batch: [write(txn, k) for k in batch]])
                )

        keys = [b"old/%09d" % number for number in range(files + files // 4)]
        commit_all(put_record, keys)
        index_rows = sorted(index_row(bucket_id, key) for key in keys[:files])
        commit_all(lambda txn, row: txn.put(PLACES, row, FORMAT + bytes(8)), index_rows)
        commit_all(lambda txn, key: txn.delete(RECORDS, bucket_id + key), keys[files:])


def measure_longest_ms(node: Process, is_over: Callable[[], bool]) -> tuple[float, float]:
    """Return the duration of the longest PUT and of the longest GET."""
    longest = {"PUT": 0.0, "GET": 0.0}
    for number in count():
        for method in longest:
            began = time.monotonic()
            node.require(method, f"{OBJECTS}/new/{number % 1000}", "x" if method == "PUT" else None)
            longest[method] = max(longest[method], 1e3 * (time.monotonic() - began))
        if is_over():
            break
    return longest["PUT"], longest["GET"]


def measure(files: int, tls: bool) -> list[str]:
    with running_cluster(1, tls=tls, processes=1) as cluster:
        (node,) = cluster.nodes
        data_file = Path(node.log.parent, node.name, "store", "data.mdb")
        node.require("PUT", "/v1/buckets/bench")
        node.require("PUT", f"{OBJECTS}/first", "x" * (FILE_BYTES - 2))  # JSON adds two quotes.
        node.stop()
        say(f"Writing {files:,} files")
        fill(data_file.parent, files)
        node.restart()
        pause_tasks(node)
        old_bytes = data_file.stat().st_size
        began = time.monotonic()
        node.require("POST", "/v1/background/compaction/hurry")
        during = measure_longest_ms(node, lambda: "Compacted the database" in node.log_text())
        seconds = time.monotonic() - began
        sizes = f"{old_bytes / 1e6:,.0f} to {data_file.stat().st_size / 1e6:,.0f}"
        deadline = time.monotonic() + min(seconds, 20)
        after = measure_longest_ms(node, lambda: time.monotonic() > deadline)
    pairs = (f"{first:.0f} / {second:.0f}" for first, second in zip(during, after, strict=True))
    return [f"{files:,}", sizes, f"{seconds:.1f}", *pairs]


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--files", type=int, nargs="+", default=[1_000_000, 10_000_000])
    parser.add_argument("--tls", action="store_true")
    add_quick(parser, files=[100_000])
    options = parser.parse_args()
    head = ("Files", "MB", "Seconds", "Longest PUT during / after, ms", "Longest GET")
    rows = [measure(files, options.tls) for files in options.files]
    publish(format_table(head, rows), options.page, "compaction")


if __name__ == "__main__":
    main()
