"""Moves beside writers and crashes lose nothing, and the oracle would notice a loss."""

import attrs
import pytest

from dynamo.errors import NotReady
from dynamo.features.file_operations.moves import Move
from dynamo.kernel.coordinator.requests import STRICT
from sim.combined.ledger import Ledger
from sim.combined.plan import draw
from sim.run import run
from tests.mutants.hunt import Hunt, hunt
from tests.mutants.of_moves import (
    DELETES_A_LATER_WRITE,
    LATEST,
    ORDERED_IN_THE_PAST,
    SLOPPY,
    VERSIONED,
    make_moves_script,
)
from tests.mutants.patch import applied
from tests.support.random_seeds import find_seed, limit_seeds, self_test

pytestmark = pytest.mark.long

SIBLINGS = attrs.evolve(LATEST, name="siblings", is_strict=False, has_siblings=True)


def describe_violations(bucket, seed=1, count=2):
    plan = make_moves_script(1, bucket, "pause", count=count, seconds=0.3)
    violations = run(attrs.evolve(plan, seed=seed)).tally.violations
    return "\n".join(f"{violation.invariant}: {violation.message}" for violation in violations)


@pytest.mark.parametrize("seed", limit_seeds(range(1, 11), in_ci=1))
def test_no_acknowledged_write_is_lost(seed):
    plan = make_moves_script(3, LATEST, "kill", count=5, seconds=2)
    sloppy = attrs.evolve(SLOPPY, name="sloppy")
    buckets = (LATEST, sloppy, SIBLINGS, attrs.evolve(VERSIONED, is_encrypted=True))
    outcome = run(attrs.evolve(plan, seed=seed, operator_buckets=buckets))
    assert outcome.tally.violations == []
    assert outcome.operations["move 200"]
    assert outcome.operations["copy 200"]


@pytest.mark.parametrize("version_id", ["", "fe5c"])
def test_a_failed_upload_stands_in_only_for_a_copy_without_a_version_id(version_id):
    ledger = Ledger((VERSIONED,))
    file = ledger.add_file(VERSIONED)
    upload, copy = (ledger.add_write(file, body) for body in (b"failed", b"moved"))
    copy.successor = upload
    copy.record_version_id(version_id)
    assert copy.successor is (None if version_id else upload)


@self_test
def test_the_common_plan_finds_a_move_that_is_ordered_in_the_past():
    def loses_a_file(seed):
        plan = draw(seed)
        if "moves" not in plan.features or all(step.kind != "partition" for step in plan.faults):
            return False
        kill = hunt(Hunt(ORDERED_IN_THE_PAST.name, (seed,), preset=""))
        return kill.invariant in ORDERED_IN_THE_PAST.invariants

    seed = find_seed(loses_a_file, 200, likely=68)
    assert run(draw(seed)).tally.violations == []


@self_test
@pytest.mark.parametrize(
    ("bucket", "symptom"),
    [(SIBLINGS, "I26"), (VERSIONED, "is hidden by a move")],
    ids=["siblings", "versions"],
)
def test_a_plain_delete_of_the_source_is_detected(bucket, symptom):
    with applied(DELETES_A_LATER_WRITE):
        find_seed(lambda seed: symptom in describe_violations(bucket, seed, count=10), 10)


@self_test
def test_a_failed_move_may_not_delete_its_source_without_a_copy(monkeypatch):
    async def delete_and_fail(move):
        await move.coordinator.delete(move.bucket, move.key, options=STRICT)
        raise NotReady("The move has failed.")

    monkeypatch.setattr(Move, "_store_copy", lambda move, *_: delete_and_fail(move))
    assert "I26" in describe_violations(LATEST)


@self_test
@pytest.mark.parametrize("bucket", [LATEST, VERSIONED], ids=["latest", "versions"])
def test_a_source_that_stays_is_detected(monkeypatch, bucket):
    async def keep_source(*_):
        return True

    monkeypatch.setattr(Move, "_delete_source", keep_source)
    assert "I3:" in describe_violations(bucket)
