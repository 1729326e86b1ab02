"""Runs seeds of `dynamo.sim.undelete.scenario`. The exit status is 1 if any fails."""

from __future__ import annotations

import sys

from dynamo.sim.scenario_runner import run_seeds
from dynamo.sim.undelete.scenario import UndeleteScenario

if __name__ == "__main__":
    sys.exit(run_seeds("dynamo.sim.undelete", UndeleteScenario))
