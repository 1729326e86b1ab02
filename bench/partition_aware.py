"""Compares the nodes' CPU time for the partition-aware Python client and for a load balancer.

The same program writes and reads files of 4 KiB with an access key, in turns with and without
`partition_aware`. It needs haproxy, whose CPU time is not counted.
"""

import os
import time
from collections import defaultdict
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

from bench.harness.balancer import running_balancer
from bench.harness.clusters import running_cluster
from bench.harness.costs import SETTLE_S
from bench.harness.nodes import KIB, Process, describe_machine, require_programs, wait_for_ring
from bench.harness.report import add_quick, format_table, make_parser, publish, say, verdict
from dynamo.client import Client

RATIO_MAX = 0.75
BALANCED = "load balancer"
AWARE = "partition-aware"


def measure(client: Client, nodes: Sequence[Process], files: int, threads: int) -> dict[str, float]:
    """Write and read new files. Return the nodes' CPU milliseconds for one request, by method."""

    def put(key: str) -> None:
        client.put("bench", key, bodies[key])

    def get(key: str) -> None:
        if client.get("bench", key).data != bodies[key]:
            raise SystemExit(f"The file {key} has the wrong content.")

    bodies = {os.urandom(8).hex(): os.urandom(4 * KIB) for _ in range(files)}
    costs = {}
    for method, send in (("PUT", put), ("GET", get)):
        before = sum(node.cpu() for node in nodes)
        with ThreadPoolExecutor(threads) as pool:
            list(pool.map(send, bodies))
        time.sleep(SETTLE_S)
        costs[method] = (sum(node.cpu() for node in nodes) - before) / files * 1e3
    return costs


def compare(size: int, rounds: int, files: int, threads: int) -> str:
    """Return a table of the mean costs."""
    means: dict[tuple[str, str], float] = defaultdict(float)
    with (
        running_cluster(size, keys=True) as cluster,
        running_balancer([node.port for node in cluster.nodes]) as port,
    ):
        wait_for_ring(cluster.nodes)
        cluster.add_bucket("bench")
        key = ".".join(cluster.access_key or ())
        clients = {
            name: Client(f"127.0.0.1:{port}", key=key, partition_aware=name == AWARE)
            for name in (BALANCED, AWARE)
        }
        for client in clients.values():
            measure(client, cluster.nodes, 4 * threads, threads)  # Opens the connections.
        for number in range(rounds):
            for name in sorted(clients, reverse=bool(number % 2)):
                for method, cost in measure(clients[name], cluster.nodes, files, threads).items():
                    say(f"round {number + 1}, {name}, {method}: {cost:.2f} ms")
                    means[method, name] += cost / rounds
                    means["both", name] += cost / rounds
    ratios = {row: means[row, AWARE] / means[row, BALANCED] for row in ("PUT", "GET", "both")}
    rows = [
        [row, *(f"{means[row, name]:.2f}" for name in clients), f"{ratio:.2f}"]
        for row, ratio in ratios.items()
    ]
    say(f"A ratio of at most {RATIO_MAX}: {verdict(ratios['both'] <= RATIO_MAX)}")
    table = format_table(["CPU ms for 4 KiB", *clients, "ratio"], rows)
    return f"{size} nodes and {threads} threads on {describe_machine()}.\n\n{table}"


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--nodes", type=int, default=12)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--files", type=int, default=600, help="for each client and round")
    parser.add_argument("--threads", type=int, default=32)
    add_quick(parser, nodes=4, rounds=1, files=50, threads=4)
    given = parser.parse_args()
    require_programs(["haproxy"])
    text = compare(given.nodes, given.rounds, given.files, given.threads)
    publish(text, given.page, "partition_aware")


if __name__ == "__main__":
    main()
