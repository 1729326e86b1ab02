"""Tests of the exponential backoff and the bounded map."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.common.bounds import BoundedMap, backoff

STEPS = st.tuples(st.sampled_from(["set", "touch", "pop"]), st.integers(0, 5), st.integers(1, 12))


@pytest.mark.long
def test_backoff_doubles_up_to_its_limit_and_never_overflows() -> None:
    assert [backoff(retries, 0.5, 3) for retries in (0, 1, 2, 3, 10**6)] == [0.5, 1, 2, 3, 3]


@given(st.lists(STEPS))
def test_a_bounded_map_keeps_the_newest_entries_that_fit(steps) -> None:
    bounded, model = BoundedMap(10, lambda _, value: value), []
    for action, key, value in steps:
        old = dict(model).get(key)
        model = [entry for entry in model if entry[0] != key]
        if action == "set":
            bounded[key] = value
            model.append((key, value))
        elif action == "touch":
            assert bounded.touch(key) == old
            model += [(key, old)] if old else []
        else:
            assert bounded.pop(key, None) == old
        while sum(weight for _, weight in model) > 10:
            del model[0]
        assert list(bounded.items()) == model
        assert bounded.weight == sum(bounded.values())
