"""The moments that people type, and all that are printed anywhere."""

import time
from collections.abc import Iterator
from datetime import datetime, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.text.phrases import render_local_time
from dynamo.text.timestamps import (
    TIMESTAMP_MAX_MS,
    read_deadline,
    read_timestamp_range,
    read_timestamp_span,
    timestamp,
)

NOW = datetime.fromisoformat("2026-12-25T12:00:00Z").timestamp()


@pytest.fixture(autouse=True, scope="module")
def in_central_europe() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("text", "utc", "span_ms"),
    [
        ("2h", "2026-12-25T10:00", 0),
        ("3 min ago", "2026-12-25T11:57", 0),
        ("1h30m", "2026-12-25T10:30", 0),
        ("9 days", "2026-12-16T12:00", 0),
        ("now", "2026-12-25T12:00", 0),
        ("9:05", "2026-12-25T08:05", 0),
        ("1:05 PM", "2026-12-25T12:05", 0),
        ("Today  09:05:07", "2026-12-25T08:05:07", 999),
        ("today 09:05:07.250", "2026-12-25T08:05:07.250", 0),
        ("yesterday", "2026-12-23T23:00", 0),
        ("2026-12-01", "2026-11-30T23:00", 0),
        ("20261201", "2026-11-30T23:00", 0),
        ("2026-07-01 18:00", "2026-07-01T16:00", 0),
        ("2026-12-01T18:00:00.000Z", "2026-12-01T18:00", 0),
        ("2026-12-01T18:00:00.123456789+05:30", "2026-12-01T12:30:00.123", 0),
        ("2026-12-01 18:00:00 -0500", "2026-12-01T23:00", 999),
        ("2026-12-01 18:00:00 UTC", "2026-12-01T18:00", 999),
        ("Tue, 01 Dec 2026 18:00:00 GMT", "2026-12-01T18:00", 999),
        ("20261201T180000Z", "2026-12-01T18:00", 999),
        ("1 Dec 2026, 18:00:00", "2026-12-01T17:00", 999),
        ("1 Dec 2026, 18:00:00 CET", "2026-12-01T17:00", 999),
        ("1 Jul 2026, 18:00:00 CEST", "2026-07-01T16:00", 999),
        ("1 Dec 2026, 18:00:00 GMT-5", "2026-12-01T23:00", 999),
        ("1 Dec 2026, 18:00:00 GMT+5:30", "2026-12-01T12:30", 999),
        ("2.000h", "2026-12-25T10:00:00", 0),
        ("1.500s ago", "2026-12-25T11:59:58.500", 0),
        ("1 Sept 18:00:00", "2026-09-01T16:00", 999),
        ("31 Dec", "2025-12-30T23:00", 0),
        ("1796148000123", "2026-12-01T18:00:00.123", 0),
        ("@1796148000", "2026-12-01T18:00", 999),
    ],
)
def test_timestamp_is_parsed(text: str, utc: str, span_ms: int) -> None:
    first_ms = round(datetime.fromisoformat(f"{utc}Z").timestamp() * 1000)
    assert read_timestamp_range(text, NOW, is_local=True) == (first_ms, first_ms + span_ms)


@pytest.mark.parametrize(
    ("text", "says"),
    [
        *(
            (text, "is not a time")
            for text in ("", "30", "2026", "25:00", "30 Feb", "1/2/2026", "-2h")
        ),
        ("1,000d", "is ambiguous"),
        ("3M", "may mean months"),
        ("2026-03-29 02:30", "was skipped"),
        ("2026-10-25 02:30", r"occurred twice.*02:30:00\+02:00 or .*02:30:00\+01:00"),
    ],
)
def test_invalid_or_ambiguous_timestamp_is_rejected(text: str, says: str) -> None:
    with pytest.raises(ValueError, match=says):
        read_timestamp_range(text, NOW, is_local=True)


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ("31.01.2090", "2090-01-31"),
        ("1/31/2090", "2090-01-31"),
        ("2090/1/2", "2090-01-02"),
        ("2.2.2090", "2090-02-02"),
        ("01-02-2090", "2090-02-01 or 2090-01-02"),
        ("31. 1. 2090, 14:30", "'2090-01-31 14:30'"),
    ],
)
def test_a_date_in_a_national_order_gets_advice_that_works(text: str, advice: str) -> None:
    for read in (read_timestamp_range, read_deadline):
        with pytest.raises(ValueError, match=f"; write {advice}$"):
            read(text, NOW, is_local=True)
        assert all(read(spelling, NOW, is_local=True) for spelling in advice.split(" or "))


@pytest.mark.parametrize(
    ("text", "span_s"),
    [
        *((text, 86_400) for text in ("2026-12-01", "yesterday", "1 Dec")),
        ("2026-10-25", 25 * 3600),
        *((text, 60) for text in ("9:05", "2026-12-01T18:00+02:00")),
        *((text, 1) for text in ("9:05:07", "2026-12-01T18:00:00+02:00", "1801120100")),
        *((text, 0.001) for text in ("2h", "9 days", "2026-12-01T18:00:00.000+02:00")),
    ],
)
def test_a_span_covers_the_last_unit_that_was_written(text: str, span_s: float) -> None:
    first_ms, last_ms = read_timestamp_span(text, NOW, is_local=True)
    assert last_ms + 1 - first_ms == span_s * 1000


def test_node_requires_a_time_zone() -> None:
    with pytest.raises(ValueError, match="has no time zone"):
        read_timestamp_range("today 09:05", NOW, is_local=False)


@given(st.integers(10**12, int(NOW * 1000)) | st.integers(1_792_886_000_000, 1_792_894_000_000))
def test_printed_timestamp_covers_the_original_instant(ms: int) -> None:
    for text in (timestamp(ms), render_local_time(timestamp(ms), NOW, with_seconds=True), str(ms)):
        first_ms, last_ms = read_timestamp_range(text, NOW, is_local=True)
        assert last_ms - 1000 < first_ms <= ms <= last_ms


@given(st.text("0123456789:-+. ,TZdecampgo", max_size=24))
def test_any_text_parses_or_is_rejected_with_a_message(text: str) -> None:
    try:
        first_ms, last_ms = read_timestamp_range(text, NOW, is_local=True)
        assert first_ms <= last_ms
    except ValueError as error:
        assert "; " in str(error)  # noqa: PT017


@given(st.integers(-(10**12), TIMESTAMP_MAX_MS))
def test_a_timestamp_is_formatted_as_by_the_standard_library(ms: int) -> None:
    moment = datetime(1970, 1, 1) + timedelta(milliseconds=ms)
    assert timestamp(ms) == moment.isoformat(timespec="milliseconds") + "Z"
