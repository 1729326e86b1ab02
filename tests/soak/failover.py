"""Checks that no request fails while two of five nodes are killed and started again.

Eight clients store objects of 4 KiB and eight clients read them (N=3, R=2, W=2, profile lan). They
only talk to the three nodes that stay. First all five nodes run. Then, under the same load, one
node is killed, and another one a third of the time later. Finally both are started again. The
script waits until all hints are delivered, and checks for a sample of the objects that all owners
have them.
"""

import json
import random
import time
from collections.abc import Sequence
from typing import Any

from bench.harness.clients import Result, Spec, finish_clients, start_clients
from bench.harness.clusters import running_cluster
from bench.harness.nodes import Process, wait_until
from bench.harness.report import format_table, make_parser, publish

CLIENTS = 8
SAMPLE = 200
HANDOFF_S = 300.0
PATH = "/v1/buckets/failover/objects/"


def start_load(nodes: Sequence[Process], method: str, seconds: float, **more: Any) -> Any:
    """Start the clients. `more` has further fields of their `Spec`."""
    ports = [node.port for node in nodes]
    return start_clients(Spec(ports, PATH, method, CLIENTS, seconds=seconds, **more))


def phase(
    nodes: Sequence[Process], name: str, stored: list[Any], seconds: float, kills: Sequence[Process]
) -> dict[str, Result]:
    """Run the load for some seconds, and kill the nodes in `kills` one after the other."""
    loads = {
        "PUT": start_load(nodes, "PUT", seconds, prefix=name),
        "GET": start_load(nodes, "GET", seconds, stored=stored),
    }
    for victim in kills:
        time.sleep(seconds / 3)
        victim.kill()
    return {method: finish_clients(load) for method, load in loads.items()}


def is_handed_off(nodes: Sequence[Process]) -> bool:
    """Return True if all members are alive, and none holds a hint."""
    members = json.loads(nodes[0].require("GET", "/v1/cluster"))["members"]
    return sum(m["liveness"] == "alive" and not m["hints"] for m in members) == len(nodes)


def on_all_owners(nodes: Sequence[Process], each: int) -> int:
    """Return how many objects of a sample are equal on all three owners.

    The sample is taken from the objects that were stored while nodes were killed.
    """
    rng = random.Random(1)
    whole = 0
    for _ in range(SAMPLE):
        key = f"during/{rng.randrange(CLIENTS)}-{rng.randrange(each)}"
        told = json.loads(nodes[0].ask("GET", f"/v1/ring/failover/{key}")[1])
        held = [r["versions"] for r in told["replicas"] if r["name"] in told["preference"]]
        whole += len(held) == 3 and all(len(v) == 1 for v in held) and held[0] == held[1] == held[2]
    return whole


def describe(before: dict[str, Result], during: dict[str, Result]) -> str:
    """Return a table of what the clients saw before and during the kills."""
    rows = [
        [method, name, found.operations, found.errors, f"{found.p99:.0f}", f"{found.longest:.0f}"]
        for method in ("PUT", "GET")
        for name, found in (("all alive", before[method]), ("two killed", during[method]))
    ]
    head = [f"4 KiB, {CLIENTS} clients each", "", "answered", "failed", "p99 ms", "longest ms"]
    return format_table(head, rows, labels=2)


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--seconds", type=float, default=10.0, help="length of each phase")
    arguments = parser.parse_args()
    seconds = arguments.seconds
    with running_cluster(5) as cluster:
        nodes, stay, victims = cluster.nodes, cluster.nodes[:3], cluster.nodes[3:]
        cluster.add_bucket("failover")
        warm = finish_clients(start_load(stay, "PUT", seconds / 2, prefix="warm"))
        stored = [("warm", CLIENTS, warm.each)]
        before = phase(stay, "before", stored, seconds, ())
        during = phase(stay, "during", stored, seconds, victims)
        publish(describe(before, during), arguments.page, "failover")
        for result in (*before.values(), *during.values()):
            if result.errors:
                raise SystemExit(f"A request has failed: {result.first_error}")
        for victim in victims:
            victim.restart()
        wait_until("all hints are handed off", lambda: is_handed_off(nodes), HANDOFF_S)
        lacking = SAMPLE - on_all_owners(nodes, during["PUT"].each)
        if lacking:
            raise SystemExit(f"{lacking} of {SAMPLE} objects are not equal on all their owners.")


if __name__ == "__main__":
    main()
