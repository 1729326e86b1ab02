"""Numbers, times and names in the form in which people read them."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

MISSING = "–"
"""Printed for what an older node does not tell."""

_UNITS = ((1e15, "PB"), (1e12, "TB"), (1e9, "GB"), (1e6, "MB"), (1e3, "kB"))
_SPANS = ((172800, 86400, "days"), (7200, 3600, "h"), (120, 60, "min"))


def size(count: float | None) -> str:
    """Return a number of bytes as text, such as 3.4 MB."""
    if count is None:
        return MISSING
    for unit, name in _UNITS:
        if count >= unit * 0.9995:
            return (
                f"{count / unit:.3g} {name}"
                if count < unit * 999.5
                else f"{count / unit:.0f} {name}"
            )
    return f"{count:.0f} B"


def number(count: int | None) -> str:
    """Return a count with separators, such as 8,160."""
    return MISSING if count is None else f"{count:,}"


def plural(count: int, thing: str) -> str:
    """Return a count of things, such as "1 file" or "3 files"."""
    return f"{count:,} {thing}" if count == 1 else f"{count:,} {thing}s"


def span(seconds: float) -> str:
    """Return a length of time, such as "41 s" or "3 min"."""
    for least, unit, name in _SPANS:
        if seconds >= least:
            return f"{seconds / unit:.0f} {name}"
    return f"{max(seconds, 0):.0f} s"


def moment(iso: str | None, now: float, *, with_seconds: bool = False) -> str:
    """Return an ISO time in the local time zone, such as "today 15:37". `now` is the time since the
    epoch."""
    seconds = epoch(iso)
    if seconds is None:
        return MISSING
    then, today = datetime.fromtimestamp(seconds), datetime.fromtimestamp(now)
    day = "today" if then.date() == today.date() else f"{then:%Y-%m-%d}"
    comes_twice = then.replace(fold=0).timestamp() != then.replace(fold=1).timestamp()
    zone = f"{then.astimezone():%z}" if comes_twice else ""  # The clocks were put back.
    return f"{day} {then:%H:%M:%S}{zone}" if with_seconds else f"{day} {then:%H:%M}{zone}"


def epoch(iso: str | None) -> float | None:
    """Return an ISO time in seconds since the epoch, or None if it is missing or not valid."""
    try:
        return datetime.fromisoformat(iso).timestamp() if iso else None
    except (ValueError, TypeError):
        return None


def names(found: Sequence[str], most: int = 12) -> str:
    """Return names as part of a sentence, such as "n1, n2 and n3"."""
    shown = [printable(_shorten(name)) for name in found[:most]]
    if len(found) > most:
        shown.append(f"{len(found) - most:,} more")
    return " and ".join([", ".join(shown[:-1]), shown[-1]] if len(shown) > 1 else shown)


def _shorten(name: str, most: int = 100) -> str:
    return name if len(name) <= most else f"{name[: most // 2]}…{name[-most // 2 :]}"


def printable(text: str) -> str:
    """Return text without control characters.

    The names of files come from anybody, and could otherwise control the terminal.
    """
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)
