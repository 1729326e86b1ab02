"""Checks that a webhook learns the last state of each file, although nodes die.

Clients write and delete through S3 while the nodes are killed in turn. The receiver refuses every
third request.
"""

import argparse
import json

from bench.harness.nodes import require
from bench.harness.webhooks import add_webhook, cluster_with_receiver
from tests.soak.harness.writers import await_catching_up, list_files, write_under_kills


def check(writes: int) -> None:
    with cluster_with_receiver() as (cluster, receiver):
        port = cluster.s3_ports[0]
        require(port, "PUT", "/flaky")
        add_webhook(port, "flaky")
        kills, ended = write_under_kills(cluster.nodes, cluster.s3_ports, "flaky", writes)
        print(f"{writes} writes and deletes, {kills} kills.")

        def is_equal() -> bool:
            told = json.loads(receiver.require("GET", "/"))
            return bool(told["files"] == list_files(port, "flaky"))

        await_catching_up("The receiver", is_equal, ended)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--writes", type=int, default=10_000)
    check(parser.parse_args().writes)


if __name__ == "__main__":
    main()
