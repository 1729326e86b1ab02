"""Compares the cost of a PUT and a GET through S3 with that through `/v1`, in the same bucket.

    python -m bench.s3 [--rounds 5] [--seconds 5]

Three nodes serve both APIs and check the signature of every request (`access: keys`). Each round
measures both APIs, in turn, with objects of 4 KiB. The cost is the CPU time of all nodes for each
request. Look at the ratio of the medians.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import statistics
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

from bench.harness.clients import Spec
from bench.harness.nodes import Process, free_port, start_nodes, stop_all
from bench.load import KIB, load, say

BUCKET = "bench"
CLIENTS = 32
PROPERTIES = b'{"conflicts": "latest", "quorum": "strict"}'
"""The properties of a bucket that was made through S3."""

ADMIN = "password of the administrator in this benchmark"
WARM_S = 2.0
PUT_MAX, GET_MAX = 1.3, 1.2
"""The most that a request through S3 may cost, as a multiple of the same one through `/v1`."""


def make_key(node: Process) -> tuple[str, str]:
    """Return the id and the secret of a new access key that may create buckets."""
    sent = json.dumps({"name": "bench", "create_buckets": True}).encode()
    headers = {**node.headers, "Content-Type": "application/json"}
    status, body = node.ask("POST", "/v1/keys", sent, headers)
    if status not in (200, 201):
        raise SystemExit(f"The node made no access key: {status} {body!r}")
    told = json.loads(body)
    return told["id"], told["secret"]


def bearer(access_key: tuple[str, str]) -> dict[str, str]:
    """Return the headers of a small request that is sent with an access key."""
    return {"Authorization": f"Bearer {'.'.join(access_key)}", "Content-Type": "application/json"}


def measure(
    nodes: Sequence[Process],
    apis: Mapping[str, tuple[Sequence[int], str]],
    access_key: tuple[str, str],
    rounds: int,
    seconds: float,
) -> dict[tuple[str, str], list[float]]:
    """Return the costs in microseconds, by method and API, for each round."""
    costs: dict[tuple[str, str], list[float]] = {}
    for number in range(-1, rounds):
        for name in sorted(apis, reverse=bool(number % 2)):
            ports, path = apis[name]
            lasts = seconds if number >= 0 else WARM_S
            prefix = f"{name}{number}"
            put = Spec(list(ports), "PUT", path, CLIENTS, 4 * KIB, lasts, prefix)
            put.access_key = access_key
            stored = load(put, nodes, name=f"PUT {name}", count=False)
            get = Spec(list(ports), "GET", path, CLIENTS, 4 * KIB, lasts)
            get.access_key, get.stored = access_key, [(prefix, CLIENTS, stored.result.each)]
            read = load(get, nodes, name=f"GET {name}", count=False)
            if number >= 0:
                costs.setdefault(("PUT", name), []).append(stored.cpu_us)
                costs.setdefault(("GET", name), []).append(read.cpu_us)
    return costs


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=5.0, help="how long each load runs")
    arguments = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    os.environ["DYNAMO_CLUSTER_ADMIN_TOKEN"] = ADMIN
    s3_ports = [free_port() for _ in range(3)]
    with tempfile.TemporaryDirectory(prefix="dynamo-s3-") as name:
        admin = {"Authorization": f"Bearer {ADMIN}"}
        nodes = start_nodes(Path(name), more="access: keys\n", s3_ports=s3_ports, headers=admin)
        try:
            access_key = make_key(nodes[0])
            answer = nodes[0].ask("PUT", f"/v1/buckets/{BUCKET}", PROPERTIES, bearer(access_key))
            if answer[0] != 201:
                raise SystemExit(f"The node made no bucket: {answer}")
            apis = {
                "/v1": ([node.port for node in nodes], f"/v1/buckets/{BUCKET}/objects/"),
                "S3": (s3_ports, f"/{BUCKET}/"),
            }
            costs = measure(nodes, apis, access_key, arguments.rounds, arguments.seconds)
        finally:
            stop_all(nodes)
    say("")
    print(f"| 4 KiB, {CLIENTS} clients | /v1, µs | S3, µs | ratio | at most | |")
    print("| --- |" + " ---: |" * 4 + " --- |")
    for method, most in (("PUT", PUT_MAX), ("GET", GET_MAX)):
        plain, s3 = (statistics.median(costs[method, api]) for api in ("/v1", "S3"))
        mark = "ok" if s3 / plain <= most else "MISSED"
        print(f"| {method} | {plain:.0f} | {s3:.0f} | {s3 / plain:.2f} | {most} | {mark} |")


if __name__ == "__main__":
    main()
