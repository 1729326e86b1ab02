"""Checks that thirty real nodes lose no write while some are killed, join and leave.

The nodes know one seed, and use the default timers. Clients read, write, delete and list through
all of them at a rate that two cores can carry, and check every response without retrying
(`tests/soak/harness/strict.py`). The steps are:

- crash: the seed and then another node are killed, declared dead and restarted;
- join, leave, remove: as in `tests/soak/changes.py`.

At the end every key is read. The exit status is 1 if a request failed, a response was wrong, a step
did not finish, a node logged a traceback, or a node that was never killed was reported as down.
"""

import sys
import time
from collections.abc import Iterator

from bench.harness.clusters import scratch_folder
from bench.harness.nodes import list_down_reports
from bench.harness.report import make_parser, publish, say
from tests.soak.changes import Change, Cluster, join, leave, make, remove, table

QUIET_S = 3.0


def crash(cluster: Cluster, change: Change) -> None:
    """Kill and restart two nodes in turn. Together they could be a majority of some key."""
    for node in list(cluster.nodes.values())[:2]:
        cluster.kill(node.name)
        node.restart()
        cluster.nodes = {node.name: node, **cluster.nodes}
        cluster.settled()
        cluster.load.use(cluster.ports)


def check_logs(cluster: Cluster) -> Iterator[str]:
    reported = set(list_down_reports(cluster.started))
    if reported != cluster.killed:
        yield f"{sorted(cluster.killed)} were killed, but {sorted(reported)} were reported as down"
    for node in cluster.started:
        if traceback := node.log.read_text().partition("Traceback")[2]:
            yield f"{node.name} logged a traceback{traceback[:2000]}"


def run(cluster: Cluster) -> tuple[str, list[str]]:
    """Return the report and the problems."""
    periods = [cluster.load.fill()]
    changes = []
    for step in (crash, join, leave, remove):
        change = make(cluster, step, QUIET_S)
        changes.append(change)
        periods += [change.before, change.during]
        if change.stuck:
            break
    periods += [cluster.load.stop(), cluster.load.verify()]
    problems = [change.stuck for change in changes if change.stuck]
    problems += [text for period in periods for text in period.told]
    problems += check_logs(cluster)
    summary = (
        f"Of {sum(period.requests for period in periods)} requests, including a final read of all "
        f"keys, {sum(period.bad for period in periods)} failed or had a wrong response."
    )
    return f"{table(changes)}\n\n{summary}", problems


def main() -> None:
    parser = make_parser(__doc__)
    parser.add_argument("--nodes", type=int, default=30)
    parser.add_argument("--objects", type=int, default=1000)
    parser.add_argument("--rate", type=float, default=10.0, help="operations a second, all clients")
    parser.add_argument("--wait", type=float, default=600.0, help="timeout per step, seconds")
    given = parser.parse_args()
    if given.nodes < 3:
        parser.error("--nodes must be at least 3.")
    load = {"clients": 8, "objects": given.objects, "large": 4, "rate": given.rate}
    began = time.monotonic()
    with scratch_folder() as folder:
        cluster = Cluster(folder, load, given.wait, size=given.nodes, seeds=1, settings="")
        try:
            say(f"{given.nodes} nodes formed a cluster in {time.monotonic() - began:.0f} s")
            report, problems = run(cluster)
        finally:
            for node in cluster.started:
                node.kill()
    failures = (f"**Failed:** {problem}" for problem in problems)
    publish("\n\n".join([report, *failures]), given.page, "thirty")
    sys.exit(bool(problems))


if __name__ == "__main__":
    main()
