"""Runs seeds of `dynamo.sim.diagnosis.scenario`. The exit status is 1 if any fails."""

from __future__ import annotations

import sys

from dynamo.sim.diagnosis.scenario import DiagnosisScenario
from dynamo.sim.scenario_runner import run_seeds

if __name__ == "__main__":
    sys.exit(run_seeds("dynamo.sim.diagnosis", DiagnosisScenario))
