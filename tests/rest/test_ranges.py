"""Byte ranges: a client gets exactly the bytes that it asked for."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.rest.ranges import RangeNotSatisfiable, matches_if_range, parse_range

HUGE = "9" * 40


@pytest.mark.parametrize(
    ("header", "size", "expected"),
    [
        ("bytes=0-0", 10, (0, 1)),
        ("bytes=0-", 10, (0, 10)),
        ("bytes=3-5", 10, (3, 6)),
        ("bytes=9-9", 10, (9, 10)),
        ("bytes=5-100", 10, (5, 10)),
        ("bytes=-3", 10, (7, 10)),
        ("bytes=-100", 10, (0, 10)),
        ("Bytes=0-1", 10, (0, 2)),
        ("bytes= 0-1 ", 10, (0, 2)),
        (f"bytes=0-{HUGE}", 10, (0, 10)),
        (f"bytes=-{HUGE}", 10, (0, 10)),
    ],
)
def test_a_single_range_is_parsed(header: str, size: int, expected: tuple[int, int]) -> None:
    assert parse_range(header, size) == expected


@pytest.mark.parametrize(
    "header",
    [
        "",
        "bytes",
        "bytes=",
        "bytes=-",
        "bytes=a-b",
        "bytes=1",
        "bytes=5-3",
        "bytes=--1",
        "bytes=+1-2",
        "bytes=1-2,4-5",
        "bytes=0-0, -1",
        "items=0-1",
        "bytes=١-٢",
        "bytes=0x1-2",
        "bytes=1.0-2",
    ],
)
def test_any_other_range_header_is_ignored(header: str) -> None:
    """The client then gets the whole file. RFC 9110 §14.2 allows this for malformed headers,
    unknown units and several ranges."""
    assert parse_range(header, 10) is None


@pytest.mark.parametrize(
    ("header", "size"),
    [
        ("bytes=10-", 10),
        ("bytes=10-20", 10),
        ("bytes=-0", 10),
        ("bytes=0-", 0),
        ("bytes=0-0", 0),
        ("bytes=-1", 0),
        (f"bytes={HUGE}-", 10),
        (f"bytes={HUGE}-{HUGE}", 10),
        (f"bytes=10-{HUGE}", 10),
        (f"bytes=-{HUGE}", 0),
    ],
)
def test_a_range_past_the_end_is_unsatisfiable(header: str, size: int) -> None:
    with pytest.raises(RangeNotSatisfiable) as raised:
        parse_range(header, size)
    assert raised.value.size == size


@given(size=st.integers(0, 50), first=st.integers(0, 60), last=st.integers(0, 60))
def test_a_range_has_the_same_bytes_as_a_slice(size: int, first: int, last: int) -> None:
    data = bytes(range(size))
    try:
        span = parse_range(f"bytes={first}-{last}", size)
    except RangeNotSatisfiable:
        assert first >= size
        return
    if span is None:
        assert last < first
    else:
        assert data[span[0] : span[1]] == data[first : last + 1] != b""


@given(header=st.text(max_size=30), size=st.integers(0, 10))
def test_random_range_headers_do_no_harm(header: str, size: int) -> None:
    try:
        span = parse_range("bytes=" + header, size)
    except RangeNotSatisfiable:
        return
    assert span is None or 0 <= span[0] < span[1] <= size


@pytest.mark.parametrize(
    ("if_range", "expected"),
    [
        (None, True),
        ('"a"', True),
        ('"b"', False),
        ('W/"a"', False),
        ("Tue, 14 Nov 2023 22:13:20 GMT", False),
        ("nonsense", False),
        ("", False),
    ],
)
def test_if_range_needs_a_strong_match(if_range: str | None, expected: bool) -> None:
    assert matches_if_range(if_range, '"a"') is expected
