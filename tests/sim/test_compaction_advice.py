"""The simulated operator follows the advice for a compaction that a corrupt row has blocked."""

from random import Random

import pytest

from dynamo.features.compaction.task import StoreCompactor
from tests.sim.manual_run import ManualRun
from tests.support.random_seeds import self_test

pytestmark = [pytest.mark.long, self_test]


class BlockedRun(ManualRun):
    """A cluster whose compaction has failed so often that the next attempt is minutes away."""

    def __init__(self) -> None:
        super().__init__(2)
        self.cluster.request("n1", "POST", "/v1/background/scrub/pause")
        assert self.drive.flip_record_bit(Random(1), table_names=["records"])
        self.take_step("leave_free_pages")
        self.world.run_for(520)
        problems = self.cluster.get_json("n1", "/v1/problems")["problems"]
        assert "compaction_blocked" in {problem["code"] for problem in problems}

    def await_health(self) -> bool:
        return self._operator.await_health()


@pytest.mark.parametrize("is_advice_effective", [True, False])
def test_a_blocked_compaction_is_a_violation_unless_its_advice_helps(
    monkeypatch, is_advice_effective
):
    manual = BlockedRun()
    if not is_advice_effective:
        monkeypatch.setattr(StoreCompactor, "hurry", lambda _: None)
    assert manual.await_health() is is_advice_effective
    assert manual.list_violations() == ([] if is_advice_effective else ["I15"])
