"""Moves beside writers, crashes and partitions."""

from __future__ import annotations

import pytest

from dynamo.features.file_operations.moves import Move
from dynamo.kernel.coordinator.requests import STRICT
from dynamo.sim.combined.plan import draw
from dynamo.sim.run import run
from tests.support.random_seeds import limit_seeds

pytestmark = pytest.mark.long


@pytest.mark.parametrize("seed", limit_seeds(range(1, 11), in_ci=2))
def test_no_acknowledged_write_is_lost(seed):
    assert [violation.message for violation in run(draw(seed, "moves")).tally.violations] == []


def test_a_plain_delete_of_the_source_is_detected(monkeypatch):
    async def delete_file(move, copied, attempt):
        await move.coordinator.delete(move.bucket, move.key, options=STRICT)
        return True

    monkeypatch.setattr(Move, "_delete_source", delete_file)
    violations = run(draw(1, "moves")).tally.violations
    assert any("The move of" in violation.message for violation in violations)
