"""Compares common S3 workloads with SeaweedFS, MinIO and Garage, with and without TLS.

Each store has three servers and checks signatures. HAProxy spreads the clients' connections over
them, and its CPU time is not counted. The stores take turns, in a network namespace of this
program. It needs haproxy, wrk, curl, openssl and ip, and the other stores on the PATH:

    micromamba create --yes --prefix stores --channel conda-forge minio-server garage seaweedfs

    ours, ours-tls     three replicas, of which two are synced before the response
    weed               three replicas, not synced; one S3 gateway
    minio, minio-tls   two fragments and one of parity, synced
    garage             three replicas, not synced
    garage-sync        the same with `data_fsync` and `metadata_fsync`

Delayed ACKs are turned off for all stores.
"""

from collections.abc import Sequence
from contextlib import ExitStack

from bench.harness.headlines import parse_with_headlines, publish_headlines
from bench.harness.nodes import list_down_reports
from bench.harness.report import add_quick, format_range, format_table, make_parser, publish, say
from bench.harness.s3_jobs import JOBS, Price
from bench.harness.stores import LABELS, balanced_store, describe_setup, enter_namespace

CPU_LOADS = ("PUT 4 KiB, 32 clients", "GET 4 KiB, 32 clients", "list 1,000 files, 4 clients")
"""The loads whose CPU time has a row in the table."""

Prices = dict[str, dict[str, list[Price]]]
"""The prices of the rounds, by load and store."""


def compare(names: Sequence[str], jobs: Sequence[str], rounds: int, seconds: int) -> Prices:
    """Run the jobs on all stores."""
    prices: Prices = {}
    with ExitStack() as stack:
        stores = {name: stack.enter_context(balanced_store(name)) for name in names}
        for number in range(rounds):
            for job in jobs:
                for name in names[:: -1 if number % 2 else 1]:
                    for load, price in JOBS[job](stores[name], f"{job}/{number}/", seconds):
                        cost = f"{price.wall:.2f} ms, {price.cpu:.2f} ms of CPU"
                        say(f"round {number + 1}, {load}, {name}: {cost}")
                        prices.setdefault(load, {}).setdefault(name, []).append(price)
        for name in sorted({"ours", "ours-tls"} & stores.keys()):
            reports = list_down_reports(stores[name].servers)
            say(f"{name}: {len(reports)} reports of a live node as down")
    return prices


def format_prices(prices: Prices, names: Sequence[str]) -> str:
    """Return the table of absolute costs."""
    rows = []
    failures = dict.fromkeys(names, 0)
    for load, by_store in prices.items():
        elapsed_ms = ([price.wall for price in by_store[name]] for name in names)
        rows.append([load, *map(format_range, elapsed_ms)])
        if load in CPU_LOADS:
            cpu_ms = ([price.cpu for price in by_store[name]] for name in names)
            rows.append(["its CPU time", *map(format_range, cpu_ms)])
        for name in names:
            failures[name] += sum(price.failed for price in by_store[name])
    if any(failures.values()):
        rows.append(["failed requests", *failures.values()])
    table = format_table(["ms per request", *(LABELS[name] for name in names)], rows)
    return f"{describe_setup(names)}\n\n{table}"


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--stores", nargs="+", choices=LABELS, default=list(LABELS))
    parser.add_argument("--jobs", nargs="+", choices=JOBS, default=list(JOBS))
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=3, help="how long each load runs")
    add_quick(parser, stores=["ours"], jobs=["small", "list-page"], rounds=1, seconds=1)
    options = parse_with_headlines(parser)
    if options.headlines and "ours" not in options.stores:
        parser.error("--headlines compares with the store `ours`. Add it to --stores.")
    enter_namespace(options.stores)
    prices = compare(options.stores, options.jobs, options.rounds, options.seconds)
    publish(format_prices(prices, options.stores), options.page, "peers")
    publish_headlines(options)


if __name__ == "__main__":
    main()
