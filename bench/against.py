"""Compares the cost of a PUT and a GET with that at another commit.

    python -m bench.against COMMIT [--rounds 3] [--seconds 10] [--nodes 3 5]
                                   [--conflicts siblings latest strict s3]

Each round starts nodes of that commit and nodes of this tree, side by side. Then they get the same
load of 4 KiB objects in turns of a second: the commit, this tree, this tree, the commit, and so on.
The speed of a machine drifts by a quarter within minutes. Turns as short as these meet the same
speed, so they show differences of a few percent. CPU time and units are as explained in
`bench/load.py`.

Each pair of turns gives a ratio. The table has the mean of these ratios over all rounds, and its
standard error. The true ratio is most likely within twice that error.

The clients are spread over all nodes. On three nodes, every node owns every object. On five, two of
five requests reach a node that does not own the object and must pass the request on. `--conflicts`
chooses the kinds of buckets: those that keep `siblings`, those that keep the `latest` version, and
those that have `strict` quorums too. `s3` is such a bucket through S3, with signatures checked.
"""

from __future__ import annotations

import argparse
import io
import json
import math
import os
import signal
import statistics
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import product
from pathlib import Path

from bench.harness.clients import Spec
from bench.harness.nodes import ROOT, Process, free_port, start_nodes, stop_all
from bench.load import KIB, load, say, unit_cost
from bench.s3 import ADMIN, bearer, make_key

WARM_S = 3.0
UNIT_S = 2.0
TURN_S = 1.0
CLIENTS = 32
STRICT = {"conflicts": "latest", "quorum": "strict"}
BUCKETS = {
    "siblings": {"conflicts": "siblings"},
    "latest": {"conflicts": "latest"},
    "strict": STRICT,
    "s3": STRICT,
}
"""The properties of each kind of bucket."""


@dataclass(frozen=True)
class Case:
    """A kind of load: a method, the number of nodes, and the bucket's rule for conflicts."""

    nodes: int
    conflicts: str
    method: str


@dataclass(frozen=True)
class Cost:
    """The cost of one turn."""

    cpu_us: float
    """CPU time of all nodes per request, in microseconds."""

    p50_ms: float
    """Median response time in milliseconds."""


@dataclass
class Side:
    """A version of the code, with the costs of all its turns by case."""

    name: str
    tree: Path
    costs: dict[Case, list[Cost]] = field(default_factory=dict)

    def cpu_us(self, case: Case) -> float:
        """Return the mean CPU time of a request, in microseconds."""
        return statistics.fmean(cost.cpu_us for cost in self.costs[case])

    def p50_ms(self, case: Case) -> float:
        """Return the median over the turns of the median response time."""
        return statistics.median(cost.p50_ms for cost in self.costs[case])


class Cluster:
    """Running nodes of one version, and the objects stored there by earlier turns."""

    def __init__(self, side: Side, folder: Path, count: int, *, is_s3: bool) -> None:
        self.side = side
        folder.mkdir()
        s3_ports = [free_port() for _ in range(count * is_s3)]
        more = "access: keys\n" if is_s3 else ""
        admin = {"Authorization": f"Bearer {ADMIN}"} if is_s3 else {}
        self.nodes: list[Process] = start_nodes(folder, count, more, side.tree, s3_ports, admin)
        self._ports = s3_ports or [node.port for node in self.nodes]
        self._access_key: tuple[str, str] | None = None
        self._stored: dict[str, list[tuple[str, int, int]]] = {}

    def add_bucket(self, rule: str) -> None:
        """Create a bucket that is named after its kind."""
        self._access_key = make_key(self.nodes[0]) if rule == "s3" else None
        properties = json.dumps(BUCKETS[rule]).encode()
        headers = self._access_key and bearer(self._access_key)
        status, told = self.nodes[0].ask("PUT", f"/v1/buckets/of-{rule}", properties, headers)
        if status != 201:
            raise SystemExit(f"{self.side.name} cannot create a bucket: {status} {told!r}")

    def put(self, rule: str, seconds: float) -> Cost:
        """Store new objects in a bucket for some seconds."""
        stored = self._stored.setdefault(rule, [])
        prefix = f"put{len(stored)}"
        cost, each = self._load("PUT", rule, seconds, prefix)
        stored.append((prefix, CLIENTS, each))
        return cost

    def get(self, rule: str, seconds: float) -> Cost:
        """Read random objects of a bucket for some seconds."""
        return self._load("GET", rule, seconds)[0]

    def _load(self, method: str, rule: str, seconds: float, prefix: str = "") -> tuple[Cost, int]:
        path = "/of-s3/" if rule == "s3" else f"/v1/buckets/of-{rule}/objects/"
        stored = self._stored[rule] if not prefix else []
        spec = Spec(self._ports, method, path, CLIENTS, 4 * KIB, seconds, prefix, stored)
        spec.access_key = self._access_key
        ran = load(spec, self.nodes, name=f"{self.side.name}: {method} {rule}", count=False)
        return Cost(ran.cpu_us, ran.result.p50), ran.result.each


