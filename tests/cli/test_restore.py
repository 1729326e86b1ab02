"""The times that `dynamo restore --as-of` takes."""

import time
from datetime import datetime

import pytest

from dynamo.cli.commands.restore import to_rfc3339


@pytest.mark.parametrize(
    ("text", "utc"),
    [
        ("2h", "2026-12-25T10:00:00"),
        ("30m ago", "2026-12-25T11:30:00"),
        ("9:05", "2026-12-25T08:05:00"),
        ("today 09:05:07", "2026-12-25T08:05:07"),
        ("yesterday 18:00", "2026-12-24T17:00:00"),
        ("2026-12-01 18:00", "2026-12-01T17:00:00"),
        ("2026-12-01T18:00:00.250Z", "2026-12-01T18:00:00.250000"),
    ],
)
def test_a_time_without_a_zone_is_local(text, utc, monkeypatch):
    monkeypatch.setenv("TZ", "CET-1")
    time.tzset()
    now = datetime.fromisoformat("2026-12-25T12:00:00Z").timestamp()
    assert datetime.fromisoformat(to_rfc3339(text, now)) == datetime.fromisoformat(f"{utc}Z")
