"""Counts the messages that nodes send to each other for one request, by cluster size.

The nodes are simulated, so every machine gives the same result. The bucket is like one created
through S3, and the requests go to each node in turn. A message includes its reply.
"""

from bench.harness.report import add_quick, format_table, make_parser, publish
from dynamo.kernel.coordinator.requests import STRICT
from sim import node_logs
from tests.support.cluster import TestCluster

REQUESTS = 120
PARTITIONS = 1024


def count_messages(size: int) -> dict[str, float]:
    """Return the mean number of messages for each kind of request."""
    cluster = TestCluster(size, partitions=PARTITIONS, conflicts="latest", quorum="strict")

    def put(node: str, key: str) -> None:
        cluster.put(node, key, bytes(4096))

    def get(node: str, key: str) -> None:
        cluster.bodies(node, key)

    def list_prefix(node: str, key: str) -> None:
        coordinator = cluster.nodes[node].coordinator
        cluster.run(
            coordinator.list(
                "b", prefix=key, delimiter="/", start_after="", limit=1000, options=STRICT
            )
        )

    counts = {}
    for name, send in {"PUT": put, "GET": get, "listing": list_prefix}.items():
        cluster.sent.clear()
        for number in range(REQUESTS):
            send(cluster.names[number % size], f"{number:03}")
        cluster.pass_time(0.1)
        counts[name] = len(cluster.sent) / REQUESTS
    return counts


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--sizes", nargs="+", type=int, default=[3, 12, 30])
    add_quick(parser, sizes=[3])
    options = parser.parse_args()
    node_logs.silence_logs()
    counts = [count_messages(size) for size in options.sizes]
    rows = [[name, *(f"{each[name]:.1f}" for each in counts)] for name in counts[0]]
    head = ["messages", *(f"{size} nodes" for size in options.sizes)]
    publish(format_table(head, rows), options.page, "messages")


if __name__ == "__main__":
    main()
