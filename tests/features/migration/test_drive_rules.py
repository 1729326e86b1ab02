"""Which tags and locks a version has if its drives disagree."""

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.cli.migrate.rules.drives import DriveState, compare_drives, find_acknowledged
from dynamo.features.migration.rules.protocol import Attributes

HOLD = {"x-amz-object-lock-legal-hold": "ON"}
TAGS = {"x-amz-tagging": "b=2&a=1"}
RETENTION = {
    "x-amz-object-lock-mode": "GOVERNANCE",
    "x-amz-object-lock-retain-until-date": "1970-01-01T00:00:05Z",
}


@pytest.mark.parametrize(
    ("drives", "set_size", "expected"),
    [
        ("a", 1, "a"),
        ("abbb", 4, "b"),
        ("abb", 4, "b"),
        ("bb", 4, "b"),
        ("ab", 4, None),
        ("b", 4, None),
        ("aabb", 4, None),
        ("abb", 5, None),
        ("bb", 5, None),
        ("abbb", 5, "b"),
        ("aaabbbbb", 4, "b"),
        ("", 0, None),
    ],
)
def test_a_value_is_acknowledged_if_no_other_can_have_a_majority(drives, set_size, expected):
    assert find_acknowledged(Counter(drives), set_size) == expected


@given(st.integers(1, 16), st.data())
def test_no_choice_of_offline_drives_lets_a_stale_value_win(set_size, data):
    stale = data.draw(st.text("ab", max_size=(set_size - 1) // 2))
    online = [value for value in stale.ljust(set_size, "c") if data.draw(st.booleans())]
    assert find_acknowledged(Counter(online), set_size) in ("c", None)


def test_each_attribute_has_its_own_majority():
    states = [HOLD | TAGS, HOLD | RETENTION, TAGS | RETENTION, HOLD | TAGS | RETENTION]
    assert compare_drives([DriveState(headers, 1) for headers in states], 4) == (
        Attributes("a=1&b=2", "GOVERNANCE 5000", "ON"),
        True,
        False,
    )


@pytest.mark.parametrize(
    "change", [HOLD, TAGS, RETENTION, {"content-type": "a/b"}, {"x-amz-meta-a": "1"}]
)
def test_an_even_split_decides_nothing(change):
    assert compare_drives([DriveState({}, 2), DriveState(change, 2)], 4) == (None, True, False)


def test_drives_may_differ_in_what_is_not_copied():
    states = [DriveState({}, 2), DriveState({"x-amz-replication-status": "COMPLETED"}, 1)]
    assert compare_drives(states, 4) == (Attributes(), False, True)
