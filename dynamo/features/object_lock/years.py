"""Calendar years, in UTC."""

from datetime import date

YEAR_DAYS = 365
"""The days of a year without 29 February."""

_EPOCH = date(1970, 1, 1).toordinal()
_DAY_MS = 24 * 60 * 60 * 1000
_CYCLE_YEARS = 400
_CYCLE_DAYS = 146_097


def count_days(start_ms: int, years: int) -> int:
    """Return the days from a Unix time to its anniversary. That of 29 February may be 1 March."""
    start = date.fromordinal(_EPOCH + start_ms // _DAY_MS)
    cycles, years = divmod(years, _CYCLE_YEARS)  # A `date` has no year after 9999.
    month = start.replace(day=1)
    return cycles * _CYCLE_DAYS + (month.replace(year=start.year + years) - month).days


def day_range(years: int) -> tuple[int, int]:
    """Return the fewest and the most days of that many years, with a leap day in every fourth."""
    days = years * YEAR_DAYS
    return days + years // 4, days + (years + 3) // 4
