"""Conditional writes give exact answers in the rare orders of events of `situations`."""

from __future__ import annotations

import pytest

from tests.conditional.situations import SITUATIONS

CASES = [(name, state) for name, each in SITUATIONS.items() for state in each.versionings]


@pytest.mark.parametrize(("name", "versioning"), CASES)
def test_clients_get_the_right_answers(name, versioning):
    stage = SITUATIONS[name].play(versioning)
    assert stage.is_linearizable(), stage.answers()
    assert stage.answers() == SITUATIONS[name].answers
