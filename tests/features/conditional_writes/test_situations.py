"""Conditional writes give exact answers in the rare orders of events of `situations`."""

import pytest

from tests.features.conditional_writes.situations import SITUATIONS, let_a_write_reach_only_owner_1
from tests.features.conditional_writes.stage import STEP_S, Stage

CASES = [(name, state) for name, each in SITUATIONS.items() for state in each.versionings]


@pytest.mark.parametrize(("name", "versioning"), CASES)
def test_clients_get_the_right_responses(name, versioning):
    stage = SITUATIONS[name].play(versioning)
    assert stage.is_linearizable(), stage.answers()
    assert stage.answers() == SITUATIONS[name].answers


def test_a_read_repairs_the_owners_that_it_has_not_written_back_to():
    stage = Stage()
    let_a_write_reach_only_owner_1(stage, stage.put, "a")
    stage.cluster.get(stage.names["x"], stage.key, r=3)
    stage.cluster.pass_time(STEP_S)
    assert [len(stage.node(role).owned(stage.key).versions) for role in "123"] == [1, 1, 1]
