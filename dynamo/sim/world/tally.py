"""The results of the oracle's checks: how often each invariant was tested, and its violations."""

from __future__ import annotations

from collections import Counter

import attrs


@attrs.frozen
class Violation:
    """A case in which an invariant did not hold."""

    invariant: str

    at: float
    """Virtual seconds since the start of the run."""

    text: str
    """A description of what was wrong."""


@attrs.define
class Tally:
    """The tests and the violations of each invariant."""

    exercised: Counter[str] = attrs.field(factory=Counter)
    """Number of tests by invariant, passed or not."""

    violations: list[Violation] = attrs.field(factory=list)

    def held(self, invariant: str, times: int = 1) -> None:
        """Count tests that an invariant passed."""
        self.exercised[invariant] += times

    def broken(self, invariant: str, at: float, text: str) -> None:
        """Record a violation. `at` is in virtual seconds since the start of the run."""
        self.exercised[invariant] += 1
        self.violations.append(Violation(invariant, at, text))
