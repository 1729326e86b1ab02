"""Parses and formats retention periods, in the JSON form of `/v1`."""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import datetime
from typing import Any

from dynamo.text.phrases import format_count, format_seconds
from dynamo.text.quantities import DAY_S, read_days, read_duration

DAYS_MAX = 36_500
YEARS_MAX = 100
YEAR_DAYS = 365


def read_period(text: str) -> dict[str, int]:
    """Parse "30d" into {"days": 30}, or "7y" into {"years": 7}. Raises `ValueError`."""
    days = read_days(text)
    try:
        read_duration(text)
    except ValueError:
        raise ValueError(f"has no unit; write {days}d for days, or {days}y for years") from None
    if not 0 < days <= DAYS_MAX:
        raise ValueError(f"is out of range; give a period from 1d to {YEARS_MAX}y")
    if re.fullmatch(r"[0-9]+ ?y(ears?)?", text.strip().lower()):
        return {"years": days // YEAR_DAYS}
    return {"days": days}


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
    years = abs(remaining_s) / DAY_S / YEAR_DAYS
    distance = f"{round(years, 1):g} years" if years >= 2 else format_seconds(abs(remaining_s))
    return f"{end:%Y-%m-%d %H:%M %Z} ({distance} {'from now' if remaining_s > 0 else 'ago'})"
