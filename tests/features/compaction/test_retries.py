"""When an attempt that has failed or given way is repeated."""

import attrs
import pytest

from dynamo.errors import Corrupt, Overloaded, StorageFault, StorageFull
from dynamo.features.compaction.retries import Cause, GaveWay, record_setback
from tests.features.compaction.test_rules import usage_of

AMPLE, SHORT = usage_of(500, 32, 100), usage_of(500, 32, 10)


@pytest.mark.parametrize(
    ("error", "cause", "lacked_space"),
    [
        (GaveWay(), Cause.UPLOADS, True),
        (StorageFull(), Cause.NO_SPACE, True),
        (Corrupt("A row is corrupt."), Cause.CORRUPTION, False),
        (Overloaded("list"), Cause.OTHER, False),
    ],
)
def test_a_setback_keeps_its_cause(error, cause, lacked_space):
    setback = record_setback(None, error, 0.0, "")
    assert (setback.cause, setback.message) == (cause, str(error))
    assert setback.lacked_space is lacked_space


@pytest.mark.parametrize(
    ("error", "usage", "is_away", "delays_s"),
    [
        (StorageFault("EIO"), AMPLE, False, [30, 60, 120, 240, 480, 960, 1920, 3600, 3600]),
        (StorageFault("EIO"), AMPLE, True, [1, 2, 4, 8, 16, 30, 30]),
        (GaveWay(), AMPLE, False, [3600, 7200, 14400, 28800, 57600, 86400, 86400]),
        (GaveWay(), SHORT, False, [30, 60]),
    ],
)
def test_the_delay_doubles_up_to_its_limit(error, usage, is_away, delays_s):
    setback = None
    for delay_s in delays_s:
        setback = record_setback(setback, error, 100.0, "")
        assert not setback.is_retry_due(usage, 99.9 + delay_s, is_away=is_away)
        assert setback.is_retry_due(usage, 100.0 + delay_s, is_away=is_away)


def test_another_cause_begins_with_the_first_delay():
    setback = record_setback(record_setback(None, GaveWay(), 0.0, ""), StorageFull(), 0.0, "")
    assert setback.is_retry_due(AMPLE, 30.0, is_away=False)


@pytest.mark.parametrize(
    ("before", "after", "is_due"),
    [("", "/a", True), ("/a", "/b", True), ("/a", "/a", False), ("/a", "", False)],
)
def test_a_new_spare_directory_ends_the_delay(before, after, is_due):
    setback = record_setback(None, StorageFull(), 0.0, before)
    assert setback.is_retry_due(attrs.evolve(AMPLE, spare_dir=after), 0.0, is_away=False) is is_due
