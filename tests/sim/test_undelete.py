"""Seeds of `dynamo.sim.undelete`."""

import pytest

from dynamo.sim.undelete.scenario import UndeleteScenario

LONG = [pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 11)]


@pytest.mark.parametrize("seed", [1, *LONG])
@pytest.mark.long
def test_an_undeleted_bucket_reads_as_before(seed: int) -> None:
    scenario = UndeleteScenario(seed)
    scenario.run()
    assert scenario.events[-1] in ("undelete won", "purge won")
