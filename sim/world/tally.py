"""The results of the oracle's checks: how often each invariant was tested, and its violations."""

from collections import Counter

import attrs


@attrs.frozen
class Violation:
    invariant: str

    at: float
    """Virtual seconds since the start of the run."""

    message: str


@attrs.define
class InvariantTally:
    exercised: Counter[str] = attrs.field(factory=Counter)
    """Number of checks per invariant, whether passed or failed."""

    violations: list[Violation] = attrs.field(factory=list)

    skipped: Counter[tuple[str, str]] = attrs.field(factory=Counter)
    """Number of checks whose premise did not hold, by invariant and reason."""

    def record_pass(self, invariant: str, times: int = 1) -> None:
        """Count passed checks of an invariant."""
        self.exercised[invariant] += times

    def record_skip(self, invariant: str, reason: str) -> None:
        """Count a check that was left out."""
        self.skipped[invariant, reason] += 1

    def record_violation(self, invariant: str, at: float, message: str) -> None:
        """Record a violation. `at` is in virtual seconds since the start of the run."""
        self.exercised[invariant] += 1
        self.violations.append(Violation(invariant, at, message))
