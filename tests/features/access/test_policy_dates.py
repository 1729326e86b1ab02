"""A stored policy's dates keep their meaning, whichever Python reads them."""

import pytest

from dynamo.features.access.rules.policy_conditions import parse_timestamp

NEW_YEAR = 1893456000


@pytest.mark.parametrize(
    ("time", "seconds"),
    [
        ("T00:00:07Z", 7),
        ("T00:00:07.5Z", 7.5),
        ("T01:00:07+01:00", 7),
        (" 01:00:07+01:00:03", 4),
        ("T00:00:07:000Z", 7),
        ("T00:00:07:000", 7),
        ("T00:00:07.Z", 7),
        ("T01:00:07.+01:00", 7),
        ("T00:02.0Z", 120),
        ("T01.0Z", 3600),
        ("T000007.5Z", 7.5),
        ("T000007.Z", 7),
        ("t0002.0Z", 120),
    ],
)
def test_a_date_means_what_it_did_on_python_3_11(time: str, seconds: float) -> None:
    assert parse_timestamp(f"2030-01-01{time}") == NEW_YEAR + seconds


@pytest.mark.parametrize("separator", "Tt ")
def test_a_date_that_would_not_survive_a_rollback_is_refused(separator: str) -> None:
    with pytest.raises(ValueError, match="hour"):
        parse_timestamp(f"2030-01-01{separator}24:00:00Z")
