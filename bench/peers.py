"""Compares common S3 workloads with SeaweedFS, MinIO and Garage, with and without TLS.

Each store has three servers and checks signatures. HAProxy spreads the clients' connections over
them, and its CPU time is not counted. The stores take turns, in a network namespace of this
program. It needs haproxy, wrk, curl, openssl and ip, and the other stores on the PATH:

    micromamba create --yes --prefix stores --channel conda-forge minio-server garage seaweedfs

    ours, ours-tls     three replicas, of which two are synced before the response
    weed               three replicas, not synced; one S3 gateway
    minio, minio-tls   two fragments and one of parity, synced
    garage             three replicas, not synced
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack
from statistics import median

from bench.harness.nodes import describe_machine, list_down_reports
from bench.harness.report import format_table, make_parser, publish, say
from bench.harness.s3_jobs import JOBS, Price
from bench.harness.stores import balanced_store, enter_namespace

STORES = ("ours", "weed", "garage", "minio", "ours-tls", "minio-tls")


def compare(names: Sequence[str], jobs: Sequence[str], rounds: int, seconds: int) -> str:
    """Run the jobs on all stores, and return a table of the medians."""
    prices: dict[str, dict[str, list[Price]]] = {}
    with ExitStack() as stack:
        stores = {name: stack.enter_context(balanced_store(name)) for name in names}
        for number in range(rounds):
            for job in jobs:
                for name in names[:: -1 if number % 2 else 1]:
                    for what, price in JOBS[job](stores[name], f"{job}/{number}/", seconds):
                        say(f"round {number + 1}, {what}, {name}: {_format_price([price])}")
                        prices.setdefault(what, {}).setdefault(name, []).append(price)
        for name in sorted({"ours", "ours-tls"} & stores.keys()):
            reports = list_down_reports(stores[name].servers)
            say(f"{name}: {len(reports)} reports of a live node as down")
    rows = [[what, *(_format_price(row[name]) for name in names)] for what, row in prices.items()]
    return f"{describe_machine()}.\n\n" + format_table(["ms: wall (CPU)", *names], rows)


def _format_price(prices: Sequence[Price]) -> str:
    wall, cpu, _ = (float(f"{median(each):.3g}") for each in zip(*prices, strict=True))
    return f"{wall:g} ({cpu:g})"


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--stores", nargs="+", choices=STORES, default=STORES)
    parser.add_argument("--jobs", nargs="+", choices=JOBS, default=list(JOBS))
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=3, help="how long each load runs")
    given = parser.parse_args()
    enter_namespace(given.stores)
    publish(compare(given.stores, given.jobs, given.rounds, given.seconds), given.page, "peers")


if __name__ == "__main__":
    main()
