"""Runs seeds of `dynamo.sim.undelete.scenario`. The exit status is 1 if any fails."""

from __future__ import annotations

import argparse
import sys
from collections import Counter

from dynamo.sim import node_logs
from dynamo.sim.undelete.scenario import UndeleteFailure, UndeleteRun


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m dynamo.sim.undelete", description=__doc__)
    parser.add_argument("--seeds", type=int, default=20, help="the number of seeds")
    parser.add_argument("--start", type=int, default=1, help="the first seed")
    given = parser.parse_args()
    node_logs.silence()
    failed, events = 0, Counter[str]()
    for seed in range(given.start, given.start + given.seeds):
        scenario = UndeleteRun(seed)
        try:
            scenario.run()
        except UndeleteFailure as error:
            failed += 1
            print(f"Seed {seed} ({', '.join(scenario.events)}): {error}", flush=True)
        events.update(scenario.events)
    print(", ".join(f"{event}: {count}" for event, count in sorted(events.items())))
    print(f"{failed} of {given.seeds} seeds failed.")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
