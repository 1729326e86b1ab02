"""Compares the CPU cost of PUT and GET with another commit.

Each round runs both versions side by side, alternating one-second loads of 4 KiB objects, which
resolves differences of a few percent. The load is closed-loop, from 32 clients. `--fixed-rate` adds
an open-loop load at half of the other commit's throughput.

On three nodes, every node owns every object; on five, two in five requests reach a non-owner.
`--conflicts` selects the bucket types: `siblings`, `latest` (last-write-wins), `strict` (also a
strict quorum) and `s3` (the same through S3, with signature verification).
"""

import argparse
import statistics
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import product
from pathlib import Path

from bench.harness.clusters import S3_PROPERTIES, exported, running_cluster
from bench.harness.costs import RATE_SHARE, Cost, format_ratio, mean_us, take_turns
from bench.harness.nodes import ROOT
from bench.harness.report import add_quick, format_table, make_parser, publish, say

WARM_S, TURN_S = 3.0, 1.0
HERE = "here"
BUCKETS = {
    "siblings": {"conflicts": "siblings"},
    "latest": {"conflicts": "latest"},
    "strict": S3_PROPERTIES,
    "s3": S3_PROPERTIES,
}
"""The properties of each kind of bucket."""

Turns = dict[str, list[Cost]]
"""The costs of a load, by the name of the tree."""


def measure(
    trees: Mapping[str, Path], count: int, kind: str, arguments: argparse.Namespace
) -> Iterator[tuple[str, Turns]]:
    """Run one round with `count` nodes of each tree. Yield each load's name with its costs."""
    is_s3, turns = kind == "s3", max(1, round(arguments.seconds / TURN_S))
    with ExitStack() as stack:
        workloads = {}
        for name, tree in trees.items():
            started = running_cluster(count, s3=is_s3, keys=is_s3, tls=arguments.tls, tree=tree)
            cluster = stack.enter_context(started)
            cluster.add_bucket("bench", BUCKETS[kind])
            workloads[name] = cluster.workload("bench", is_s3=is_s3)
            workloads[name].run("PUT", WARM_S)

        def compare(method: str, rate: float = 0.0) -> Turns:
            runs = {
                name: partial(w.run, method, TURN_S, rate=rate) for name, w in workloads.items()
            }
            return take_turns(runs, turns)

        for method in ("PUT", "GET"):
            costs = compare(method)
            yield f"{method}, 32 clients", costs
            if arguments.fixed_rate:
                reached = statistics.median(cost.result.rate for cost in costs[arguments.commit])
                yield f"{method}, fixed rate", compare(method, reached * RATE_SHARE)


def figures(old: Sequence[Cost], new: Sequence[Cost]) -> list[str]:
    """Return the cells of a row that have figures."""
    sides = (old, new)
    return [
        *(f"{mean_us(costs):.0f}" for costs in sides),
        format_ratio(new, old),
        *(f"{statistics.median(cost.result.rate for cost in costs):.0f}" for costs in sides),
        *(f"{statistics.median(cost.result.p50 for cost in costs):.1f}" for costs in sides),
    ]


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("commit", nargs="?", default="HEAD", help="the commit to compare with")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument(
        "--seconds", type=float, default=10.0, help="duration of each load per round"
    )
    parser.add_argument("--nodes", type=int, nargs="+", default=[3], help="sizes of the cluster")
    parser.add_argument("--conflicts", nargs="+", default=["siblings"], choices=list(BUCKETS))
    parser.add_argument("--fixed-rate", action="store_true", help="add an open-loop load")
    parser.add_argument("--tls", action="store_true", help="for clients and between nodes")
    add_quick(parser, rounds=1, seconds=2.0)
    arguments = parser.parse_args()
    commit = arguments.commit
    found: dict[tuple[str, int, str], Turns] = {}
    with exported(commit) as tree:
        trees = {commit: tree, HERE: ROOT}
        for number in range(arguments.rounds):
            say(f"Round {number + 1} of {arguments.rounds}")
            for count, kind in product(arguments.nodes, arguments.conflicts):
                for load, costs in measure(trees, count, kind, arguments):
                    earlier = found.setdefault((load, count, kind), {commit: [], HERE: []})
                    for name in trees:
                        earlier[name] += costs[name]
            trees = dict(reversed(trees.items()))
    head = ["4 KiB, TLS" if arguments.tls else "4 KiB", "nodes", "bucket"]
    head += [f"CPU µs at {commit}", HERE, "ratio", "requests/s", HERE, "p50 ms", HERE]
    rows = [[*case, *figures(costs[commit], costs[HERE])] for case, costs in found.items()]
    publish(format_table(head, rows, labels=3), arguments.page, "against")


if __name__ == "__main__":
    main()
