"""A stored policy's dates keep their meaning, whichever Python reads them."""

from typing import Any

import pytest

from dynamo.features.access.rules.policy_conditions import (
    list_outdated_dates,
    parse_conditions,
    parse_timestamp,
)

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


def list_outdated(operator: str, values: Any) -> list[str]:
    (condition,) = parse_conditions({operator: {"aws:CurrentTime": values}})
    return list_outdated_dates(condition)


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        *((f"2029-12-31{separator}24:00:00Z", 0) for separator in "Tt "),
        ("2029-12-31T24:00:00+05:60", -6 * 3600),
        ("2030-01-01T06:00:00+05:60", 0),
        ("20300101T000000-0099", 99 * 60),
        ("2030-01-01T00:00:00.5-00:00:99", 99.5),
        ("2030-01-01T05:30:00+05:30.0", 0),
        ("2030-01-01_00:00:07:000Z", 7),
    ],
)
def test_a_date_that_would_not_survive_a_rollback_is_only_read(text: str, seconds: float) -> None:
    assert parse_timestamp(text) == NEW_YEAR + seconds
    valid_dates = [NEW_YEAR, "2030-01-24", "2030-01-01T00:00:07.Z"]
    assert list_outdated("DateNotEquals", [*valid_dates, text]) == [text]
    assert list_outdated("StringEquals", text) == []


@pytest.mark.parametrize("text", ["", "2030-01-32", "2030-01-01T25:00Z", "2030-01-01T00:00+23:60"])
def test_a_date_that_no_release_has_accepted_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r"Invalid|must be"):
        parse_timestamp(text)
