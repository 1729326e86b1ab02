"""The dates of versions, under any history of the clock."""

from itertools import combinations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.features.mirrors.rules.offer_checks import check_offer
from dynamo.features.mirrors.rules.offers import make_offer
from dynamo.kernel.model.dates import (
    NEW_FILE,
    DateValidator,
    date_ms_of,
    latest_dating,
    may_be_backdated,
    with_date,
)
from dynamo.kernel.model.formats.metadata import DATE_META
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS, HybridClock
from dynamo.kernel.model.isolated_writes import CLOCK_SKEW_MS
from dynamo.kernel.model.record import Version, make_draft

DRAFT = make_draft(write=b"w", size=0, etag="")
STAMP = 100_000 << LOGICAL_BITS


def write(draft: Version, stamp: int, now_ms: int, *replaced: Version) -> Version:
    return with_date(draft, stamp, now_ms, latest_dating(replaced)).with_dot("n1", 1, stamp)


def overwrite_at(times_ms: list[int]) -> list[Version]:
    """Return the versions of one file, which a node restarts before writing."""
    versions: list[Version] = []
    for now_ms in times_ms:
        stamp = HybridClock().tick(now_ms, after=versions[-1].stamp if versions else 0)
        versions.append(write(DRAFT, stamp, now_ms, *versions[-1:]))
    return versions


@given(st.lists(st.integers(1, 20_000), max_size=5))
def test_new_files_follow_the_clock_and_no_deleted_date_is_current(times_ms: list[int]) -> None:
    clock = HybridClock()
    versions = [write(DRAFT, clock.tick(now_ms), now_ms) for now_ms in times_ms]
    for version, now_ms in zip(versions, times_ms, strict=True):
        assert now_ms <= date_ms_of(version) <= now_ms + CLOCK_SKEW_MS
    for old, new in combinations([DateValidator.from_version(v, 0) for v in versions], 2):
        assert new.is_unmodified_since(old.date_s) == (old.date_s == new.date_s)


@given(st.lists(st.integers(1, 200_000), max_size=8))
def test_an_overwrite_is_dated_before_neither_its_predecessor_nor_the_clock(times_ms) -> None:
    versions = overwrite_at(times_ms)
    dates_ms = list(map(date_ms_of, versions))
    assert dates_ms == sorted(dates_ms)
    assert all(date_ms >= now_ms for date_ms, now_ms in zip(dates_ms, times_ms, strict=True))
    assert not any(map(may_be_backdated, versions))


def test_each_second_of_overwrites_moves_a_future_date_by_a_second() -> None:
    versions = overwrite_at([900_000, 1_000, 1_500, 2_000, 60_000, 950_000])
    assert list(map(date_ms_of, versions)) == [900_000, 901_000, 901_001, 902_000, 903_000, 950_000]


@pytest.mark.parametrize("skew_ms", [2_500, 30_000, 600_000])
def test_a_busy_file_does_not_outrun_the_faster_of_two_clocks(skew_ms) -> None:
    times_ms = [1_000_000 + 20 * step - step % 2 * skew_ms for step in range(1000)]
    assert date_ms_of(overwrite_at(times_ms)[-1]) <= max(times_ms) + CLOCK_SKEW_MS


def test_an_overwrite_believes_a_timestamp_that_may_come_from_a_peer() -> None:
    old_version = write(DRAFT, 10_000 << LOGICAL_BITS, 10_000)
    assert date_ms_of(write(DRAFT, STAMP, 70_000, old_version)) == 100_000
    assert date_ms_of(write(DRAFT, STAMP, 20_000, old_version)) == 20_000


def test_a_file_that_follows_a_delete_is_new() -> None:
    tombstone = make_draft(write=b"d", size=0, etag="", deleted=True).with_dot("n1", 1, STAMP)
    assert date_ms_of(write(DRAFT, STAMP + 1, 7, tombstone)) == 7


def test_only_a_past_date_between_date_and_timestamp_is_undecided() -> None:
    dates = DateValidator(date_s=10, stamp_s=100, now_s=50)
    times_s = (9, 10, 50, 60, 100, 101)
    assert list(filter(dates.is_unmodified_since, times_s)) == [10, 101]
    assert list(filter(dates.is_modified_since, times_s)) == [9, 60, 100]
    assert dates._replace(now_s=200).is_modified_since(100)


def test_a_right_clock_adds_no_metadata() -> None:
    assert with_date(DRAFT, STAMP, 100_000 - CLOCK_SKEW_MS, NEW_FILE) is DRAFT


def test_a_revision_keeps_the_date() -> None:
    revision = write(DRAFT, STAMP, 7).change(b"tags", ())
    assert date_ms_of(write(revision, STAMP + 1, 8)) == 7


def test_a_copied_or_invalid_date_is_ignored() -> None:
    for text in (f"{STAMP - 1} 7", f"{STAMP} {10**15 - 1}", f"{STAMP} -1", ""):
        version = make_draft(write=b"w", size=0, etag="", stamp=STAMP, meta={DATE_META: text})
        assert date_ms_of(version) == 100_000


def test_a_mirror_target_accepts_a_date() -> None:
    check_offer(make_offer("key", "null", write(DRAFT, STAMP, 7)), 7)
