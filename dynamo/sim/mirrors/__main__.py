"""Runs seeds of `dynamo.sim.mirrors.scenario`. The exit status is 1 if any fails."""

from __future__ import annotations

import argparse
import sys
from collections import Counter

from dynamo.sim import node_logs
from dynamo.sim.mirrors.scenario import MirrorRun
from dynamo.sim.mirrors.sites import MirrorViolation


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m dynamo.sim.mirrors", description=__doc__)
    parser.add_argument("--seeds", type=int, default=20, help="the number of seeds")
    parser.add_argument("--start", type=int, default=1, help="the first seed")
    parser.add_argument("--seed", type=int, help="run only this seed, and show each step")
    given = parser.parse_args()
    node_logs.silence()
    seeds = range(given.start, given.start + given.seeds) if given.seed is None else [given.seed]
    failed = 0
    happened = Counter[str]()
    for seed in seeds:
        days = MirrorRun(seed, say=None if given.seed is None else print)
        try:
            days.play()
        except MirrorViolation as broken:
            failed += 1
            print(f"Seed {seed} ({days.setup}): {broken}", flush=True)
        happened += days.happened
    print(", ".join(f"{count} {what}" for what, count in sorted(happened.items())))
    print(f"{failed} of {len(seeds)} seeds have failed.")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
