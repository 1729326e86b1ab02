import time

import pytest


@pytest.fixture
def _other_time_zone(monkeypatch):
    monkeypatch.setenv("TZ", "UTC+5")
    time.tzset()
    yield
    monkeypatch.undo()
    time.tzset()
