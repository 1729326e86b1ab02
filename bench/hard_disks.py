"""Compares stores on hard disks, with their metadata on an SSD where they can have that.

Each store has three servers with two disks each, which are loop devices with a limit on their
operations. The SSD is the disk of TMPDIR. The stores hold more data than their memory, and the page
cache is emptied before each read load, which reads no file twice. It needs root, and the programs
of `bench.peers`.

    ours, ours-tls  with `node.metadata_dir`
    ours-hdd        each database on its hard disk
    garage-sync     `metadata_dir` on the SSD, with `data_fsync` and `metadata_fsync`
    minio           one erasure set of the six disks
"""

import random
import time
from argparse import Namespace
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from itertools import batched

from bench.harness import slow_disks, stores
from bench.harness.balancer import running_balancer
from bench.harness.clusters import scratch_folder
from bench.harness.nodes import KIB, MIB
from bench.harness.report import add_quick, format_table, make_parser, publish, say
from bench.harness.s3_jobs import count_names, send_load
from bench.harness.slow_disks import SlowDisks, mounted_disks
from bench.harness.stores import Store, describe_setup, enter_namespace, running_store

LABELS = {"ours-hdd": "dynamo, no SSD"} | {
    name: stores.LABELS[name] for name in ("ours", "ours-tls", "garage-sync", "minio")
}
NODES, DISKS_PER_NODE = 3, 2
SMALL_CLIENTS, LARGE_CLIENTS = 32, 8
RATE_MAX = 5000
"""More PUTs a second than a store reaches."""


def fill(store: Store, keys: Sequence[str], size: int) -> None:
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(lambda key: store.ask("PUT", key, random.randbytes(size)), keys))


def run_loads(store: Store, disks: SlowDisks, options: Namespace) -> Iterator[tuple[str, float]]:
    """Fill a store at full speed, and yield the requests a second of each load on slow disks."""
    small = [f"small/{number % 100}/{number}" for number in range(options.small)]
    large = [f"large/{number}" for number in range(options.large)]
    fill(store, small, 4 * KIB)
    fill(store, large, MIB)
    loads = ("4 KiB", small, 4 * KIB, SMALL_CLIENTS), ("1 MiB", large, MIB, LARGE_CLIENTS)

    def cool() -> None:
        disks.throttle(0)
        time.sleep(options.seconds / 2)  # The last replicas are still being written.
        disks.evict()
        disks.throttle(options.operations)

    cool()
    began = time.monotonic()
    if (count := count_names(store, "small/")) != len(small):
        raise SystemExit(f"{store.url} lists {count} names instead of {len(small)}.")
    yield "cold listing, names", count / (time.monotonic() - began)
    for label, keys, _, clients in loads:
        links = [store.link("GET", key) for key in random.sample(keys, len(keys))]
        cool()
        price = send_load(store, "GET-ONCE", links, 0, clients, options.seconds, drain=True)[1]
        yield f"cold GET {label}, {clients} clients", 1000 / price.wall
    for label, _, size, clients in loads:
        links = [store.link("PUT", f"new/{size}/{n}") for n in range(RATE_MAX * options.seconds)]
        cool()
        price = send_load(store, "PUT", links, size, clients, options.seconds, drain=True)[1]
        yield f"PUT {label}, {clients} clients", 1000 / price.wall


def measure(name: str, options: Namespace) -> dict[str, float]:
    with scratch_folder() as folder, mounted_disks(folder, NODES * DISKS_PER_NODE) as disks:
        hard_disks = list(batched(disks.folders, DISKS_PER_NODE, strict=True))
        running = running_store(name, NODES, hard_disks=hard_disks, has_ssd=name != "ours-hdd")
        with running as store, running_balancer(store.ports, tls=store.tls) as port:
            disks.admit((pid for s in store.servers for pid in s.family()), options.memory * MIB)
            rates = {}
            for load, rate in run_loads(replace(store, ports=[port]), disks, options):
                say(f"{name}, {load}: {rate:.1f} a second")
                rates[load] = rate
            disks.throttle(0)
            return rates


def main() -> None:
    parser = make_parser(__doc__)
    default_stores = ["ours", "ours-tls", "ours-hdd", "garage-sync", "minio"]
    parser.add_argument("--stores", nargs="+", choices=LABELS, default=default_stores)
    parser.add_argument("--small", type=int, default=10_000, help="files of 4 KiB")
    parser.add_argument("--large", type=int, default=1200, help="files of 1 MiB")
    parser.add_argument("--memory", type=int, default=1536, help="MiB for all servers of a store")
    parser.add_argument("--operations", type=int, default=150, help="each disk's limit a second")
    parser.add_argument("--seconds", type=int, default=6, help="how long each load runs")
    add_quick(parser, stores=["ours"], small=200, large=20, seconds=1)
    options = parser.parse_args()
    enter_namespace(options.stores, (*stores.CLIENT_TOOLS, *slow_disks.TOOLS))
    rates = {name: measure(name, options) for name in options.stores}
    loads = next(iter(rates.values()))
    rows = [[load, *(f"{rates[name][load]:,.0f}" for name in rates)] for load in loads]
    table = format_table(["per second", *(LABELS[name] for name in rates)], rows)
    publish(f"{describe_setup(options.stores)}\n\n{table}", options.page, "hard_disks")


if __name__ == "__main__":
    main()
