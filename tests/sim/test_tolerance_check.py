"""A combined run notices if the status promises more failures than requests survive."""

import attrs
import pytest

from dynamo.kernel.redundancy.availability import AvailabilityCache
from dynamo.kernel.redundancy.rules.participants import Impairment
from sim.combined import tolerance_check
from sim.run import run
from tests.mutants.operator_scripts import PLAIN, make_script
from tests.support.random_seeds import self_test

pytestmark = [pytest.mark.long, self_test]

PLAN = attrs.evolve(make_script(3, PLAIN, (0, "kill", "")), faults=(), seconds=1)


@pytest.mark.parametrize(
    ("weakness", "method", "blind_result"),
    [("full_disk", "_find_impairment", Impairment.NONE), ("shared_device", "_list_devices", ())],
)
def test_a_run_notices_an_overlooked_weakness(
    monkeypatch: pytest.MonkeyPatch, weakness: str, method: str, blind_result: object
) -> None:
    monkeypatch.setattr(tolerance_check, "WEAKNESSES", (weakness,))
    assert run(PLAN).tally.violations == []
    monkeypatch.setattr(AvailabilityCache, method, lambda self, name, report: blind_result)
    assert [violation.invariant for violation in run(PLAN).tally.violations] == ["I33"]
