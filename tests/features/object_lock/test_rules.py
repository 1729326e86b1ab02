"""The rules by which a lock protects a version."""

from datetime import datetime

import pytest

from dynamo.features.object_lock.periods import format_end, read_end, read_period
from dynamo.features.object_lock.rules import (
    DefaultRetention,
    Retention,
    can_change_retention,
    default_retention,
    encode_lock_config,
    lock_reason,
    retention_of,
)
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.documents import make_documents
from dynamo.kernel.model.formats.merge_attributes import RETENTION
from dynamo.kernel.model.formats.versions import LOCK, supports_object_lock
from dynamo.kernel.model.record import Version

GOVERNED, FIXED = Retention("GOVERNANCE", 100), Retention("COMPLIANCE", 100)


def version(**notes: str) -> Version:
    named = {name.replace("_", "-"): text for name, text in notes.items()}
    return Version("a", 1, 1, b"w", 0, "e", notes=make_documents(named))


@pytest.mark.parametrize(
    ("retention", "now_ms", "bypass", "is_locked"),
    [
        (GOVERNED, 99, False, True),
        (GOVERNED, 99, True, False),
        (GOVERNED, 100, False, False),
        (FIXED, 99, True, True),
        (FIXED, 100, False, False),
    ],
)
def test_a_version_is_locked_until_its_date(
    retention: Retention, now_ms: int, bypass: bool, is_locked: bool
) -> None:
    held = version(**{RETENTION: retention.encode()})
    assert retention_of(held) == retention
    assert bool(lock_reason(held, now_ms, bypass=bypass)) == is_locked


def test_a_legal_hold_locks_without_a_date() -> None:
    for text, is_locked in (("ON", True), ("OFF", False)):
        assert bool(lock_reason(version(legal_hold=text), 0, bypass=True)) == is_locked


@pytest.mark.parametrize(
    ("old", "new", "plain", "bypassed"),
    [
        (None, FIXED, True, True),
        (GOVERNED, Retention("GOVERNANCE", 101), True, True),
        (GOVERNED, Retention("GOVERNANCE", 99), False, True),
        (GOVERNED, FIXED, False, True),
        (GOVERNED, None, False, True),
        (FIXED, Retention("COMPLIANCE", 101), True, True),
        (FIXED, Retention("COMPLIANCE", 99), False, False),
        (FIXED, Retention("GOVERNANCE", 200), False, False),
        (FIXED, None, False, False),
    ],
)
def test_a_retention_can_only_become_stricter(
    old: Retention | None, new: Retention | None, plain: bool, bypassed: bool
) -> None:
    """A client that may bypass the governance mode can also weaken that one."""
    assert can_change_retention(old, new, 50, bypass=False) == plain
    assert can_change_retention(old, new, 50, bypass=True) == bypassed
    assert can_change_retention(old, new, 100, bypass=False)


def test_new_files_get_the_default_of_their_bucket() -> None:
    plain = BucketProperties()
    assert not supports_object_lock(plain)
    assert default_retention(plain) is None
    locked = plain.with_documents(1, {LOCK: encode_lock_config(None)})
    assert supports_object_lock(locked)
    assert default_retention(locked) is None
    default = DefaultRetention("COMPLIANCE", "Years", 2)
    properties = plain.with_documents(1, {LOCK: encode_lock_config(default)})
    assert default_retention(properties) == default
    assert default.retention_from(5) == Retention("COMPLIANCE", 5 + 730 * 86_400_000)


@pytest.mark.parametrize("retention", [GOVERNED, FIXED])
def test_a_legal_hold_and_a_retention_lock_independently(retention: Retention) -> None:
    notes = {RETENTION: retention.encode()}
    assert lock_reason(version(legal_hold="ON", **notes), 100, bypass=True)
    assert lock_reason(version(legal_hold="OFF", **notes), 99, bypass=False)


