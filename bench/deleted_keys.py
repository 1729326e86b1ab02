"""Measures how s3fs, PyArrow and Dask find a directory behind many deleted keys.

The deleted keys are written directly into three stopped nodes' stores, without the indexes, so no
tombstone is purged. The benchmark fails unless each client finds the directory, and Dask's
overwrite leaves only the new rows. It needs `pip install 's3fs>=2025' 'dask[dataframe]'`.
"""

import os
from collections.abc import Iterator
from importlib import import_module
from itertools import product
from pathlib import Path

from bench.folders import pause_tasks
from bench.harness.clusters import scratch_folder
from bench.harness.nodes import ROOT, free_port, require, start_nodes, stop_all
from bench.harness.report import add_quick, format_table, make_parser, publish, say
from dynamo.features.versioning.rules.file_versions import make_delete_marker
from dynamo.kernel.model.formats.versions import make_version_id, record_key
from dynamo.kernel.model.record import Record, make_draft
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.disk.transaction import sole_outcome
from dynamo.kernel.storage.records.record_rows import RECORDS
from dynamo.kernel.storage.records.row_keys import BASE_BYTES
from dynamo.kernel.storage.row_codec import RECORD_ROWS

TABLE = "bench/table"
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"

FILE = Record().put(make_draft(write=b"file", size=0, etag="0" * 32), actor="bench", stamp=1)
MARKER = Record().put(make_delete_marker(b"marker"), actor="bench", stamp=2)
HISTORIES = {
    "delete markers": {make_version_id(2, 0): MARKER, make_version_id(1, 0): FILE},
    "tombstones": {"null": FILE.put(None, actor="bench", stamp=2, latest=True)},
}
"""The records of one deleted file, by version id."""


def fill(store: Path, history: str, count: int) -> None:
    """Store deleted files that sort before the table's live ones."""
    engine = LmdbEngine(store)
    bucket_id = next(engine.view().keys(RECORDS, b""))[:BASE_BYTES]

    def put_all(txn: Transaction) -> None:
        for number in range(count):
            for version_id, record in HISTORIES[history].items():
                row = bucket_id + record_key(f"table/2025/{number:07}", version_id).encode()
                txn.put(RECORDS, row, RECORD_ROWS[RECORDS].encode(row, record))

    sole_outcome(engine.commit([put_all]))
    engine.close()


class Clients:
    """The three clients of one S3 port. Each check returns True if its result is correct."""

    def __init__(self, port: int) -> None:
        self._url = f"http://127.0.0.1:{port}"
        self._dask = import_module("dask.dataframe")
        self._options = {
            "anon": True,
            "endpoint_url": self._url,
            "use_listings_cache": False,
            "config_kwargs": {"read_timeout": 300},
        }

    def write_table(self, rows: list[int]) -> None:
        """Overwrite the table, with one file per row."""
        frame = self._dask.from_dict({"row": rows}, npartitions=len(rows))
        frame.to_parquet(f"s3://{TABLE}", overwrite=True, storage_options=self._options)

    def check_s3fs(self) -> bool:
        return bool(import_module("s3fs").S3FileSystem(**self._options).exists(TABLE))

    def check_pyarrow(self) -> bool:
        arrow = import_module("pyarrow.fs")
        files = arrow.S3FileSystem(
            anonymous=True, endpoint_override=self._url, region="us-east-1", request_timeout=300
        )
        return bool(files.get_file_info(TABLE).type == arrow.FileType.Directory)

    def check_dask(self) -> bool:
        self.write_table([4])
        frame = self._dask.read_parquet(f"s3://{TABLE}", storage_options=self._options)
        return list(frame.compute()["row"]) == [4]


def measure(folder: Path, tree: Path, history: str, count: int) -> Iterator[str]:
    """Yield the nodes' CPU seconds for each client. Only the first finds their caches empty."""
    ports = [free_port() for _ in range(3)]
    nodes = start_nodes(folder, tree=tree, s3_ports=ports, processes=1)
    try:
        require(ports[0], "PUT", "/bench")
        if history == "delete markers":
            require(ports[0], "PUT", "/bench?versioning", VERSIONING)
        clients = Clients(ports[0])
        clients.write_table([1, 2, 3])
        nodes[0].require("PUT", "/v1/buckets/bench/objects/other?w=3", "content")
        stop_all(nodes)
        for node in nodes:
            fill(folder / node.name / "store", history, count)
        for node in nodes:
            node.start()
        for node in nodes:
            node.wait("/v1/buckets/bench/objects?prefix=other&r=3", [200])
            pause_tasks(node)
        for check in (clients.check_s3fs, clients.check_pyarrow, clients.check_dask):
            before = sum(node.cpu() for node in nodes)
            if not check():
                raise SystemExit(f"{check.__name__} got a wrong result behind {history}.")
            yield f"{sum(node.cpu() for node in nodes) - before:.2f}"
    finally:
        stop_all(nodes)


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--against", type=Path, help="a folder with the code of another release")
    add_quick(parser, keys=2000)
    options = parser.parse_args()
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    trees = {"this release": ROOT}
    if options.against:
        trees[options.against.name] = options.against.resolve()
    rows = []
    for history, (name, tree) in product(HISTORIES, trees.items()):
        say(f"Measuring {name} behind {history}")
        with scratch_folder() as folder:
            seconds = list(measure(folder, tree, history, options.keys))
        rows.append((f"{options.keys:,} {history}", name, *seconds))
    head = ("Behind", "Code", "s3fs, CPU s", "then PyArrow", "then Dask overwrite and read")
    publish(format_table(head, rows, labels=2), options.page, "deleted-keys")


if __name__ == "__main__":
    main()
