"""Runs seeds of `dynamo.sim.identity.scenario`. The exit status is 1 if any fails."""

from __future__ import annotations

import sys

from dynamo.sim.identity.scenario import NodeIdentityScenario
from dynamo.sim.scenario_runner import run_seeds

if __name__ == "__main__":
    sys.exit(run_seeds("dynamo.sim.identity", NodeIdentityScenario))
