"""The command line of the scenarios that have their own checks instead of the oracle."""

from __future__ import annotations

import argparse
from collections import Counter
from collections.abc import Callable
from typing import Protocol

from dynamo.sim import node_logs


class ScenarioFailure(Exception):
    """The cluster has broken a guarantee."""


class Scenario(Protocol):
    events: list[str]
    """What the seed has drawn so far."""

    def run(self) -> None:
        """Run the scenario. Raise `ScenarioFailure` on a violation."""


def run_seeds(module: str, make_scenario: Callable[[int], Scenario]) -> int:
    """Run the seeds that the command line names, and return the exit status."""
    parser = argparse.ArgumentParser(
        prog=f"python -m {module}", description="The exit status is 1 if any seed fails."
    )
    parser.add_argument("--seeds", type=int, default=20, help="the number of seeds")
    parser.add_argument("--start", type=int, default=1, help="the first seed")
    arguments = parser.parse_args()
    node_logs.silence_logs()
    failures = 0
    events = Counter[str]()
    for seed in range(arguments.start, arguments.start + arguments.seeds):
        scenario = make_scenario(seed)
        try:
            scenario.run()
        except ScenarioFailure as error:
            failures += 1
            print(f"Seed {seed} ({', '.join(scenario.events)}): {error}", flush=True)
        events.update(scenario.events)
    print(", ".join(f"{event}: {count}" for event, count in sorted(events.items())))
    print(f"{failures} of {arguments.seeds} seeds failed.")
    return int(failures > 0)
