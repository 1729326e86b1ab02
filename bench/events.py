"""Measures the overhead of a change feed reader and of a webhook.

Reports the CPU time of three nodes per 4 KiB PUT, including event delivery. Each round alternates
between all consumer types.
"""

from __future__ import annotations

import argparse
import json
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext
from threading import Event

from bench.harness.clusters import Cluster, exported, running_cluster
from bench.harness.costs import Cost, format_ratio, take_turns
from bench.harness.nodes import require, wait_until
from bench.harness.report import format_table, make_parser, publish
from bench.harness.webhooks import add_webhook, cluster_with_receiver
from tests.soak import webhook

CATCH_UP_S = 300.0
LISTENERS = {
    "reader": "a reader of the feed",
    "single": "a webhook",
    "batched": "a webhook with `records_per_request: 100`",
}
"""The listener of each bucket but `nobody`. A webhook has the name of its bucket."""

WEBHOOKS = ("single", "batched")


@contextmanager
def read_feed(port: int, bucket: str) -> Iterator[None]:
    """Read the feed of a bucket during the block, and then up to its end."""
    path, is_over = f"/v1/buckets/{bucket}/changes", Event()

    def read(position: str) -> None:
        while True:
            was_over = is_over.is_set()
            page = json.loads(require(port, "GET", f"{path}?wait=1&after={position}"))
            position = page["next"]
            if was_over and not page["changes"]:
                return

    with ThreadPoolExecutor(1) as pool:
        reading = pool.submit(read, json.loads(require(port, "GET", path))["next"])
        try:
            yield
        finally:
            is_over.set()
        reading.result()


def prepare_load(cluster: Cluster, bucket: str, seconds: float) -> Callable[[], Cost]:
    """Create a bucket. Return a function that measures PUTs to it, with all that follows them."""
    nodes, workload = cluster.nodes, cluster.workload(bucket)
    require(cluster.s3_ports[0], "PUT", f"/{bucket}")
    if bucket in WEBHOOKS:
        add_webhook(cluster.s3_ports[0], bucket)

    def is_delivered() -> bool:
        told = json.loads(nodes[0].require("GET", f"/v1/buckets/{bucket}/deliveries"))
        return all(each["state"] == "current" for each in told["deliveries"])

    def measure() -> Cost:
        before = sum(node.cpu() for node in nodes)
        with read_feed(nodes[0].port, bucket) if bucket == "reader" else nullcontext():
            result = workload.run("PUT", seconds).result
            time.sleep(1)
            if bucket in WEBHOOKS:
                wait_until("the webhook has caught up", is_delivered, CATCH_UP_S)
        return Cost(result, (sum(node.cpu() for node in nodes) - before) / result.operations * 1e6)

    return measure


def compare(rounds: int, seconds: float, commit: str | None) -> str:
    """Return the table of costs. Nodes of `commit` take turns too, without a listener."""
    names = dict(LISTENERS)
    with ExitStack() as stack:
        cluster, _ = stack.enter_context(cluster_with_receiver())
        loads = {bucket: prepare_load(cluster, bucket, seconds) for bucket in ("nobody", *names)}
        if commit:
            tree = stack.enter_context(exported(commit))
            earlier = stack.enter_context(running_cluster(s3=True, tree=tree))
            loads[commit] = prepare_load(earlier, "nobody", seconds)
            names[commit] = f"no listener, at {commit}"
        take_turns(loads, 1)  # To warm up.
        costs = take_turns(loads, rounds)
    rows = [[name, format_ratio(costs[load], costs["nobody"])] for load, name in names.items()]
    return format_table(["PUT of 4 KiB, 32 clients, with", "times the CPU without"], rows)


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=4.0, help="how long each load runs")
    parser.add_argument("--against", metavar="COMMIT", help="also measure this commit")
    # In earlier releases, the soak test of webhooks was a part of this benchmark.
    parser.add_argument("--only", choices=("cost", "kills"), help=argparse.SUPPRESS)
    parser.add_argument("--writes", type=int, default=10_000, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.only == "kills":
        webhook.check(arguments.writes)
    else:
        table = compare(arguments.rounds, arguments.seconds, arguments.against)
        publish(table, arguments.page, "events")


if __name__ == "__main__":
    main()
