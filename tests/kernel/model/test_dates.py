"""The dates of versions, under any history of the clock."""

from __future__ import annotations

from itertools import combinations

from hypothesis import given
from hypothesis import strategies as st

from dynamo.features.mirrors.rules.offer_checks import check_offer
from dynamo.features.mirrors.rules.offers import make_offer
from dynamo.kernel.model.dates import DateValidator, date_ms_of, with_date
from dynamo.kernel.model.formats.metadata import DATE_META
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS, HybridClock
from dynamo.kernel.model.isolated_writes import CLOCK_SKEW_MS
from dynamo.kernel.model.record import Version, make_draft

DRAFT = make_draft(write=b"w", size=0, etag="")
STAMP = 100_000 << LOGICAL_BITS


def write(draft: Version, stamp: int, now_ms: int) -> Version:
    return with_date(draft, stamp, now_ms).with_dot("n1", 1, stamp)


@given(st.lists(st.integers(1, 20_000), max_size=5))
def test_dates_follow_the_clock_and_no_replaced_date_is_current(times_ms: list[int]) -> None:
    clock = HybridClock()
    versions = [write(DRAFT, clock.tick(now_ms), now_ms) for now_ms in times_ms]
    for version, now_ms in zip(versions, times_ms, strict=True):
        assert now_ms <= date_ms_of(version) <= now_ms + CLOCK_SKEW_MS
    for old, new in combinations([DateValidator.from_version(v, 0) for v in versions], 2):
        assert new.is_unmodified_since(old.date_s) == (old.date_s == new.date_s)


def test_only_a_past_date_between_date_and_timestamp_is_undecided() -> None:
    dates = DateValidator(date_s=10, stamp_s=100, now_s=50)
    times_s = (9, 10, 50, 60, 100, 101)
    assert list(filter(dates.is_unmodified_since, times_s)) == [10, 101]
    assert list(filter(dates.is_modified_since, times_s)) == [9, 60, 100]
    assert dates._replace(now_s=200).is_modified_since(100)


def test_a_right_clock_adds_no_metadata() -> None:
    assert with_date(DRAFT, STAMP, 100_000 - CLOCK_SKEW_MS) is DRAFT


def test_a_revision_keeps_the_date() -> None:
    revision = write(DRAFT, STAMP, 7).change(b"tags", ())
    assert date_ms_of(write(revision, STAMP + 1, 8)) == 7


def test_a_copied_or_invalid_date_is_ignored() -> None:
    for text in (f"{STAMP - 1} 7", f"{STAMP} 999999", f"{STAMP} -1", ""):
        version = make_draft(write=b"w", size=0, etag="", stamp=STAMP, meta={DATE_META: text})
        assert date_ms_of(version) == 100_000


def test_a_mirror_target_accepts_a_date() -> None:
    check_offer(make_offer("key", "null", write(DRAFT, STAMP, 7)), 7)
