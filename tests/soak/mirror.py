"""Checks that a second cluster is equal to the first after writes during which nodes die.

Clients write and delete through S3 while the nodes of the first cluster are killed in turn. The
other side has to list the same files with the same ETags soon after the last write. Then the
content of each file is compared.
"""

import argparse
from urllib.parse import urlsplit

from bench.harness.clusters import Cluster, running_cluster
from bench.harness.nodes import require
from tests.soak.harness.writers import await_catching_up, list_files, write_under_kills

BUCKET = "mirrored"


def check(cluster: Cluster, far_port: int, writes: int) -> None:
    node, port = cluster.nodes[0], cluster.s3_ports[0]
    require(port, "PUT", f"/{BUCKET}")
    node.require("PUT", "/v1/remotes/far", {"url": f"http://127.0.0.1:{far_port}"})
    node.require("POST", f"/v1/buckets/{BUCKET}/mirrors", {"remote": "far"})
    kills, ended = write_under_kills(cluster.nodes, cluster.s3_ports, BUCKET, writes)
    files = list_files(port, BUCKET)
    print(f"{writes} writes and deletes, {kills} kills, {len(files)} files.")
    await_catching_up("The mirror", lambda: list_files(far_port, BUCKET) == files, ended)
    for path in (f"/{BUCKET}/{key}" for key in files):
        if require(far_port, "GET", path) != require(port, "GET", path):
            raise SystemExit(f"The copy of {path} has another content.")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--writes", type=int, default=10_000)
    parser.add_argument(
        "--store", metavar="URL", help="an S3 store on 127.0.0.1 that needs no key, as the target"
    )
    arguments = parser.parse_args()
    with running_cluster(s3=True) as cluster:
        if arguments.store:
            check(cluster, urlsplit(arguments.store).port or 80, arguments.writes)
            return
        with running_cluster(s3=True) as far:
            check(cluster, far.s3_ports[0], arguments.writes)


if __name__ == "__main__":
    main()
