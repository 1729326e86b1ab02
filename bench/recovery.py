"""Compares with MinIO how soon an emptied server has its files again.

Each store has three servers with their defaults. The third is killed, emptied and started again,
while a client reads small files from the first. MinIO has half as many bytes to recover.
`make bench NAME=peers ARGS=--help` explains how to install it.
"""

import argparse
import asyncio
import os
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import repeat
from pathlib import Path
from typing import NamedTuple

from bench.harness.fixed_rate import LoadGenerator, percentile_s
from bench.harness.nodes import KIB, metric
from bench.harness.report import add_quick, format_range, format_table, make_parser, publish, say
from bench.harness.stores import LABELS, Store, describe_setup, enter_namespace, running_store

STORES = ("ours", "ours-tls", "minio", "minio-tls")
GETS_PER_S = 20
POLL_S = 0.5
SETTLE_S = 15
"""MinIO accepts writes before all its drives are online, and then leaves out their fragments."""

TIMEOUT_S = 1800


class Recovery(NamedTuple):
    delay_s: float
    """The time from the start of the server until it has its first file."""

    transfer_s: float
    cpu_s: float
    p99_ms: float


def data_folder(name: str, store: Store) -> Path:
    """Return the folder of the last server."""
    server = store.servers[-1]
    return server.log.parent / (server.name if name.startswith("ours") else str(store.ports[-1]))


def count_files(name: str, store: Store, file_bytes: int) -> int:
    """Return how many of the benchmark's files the last server has."""
    if name.startswith("ours"):
        return int(metric(store.servers[-1:], "dynamo_bytes_stored")) // file_bytes
    folder = data_folder(name, store) / "bench/files"
    return len(os.listdir(folder)) if folder.exists() else 0


async def recover(name: str, store: Store, files: int, file_bytes: int) -> Recovery:
    server = store.servers[-1]
    server.kill()
    shutil.rmtree(data_folder(name, store))
    os.sync()
    server.start()
    started_at = time.monotonic()
    first_file_at = started_at
    cpu_s = store.cpu()
    request = store.encode_get(store.link("GET", "first"))
    reader = LoadGenerator(store.port, repeat(request), tls=store.tls)
    reads = []
    while (count := count_files(name, store, file_bytes)) < files:
        if time.monotonic() > started_at + TIMEOUT_S:
            raise SystemExit(f"{LABELS[name]} has only {count} files after {TIMEOUT_S} s.")
        if not count:
            first_file_at = time.monotonic()
            cpu_s = store.cpu()
            reads.clear()
        reads += await reader.run_open_loop(GETS_PER_S, POLL_S, delay_s=1 / GETS_PER_S)
    reader.close_idle()
    transfer_s = time.monotonic() - first_file_at
    p99_ms = percentile_s(reads, 0.99) * 1e3
    return Recovery(first_file_at - started_at, transfer_s, store.cpu() - cpu_s, p99_ms)


def measure(name: str, options: argparse.Namespace) -> list[Recovery]:
    file_bytes = options.kib * KIB
    recoveries = []
    with running_store(name) as store:
        time.sleep(SETTLE_S if name.startswith("minio") else 0)
        with ThreadPoolExecutor(8) as pool:
            keys = [f"files/{number}" for number in range(options.files)]
            list(pool.map(lambda key: store.ask("PUT", key, os.urandom(file_bytes)), keys))
        for _ in range(options.rounds):
            time.sleep(SETTLE_S)
            recoveries.append(asyncio.run(recover(name, store, options.files, file_bytes)))
            say(f"{name}: {recoveries[-1]}")
    return recoveries


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--stores", nargs="+", choices=STORES, default=["ours", "minio"])
    parser.add_argument("--files", type=int, default=3000)
    parser.add_argument("--kib", type=int, default=200, help="the size of each file")
    parser.add_argument("--rounds", type=int, default=3)
    add_quick(parser, stores=["ours"], files=100, rounds=1)
    options = parser.parse_args()
    enter_namespace(options.stores)
    rows = [
        [LABELS[name], *map(format_range, zip(*measure(name, options), strict=True))]
        for name in options.stores
    ]
    title = f"{options.files:,} files of {options.kib:,} KiB"
    head = [title, "until the first file, s", "until the last, s", "CPU, s", "GET p99, ms"]
    table = format_table(head, rows)
    publish(f"{describe_setup(options.stores)}\n\n{table}", options.page, "recovery")


if __name__ == "__main__":
    main()
