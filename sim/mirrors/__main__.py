"""Runs seeds of `sim.mirrors.scenario`. The exit status is 1 if any fails."""

import argparse
import sys
from collections import Counter

from sim import node_logs
from sim.mirrors.scenario import MirrorScenario
from sim.mirrors.sites import MirrorViolation


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m sim.mirrors", description=__doc__)
    parser.add_argument("--seeds", type=int, default=20, help="the number of seeds")
    parser.add_argument("--start", type=int, default=1, help="the first seed")
    parser.add_argument("--seed", type=int, help="run only this seed, and show each step")
    options = parser.parse_args()
    node_logs.silence_logs()
    batch = range(options.start, options.start + options.seeds)
    seeds = batch if options.seed is None else [options.seed]
    failures = 0
    event_counts = Counter[str]()
    for seed in seeds:
        scenario = MirrorScenario(seed, log_line=None if options.seed is None else print)
        try:
            scenario.play()
        except MirrorViolation as violation:
            failures += 1
            print(f"Seed {seed} ({scenario.setup}): {violation}", flush=True)
        event_counts += scenario.event_counts
    print(", ".join(f"{count} {event}" for event, count in sorted(event_counts.items())))
    print(f"{failures} of {len(seeds)} seeds have failed.")
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())
