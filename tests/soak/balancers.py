"""Checks that no request fails behind nginx and HAProxy while three nodes restart in turn.

Four clients post forms through the shipped configurations, and never retry. Each node is stopped
with SIGTERM or killed, and started again. The next one follows as soon as /readyz is 200. The nodes
use the default gossip profile and no shutdown delay.
"""

from __future__ import annotations

import argparse
import io
import signal
import tempfile
from contextlib import redirect_stdout
from itertools import product
from pathlib import Path

from twisted.internet.task import react

from tests.support.balancers import SHIPPED, FormLoad, find_program, running_balancer
from tests.support.processes import Cluster

SIGNALS = ("SIGTERM", "SIGKILL")


async def measure(program: str, signals: list[signal.Signals], requests: int) -> FormLoad:
    with tempfile.TemporaryDirectory() as folder:
        cluster = Cluster(Path(folder), settings={"gossip": {"profile": "lan"}})
        try:
            await cluster.start()
            await cluster.steady()
            async with running_balancer(program, cluster, Path(folder)) as url:
                load = FormLoad(cluster, url)
                await load.run(signals, requests // len(signals) + 1)
                return load
        finally:
            with redirect_stdout(io.StringIO()):  # It prints the logs of the nodes.
                await cluster.close()


async def check(reactor: object, arguments: argparse.Namespace) -> None:
    failed = 0
    for program, name in product(arguments.balancers, arguments.signals):
        signals = [signal.Signals[name]] * arguments.restarts
        load = await measure(program, signals, arguments.requests)
        failed += len(load.failures)
        summary = (
            f"{program}, {load.restarts} x {name}: {len(load.failures)} of {load.requests} "
            f"requests failed, and the slowest took {load.longest_s:.1f} s"
        )
        print(summary, *load.failures[:10], sep="\n  ", flush=True)
    if failed:
        raise SystemExit(1)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--balancers", nargs="+", choices=SHIPPED, default=list(SHIPPED))
    parser.add_argument("--signals", nargs="+", choices=SIGNALS, default=SIGNALS)
    parser.add_argument("--requests", type=int, default=5000, help="minimum for each combination")
    parser.add_argument("--restarts", type=int, default=12, help="for each combination")
    arguments = parser.parse_args()
    if missing := [name for name in arguments.balancers if not find_program(name)]:
        raise SystemExit(f"Install {' and '.join(missing)} first.")
    react(check, [arguments])


if __name__ == "__main__":
    main()
