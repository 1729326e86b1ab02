"""Ends a run of the simulator as soon as it has violated an invariant."""

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from sim.world.schedule import VirtualTimeScheduler
from sim.world.tally import InvariantTally


class Found(Exception):
    """Ends a run after its first violation."""


@contextmanager
def stopping_at_the_first() -> Iterator[list[tuple[str, str]]]:
    """Let runs raise `Found` after their first violation, while the context is open.

    Yields a list, to which each violation is added as (invariant, text).
    """
    violations: list[tuple[str, str]] = []
    broken, step = InvariantTally.record_violation, VirtualTimeScheduler.run_next

    def note(tally: InvariantTally, invariant: str, at: float, text: str) -> None:
        violations.append((invariant, text))
        broken(tally, invariant, at, text)

    def stop(schedule: VirtualTimeScheduler) -> None:
        if violations:
            raise Found
        step(schedule)

    with (
        patch.object(InvariantTally, "record_violation", note),
        patch.object(VirtualTimeScheduler, "run_next", stop),
    ):
        yield violations
