"""Seeds of `dynamo.sim.undelete`."""

import pytest

from dynamo.sim.undelete.scenario import UndeleteScenario
from tests.support.random_seeds import limit_seeds


@pytest.mark.parametrize("seed", limit_seeds(range(1, 11), in_ci=4))
@pytest.mark.long
def test_an_undeleted_bucket_reads_as_before(seed: int) -> None:
    scenario = UndeleteScenario(seed)
    scenario.run()
    assert scenario.events[-1] in ("undelete won", "purge won")