def test_a_retention_cannot_be_weakened_in_its_last_millisecond() -> None:
    assert not can_change_retention(FIXED, None, 99, bypass=True)
    assert can_change_retention(FIXED, FIXED, 99, bypass=False)


def test_a_default_in_days_keeps_its_mode_and_unit() -> None:
    config = encode_lock_config(DefaultRetention("GOVERNANCE", "Days", 30))
    default = default_retention(BucketProperties().with_documents(1, {LOCK: config}))
    assert default.retention_from(5) == Retention("GOVERNANCE", 5 + 30 * 86_400_000)
    assert default.unit == "Days"


def test_the_end_of_a_retention_is_shown_up_to_the_year_9999() -> None:
    assert GOVERNED.until == "1970-01-01T00:00:00.100Z"
    assert Retention("GOVERNANCE", 10**15).until == "9999-12-31T23:59:59.999Z"


def noon_of(day: str) -> int:
    return int(datetime.fromisoformat(f"{day}T12:00Z").timestamp())


@pytest.mark.parametrize(
    ("start", "years", "end"),
    [
        ("2027-01-01", 10, "2037-01-01"),
        ("2027-03-01", 1, "2028-03-01"),
        ("2028-02-28", 1, "2029-02-28"),
        ("2028-02-29", 1, "2029-03-01"),
        ("2028-02-29", 4, "2032-02-29"),
        ("2096-02-29", 4, "2100-03-01"),
        ("2027-12-31", 100, "2127-12-31"),
        ("2027-12-31", 900, "2927-12-31"),
    ],
)
def test_years_end_on_their_anniversary(start: str, years: int, end: str) -> None:
    now = noon_of(start)
    retention = DefaultRetention("COMPLIANCE", "Years", years).retention_from(now * 1000)
    assert retention.until == f"{end}T12:00:00.000Z"
    for text in f"{years}y", f"in {years} Years", f"P{years}Y", f"{years}.0y":
        assert read_end(text, now) == retention.until_ms
    assert read_end(f"{years}y 2d", now) == retention.until_ms + 2 * 86_400_000
    assert years == 1 or f"({years} years from now)" in format_end(retention.until, now)


def test_days_and_dates_get_no_leap_days() -> None:
    now = noon_of("2027-01-01")
    for text in "3650d", "3650 days", "2036-12-29T12:00:00Z":
        assert read_end(text, now) == noon_of("2036-12-29") * 1000


@pytest.mark.parametrize(
    ("text", "period"),
    [
        ("7y", {"years": 7}),
        ("P7Y", {"years": 7}),
        ("7.0 years", {"years": 7}),
        ("2555d", {"days": 2555}),
        ("0.2y", {"days": 73}),
        ("1y30d", {"days": 396}),
        ("99y364d", {"days": 36_500}),
    ],
)
def test_a_period_keeps_its_years_or_has_room_for_their_leap_days(text: str, period: dict) -> None:
    assert read_period(text) == period


@pytest.mark.parametrize("years", [1, 3, 4, 5, 10])
def test_a_default_is_shorter_if_any_upload_would_be_free_sooner(years: int) -> None:
    starts_ms = [noon_of("2027-01-01") * 1000 + day * 86_400_000 for day in range(0, 1461, 30)]
    defaults = [DefaultRetention("GOVERNANCE", "Years", years + more) for more in (0, 1)]
    defaults += [DefaultRetention("GOVERNANCE", "Days", years * 365 + more) for more in range(5)]
    for new in defaults:
        for old in defaults:
            assert new.can_end_before(old) == any(
                new.retention_from(start_ms).until_ms < old.retention_from(start_ms).until_ms
                for start_ms in starts_ms
            )


def test_a_retention_covers_one_that_is_neither_longer_nor_stricter() -> None:
    assert GOVERNED.covers(GOVERNED)
    assert FIXED.covers(GOVERNED)
    assert not GOVERNED.covers(FIXED)
    assert not FIXED.covers(Retention("GOVERNANCE", 101))
