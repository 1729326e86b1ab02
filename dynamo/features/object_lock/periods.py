"""Parses and formats retention periods, in the JSON form of `/v1`."""

import re
from collections.abc import Mapping
from datetime import datetime
from typing import Any

from dynamo.features.object_lock.years import YEAR_DAYS, count_days, day_range
from dynamo.text.phrases import format_count, format_seconds
from dynamo.text.quantities import DAY_S, read_days, read_duration, refuse_ambiguous_retention
from dynamo.text.timestamps import read_deadline

DAYS_MAX = 36_500
YEARS_MAX = 100

_MEAN_YEAR_DAYS = 365.2425
_YEARS = re.compile(r"[.,]?[0-9](?:[0-9.,_' ]|e[+-]?)*y", re.IGNORECASE)


def read_period(text: str) -> dict[str, int]:
    """Parse "30d" into {"days": 30}, or "7y" into {"years": 7}. Raises `ValueError`."""
    days = read_days(text)
    try:
        read_duration(text)
    except ValueError:
        raise ValueError(f"has no unit; write {days}d for days, or {days}y for years") from None
    if not 0 < days <= DAYS_MAX:
        raise ValueError(f"is out of range; give a period from 1d to {YEARS_MAX}y")
    years = _count_years(text)
    if days == years * YEAR_DAYS:
        return {"years": years}
    # A period such as "1y30d" is stored in days, which must suffice whenever it begins.
    return {"days": min(days + max(day_range(years)) - years * YEAR_DAYS, DAYS_MAX)}


def read_end(text: str, now: float) -> int:
    """Parse a local time, or a period from `now`, into Unix milliseconds. Raises `ValueError`."""
    refuse_ambiguous_retention(text)
    end_ms = read_deadline(text, now, is_local=True)
    years = _count_years(text)
    leap_days = count_days(int(now * 1000), years) - years * YEAR_DAYS
    return end_ms + leap_days * DAY_S * 1000


def _count_years(text: str) -> int:
    """Return the whole years that a valid period names, each of which is parsed as 365 days."""
    seconds = sum(map(read_duration, _YEARS.findall(" ".join(text.split()))))
    return int(seconds // (YEAR_DAYS * DAY_S))


def format_period(default: Mapping[str, Any]) -> str:
    """Format the period of a default retention, such as "30 days"."""
    unit = "day" if default.get("days") else "year"
    return format_count(default[f"{unit}s"], unit)


def format_default_retention(default: Mapping[str, Any] | None) -> str:
    return "none" if default is None else f"{default['mode']} for {format_period(default)}"


def format_end(until: str, now: float) -> str:
    """Format the end of a retention, such as "2027-01-31 12:00 UTC (30 days from now)"."""
    end = datetime.fromisoformat(until)
    remaining_s = end.timestamp() - now
    years = round(abs(remaining_s) / DAY_S / _MEAN_YEAR_DAYS, 1)
    distance = f"{years:g} years" if years >= 2 else format_seconds(abs(remaining_s))
    return f"{end:%Y-%m-%d %H:%M %Z} ({distance} {'from now' if remaining_s > 0 else 'ago'})"
