"""Numbers and lists in the words that people use."""

from __future__ import annotations

from collections.abc import Iterable

NAMES_MAX = 5
"""Names that a sentence lists, at most."""

_TIMES = ((86400.0, "day", "days"), (3600.0, "hour", "hours"), (60.0, "min", "min"))
_SIZES = ((1e12, "TB"), (1e9, "GB"), (1e6, "MB"), (1e3, "kB"))


def spoken_time(seconds: float) -> str:
    """Return a duration, such as "0.02 s", "0.9 s", "42 s", "3 min" or "2 days"."""
    if seconds < 0.095:
        return f"{max(seconds, 0.01):.2f} s"
    if seconds < 9.95:
        return f"{seconds:.1f} s"
    if seconds < 120:
        return f"{seconds:.0f} s"
    for unit, one, many in _TIMES:
        # Below two hours minutes are more exact, and below two days hours.
        if seconds >= 2 * unit or unit == 60.0:
            count = round(seconds / unit)
            return f"{count} {one if count == 1 else many}"
    raise AssertionError("the last unit is always taken")


def spoken_size(size: float) -> str:
    """Return a number of bytes, such as "17 bytes", "1.2 GB" or "340 MB"."""
    for unit, word in _SIZES:
        if size >= unit:
            count = size / unit
            return f"{count:.1f} {word}" if count < 9.95 else f"{count:.0f} {word}"
    return spoken_count(round(size), "byte")


def spoken_count(count: int, one: str, many: str = "") -> str:
    """Return a number with its noun, such as "1 write" or "1,024 writes".

    `many` is the plural if it is not just `one` with an "s".
    """
    return f"{count:,} {one if count == 1 else many or one + 's'}"


def spoken_names(names: Iterable[str]) -> str:
    """Return names as a list, such as "n1, n2 and n3". If there are many, the rest is counted."""
    listed = sorted(names)
    if len(listed) > NAMES_MAX:
        listed = [*listed[: NAMES_MAX - 1], f"{len(listed) - NAMES_MAX + 1} others"]
    *first, last = listed or [""]
    return f"{', '.join(first)} and {last}" if first else last