def export(commit: str, folder: Path) -> Path:
    """Write the files of a commit to `folder`. Return where they are."""
    packed = subprocess.run(
        ["git", "-C", str(ROOT), "archive", commit], stdout=subprocess.PIPE, check=False
    )
    if packed.returncode:
        raise SystemExit(f"git knows no commit {commit}.")
    tree = folder / "tree"
    with tarfile.open(fileobj=io.BytesIO(packed.stdout)) as archive:
        archive.extractall(tree)
    return tree


def measure(
    sides: Sequence[Side], folder: Path, seconds: float, count: int, rules: Sequence[str]
) -> None:
    """Run one round on `count` nodes of each side, with a bucket for each of the `rules`."""
    clusters: list[Cluster] = []
    try:
        for side in sides:
            clusters.append(Cluster(side, folder / f"{len(clusters)}", count, is_s3="s3" in rules))
        for rule in rules:
            for cluster in clusters:
                cluster.add_bucket(rule)
                cluster.put(rule, WARM_S)
            for method, turn in (("PUT", Cluster.put), ("GET", Cluster.get)):
                case = Case(count, rule, method)
                for number in range(max(1, round(seconds / TURN_S))):
                    for cluster in clusters if number % 2 == 0 else reversed(clusters):
                        cost = turn(cluster, rule, TURN_S)
                        cluster.side.costs.setdefault(case, []).append(cost)
    finally:
        for cluster in clusters:
            stop_all(cluster.nodes)


def ratio(old: Side, new: Side, case: Case) -> tuple[float, float]:
    """Return the mean ratio of the CPU times of all pairs of turns, and its standard error."""
    pairs = zip(old.costs[case], new.costs[case], strict=True)
    logs = [math.log(after.cpu_us / before.cpu_us) for before, after in pairs]
    mean = math.exp(statistics.fmean(logs))
    if len(logs) < 2:
        return mean, math.nan
    return mean, mean * statistics.stdev(logs) / math.sqrt(len(logs))


def table(old: Side, new: Side, unit_us: float) -> str:
    """Return a table with a row for each case. `unit_us` is the cost of a unit."""
    rows = [
        f"| 4 KiB, {CLIENTS} clients | nodes | conflicts | {old.name}, µs | here, µs | ratio "
        "| error | units | p50, ms | here |",
        "| --- | ---: | --- |" + " ---: |" * 7,
    ]
    for case in new.costs:
        mean, error = ratio(old, new, case)
        rows.append(
            f"| {case.method} | {case.nodes} | {case.conflicts} "
            f"| {old.cpu_us(case):.0f} | {new.cpu_us(case):.0f} | {mean:.3f} | {error:.3f} "
            f"| {new.cpu_us(case) / unit_us:.2f} | {old.p50_ms(case):.1f} "
            f"| {new.p50_ms(case):.1f} |"
        )
    return "\n".join(rows)


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("commit", help="the commit to compare with")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument(
        "--seconds", type=float, default=10.0, help="how long each load runs in a round"
    )
    parser.add_argument(
        "--nodes", type=int, nargs="+", default=[3], help="numbers of nodes to test"
    )
    parser.add_argument(
        "--conflicts",
        nargs="+",
        default=["siblings"],
        choices=list(BUCKETS),
        help="the kinds of buckets",
    )
    arguments = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    os.environ["DYNAMO_CLUSTER_ADMIN_TOKEN"] = ADMIN
    with tempfile.TemporaryDirectory(prefix="against-") as name:
        folder = Path(name)
        old = Side(arguments.commit, export(arguments.commit, folder))
        new = Side("here", ROOT)
        # Only the nodes for S3 ask for keys.
        kinds = arguments.conflicts
        groups = [[each for each in kinds if each != "s3"], ["s3"] * ("s3" in kinds)]
        units = []
        for number in range(arguments.rounds):
            say(f"Round {number + 1} of {arguments.rounds}:")
            units.append(unit_cost(folder, UNIT_S).cpu_us)
            for count, rules in product(arguments.nodes, filter(None, groups)):
                where = folder / f"{number}-{count}-{rules[0]}"
                where.mkdir()
                sides = (old, new) if number % 2 == 0 else (new, old)
                measure(sides, where, arguments.seconds, count, rules)
        print(table(old, new, statistics.fmean(units)))


if __name__ == "__main__":
    main()
