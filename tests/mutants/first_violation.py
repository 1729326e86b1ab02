"""Ends a run of the simulator as soon as it has violated an invariant."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from dynamo.sim.world.schedule import Schedule
from dynamo.sim.world.tally import Tally


class Found(Exception):
    """Ends a run after its first violation."""


@contextmanager
def stopping_at_the_first() -> Iterator[list[tuple[str, str]]]:
    """Let runs raise `Found` after their first violation, while the context is open.

    Yields a list, to which each violation is added as (invariant, text).
    """
    violations: list[tuple[str, str]] = []
    broken, step = Tally.record_violation, Schedule._run_next

    def note(tally: Tally, invariant: str, at: float, text: str) -> None:
        violations.append((invariant, text))
        broken(tally, invariant, at, text)

    def stop(schedule: Schedule) -> None:
        if violations:
            raise Found
        step(schedule)

    with patch.object(Tally, "record_violation", note), patch.object(Schedule, "_run_next", stop):
        yield violations
