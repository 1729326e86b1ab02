"""Compares a new cluster with old ones that have the same live data.

Each history is built with size N and 10 N. Release 0.6.0 creates every cluster, so the first start
is an upgrade. The table has the costs of the new cluster, and the others' as multiples of them.
CPU time is that of all nodes, and of the command if there is one. Memory is the largest node's,
without mapped files.

    make bench NAME=aged ARGS='--only jobs --jobs 100000'
"""

import argparse
import compileall
from pathlib import Path

from bench.aging.cluster import AgingCluster
from bench.aging.histories import HISTORIES, History
from bench.aging.measures import Survey
from bench.harness.clusters import exported, scratch_folder
from bench.harness.nodes import ROOT, describe_machine
from bench.harness.report import add_quick, format_table, make_parser, publish, say

CREATOR = "f9d35ef0d30a4d20a9cb2a54a8c71fad9a0cad77"
"""The commit of release 0.6.0."""

NO_HISTORY = History("", 0)


def measure(
    history: History, size: int, creator: Path, options: argparse.Namespace
) -> dict[str, float]:
    """Create a cluster with the code in `creator`, age and upgrade it, and return its costs."""
    with scratch_folder() as folder:
        cluster = AgingCluster(folder, creator)
        survey = Survey(cluster)
        try:
            cluster.create(options.members)
            if history.plant:
                history.plant(cluster, size)
            cluster.stop()
            cluster.tree = options.code.resolve()
            survey.measure_upgrade()
            if history.play:
                history.play(cluster, size)
            survey.measure_operation()
        finally:
            cluster.stop()
    say("  " + "; ".join(f"{name} {cost:.1f}" for name, cost in survey.costs.items()))
    say(f"  The longest block was during: {max(survey.turns_s, key=survey.turns_s.__getitem__)}")
    return survey.costs


def format_cost(name: str, cost: float, new_cost: float) -> str:
    """Return a cost as a multiple of the new cluster's. Blocks have a limit, so they stay in ms."""
    if name.startswith("longest block"):
        return f"{cost:.0f} ms"
    return f"{cost / new_cost:.1f}" if new_cost else "-"


def parse_options() -> argparse.Namespace:
    parser = make_parser(__doc__)
    parser.add_argument("--only", nargs="+", choices=HISTORIES, default=list(HISTORIES))
    for name, history in HISTORIES.items():
        sizes = [history.size, 10 * history.size]
        parser.add_argument(
            f"--{name}", nargs="+", type=int, default=sizes, metavar="N", help=history.unit
        )
    parser.add_argument("--members", type=int, choices=(1, 2, 3), default=3, help="cluster size")
    parser.add_argument("--code", type=Path, default=ROOT, help="measure the code in this folder")
    add_quick(parser, only=["jobs"], jobs=[20], members=1)
    return parser.parse_args()


def main() -> None:
    options = parse_options()
    sizes = {name: getattr(options, name) for name in options.only}
    aged: dict[str, list[dict[str, float]]] = {name: [] for name in sizes}
    with exported(CREATOR) as creator:
        for tree in (creator, options.code):
            compileall.compile_dir(tree / "dynamo", quiet=1)  # Or the first cluster would pay.
        say("A new cluster")
        new = measure(NO_HISTORY, 0, creator, options)
        for name in sizes:
            for size in sizes[name]:
                say(f"{size:,} {HISTORIES[name].unit}")
                aged[name].append(measure(HISTORIES[name], size, creator, options))
    head = [f"{name}: {' / '.join(f'{size:,}' for size in sizes[name])}" for name in sizes]
    rows = []
    for cost, new_cost in new.items():
        cells = [[format_cost(cost, run[cost], new_cost) for run in runs] for runs in aged.values()]
        rows.append((cost, f"{new_cost:,.1f}", *map(" / ".join, cells)))
    table = format_table(("", "new", *head), rows)
    publish(f"{describe_machine()}.\n\n{table}", options.page, "aged")


if __name__ == "__main__":
    main()
