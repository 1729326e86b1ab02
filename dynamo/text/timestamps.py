"""Parses and formats points in time."""

import re
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from functools import lru_cache

from .quantities import CHARS_MAX, DAY_S, AmbiguousNumber, NoQuantity, read_duration

YEARS_MAX = 1000
TIMESTAMP_MAX_MS = 253_402_300_799_999
"""The end of the year 9999, after which RFC 3339 has no form."""

_REFUSAL = "is not a time; write it like 14:30, 'yesterday 18:00', '2026-12-24 18:00' or '2h ago'"
_MONTHS = "january february march april may june july august september october november december"

_EPOCH = re.compile(r"@?([0-9]{10}(?:\.[0-9]+)?)|([0-9]{13})")
_WEEKDAY = re.compile(r"^(mon|tue|wed|thu|fri|sat|sun)[a-z]*,? ")
_ZONE = re.compile(
    r" ?(?:z|utc|gmt|(?:utc|gmt)? ?([+-](?:[0-9]{2}|(?<=[ct][+-])[0-9])):?([0-9]{2})?(?: utc)?)$"
)
_DISTANCE = re.compile(r" \([^()]+ (?:from now|ago)\)$")
_NUMERIC_DATE = re.compile(r"([0-9]{1,4})([./-]) ?([0-9]{1,2})\2 ?([0-9]{1,4})\.?(?:,? (.+))?")
_CLOCK = re.compile(
    r"(?:^|,? (?:at )?|t)([0-9]{1,2}):([0-9]{2})(?::([0-9]{2})(?:[.,]([0-9]+))?)?(?: ?([ap])m)?$"
)
_BASIC = re.compile(r"([0-9]{8})t([0-9]{2})([0-9]{2})([0-9]{2})")
_NAMED_DAY = re.compile(
    r"(?:([0-9]{1,2})\.? ([a-z]{3,9})|([a-z]{3,9}) ([0-9]{1,2}))(?:,? ([0-9]{4}))?"
)


def read_timestamp_range(text: str, now: float, *, is_local: bool) -> tuple[int, int]:
    """Parse a timestamp into an inclusive range of Unix milliseconds.

    A time in whole seconds covers that entire second, since displayed times omit fractions. A
    minute or a date means its start. `now` is Unix time. A time zone is required unless `is_local`.
    """
    if len(text) > CHARS_MAX:
        raise NoQuantity(_REFUSAL)
    original_text = _DISTANCE.sub("", " ".join(text.split()).strip("\"'"))
    text = original_text.lower()
    if epoch := _EPOCH.fullmatch(text):
        ms = int(epoch[2] or round(float(epoch[1]) * 1000))
        return ms, ms + (0 if epoch[2] or "." in text else 999)
    if text == "now" or (re.fullmatch(r"[0-9.,]+ ?[a-z][a-z0-9 .]*", text) and not _has_day(text)):
        seconds = 0.0 if text == "now" else _read_age(re.sub("(?i) ago$", "", original_text))
        ms = int(max(now - seconds, 0) * 1000)
        return ms, ms
    try:
        return _read_calendar(_BASIC.sub(r"\1t\2:\3:\4", text), now, is_local)
    except OverflowError, OSError:
        raise NoQuantity(_REFUSAL) from None
    except NoQuantity:
        _refuse_numeric_date(original_text, is_local=is_local)
        raise


def read_timestamp_span(text: str, now: float, *, is_local: bool) -> tuple[int, int]:
    """Like `read_timestamp_range`, but a minute or a date covers all of it."""
    first_ms, last_ms = read_timestamp_range(text, now, is_local=is_local)
    if last_ms > first_ms:
        return first_ms, last_ms
    if re.search(r"(?<![0-9:+-])[0-9]{1,2}:[0-9]{2}(?![0-9:])", text):
        return first_ms, first_ms + 59_999
    with suppress(ValueError, OverflowError):  # It is no date.
        day = _read_day(_WEEKDAY.sub("", text.strip().lower()), datetime.fromtimestamp(now).date())
        next_day = datetime.combine(day + timedelta(days=1), datetime.min.time())
        return first_ms, round(next_day.timestamp() * 1000) - 1
    return first_ms, last_ms


def read_deadline(text: str, now: float, *, is_local: bool) -> int:
    """Parse an expiry into Unix milliseconds: a time, or a duration from `now` such as "90d"."""
    if year := re.fullmatch(r"\s*(2[0-9]{3})\s*", text):
        day = f"{year[1]}-12-31" if is_local else f"{year[1]}-12-31T00:00Z"
        raise ValueError(f"has no unit; write a date such as {day}, or {year[1]}d for days")
    try:
        seconds = read_duration(re.sub(r"(?i)^\s*(in |\+)| from now\s*$", "", text))
    except AmbiguousNumber:
        raise
    except ValueError as error:
        try:
            ms = read_timestamp_range(text, now, is_local=is_local)[0]
        except NoQuantity:
            if not isinstance(error, NoQuantity):
                raise error from None
            raise NoQuantity("is not a time; write it like 90d or 2027-01-31T12:00:00Z") from None
        if not 0 <= ms <= TIMESTAMP_MAX_MS:
            raise ValueError("is not in the years 1970 to 9999; give another time") from None
        return ms
    if seconds > YEARS_MAX * 366 * DAY_S:
        raise ValueError("is more than a thousand years; give a shorter time")
    return int((now + seconds) * 1000)


def _refuse_numeric_date(text: str, *, is_local: bool) -> None:
    """Raise `ValueError` with the ISO form of each day that a date such as 01/02/2027 may mean."""
    if not (match := _NUMERIC_DATE.fullmatch(text)):
        return
    first, _, second, third, clock = match.groups("")
    orders = [(third, second, first), (third, first, second)]
    days = []
    for year, month, day in [(first, second, third)] if len(first) == 4 else orders:
        with suppress(ValueError):
            days.append(date.fromisoformat(f"{year}-{month:0>2}-{day:0>2}"))
    if not days or (clock and not _CLOCK.fullmatch(clock.lower())):
        return
    if not is_local:
        clock = f"{clock or '00:00'}Z"
    spellings = (f"'{day} {clock}'" if clock else str(day) for day in dict.fromkeys(days))
    raise ValueError(f"is not a time in the form YYYY-MM-DD; write {' or '.join(spellings)}")


def _has_day(text: str) -> bool:
    day_match = _NAMED_DAY.fullmatch(text)
    return bool(_BASIC.match(text) or (day_match and _find_month(day_match[2] or "")))


def _read_age(text: str) -> float:
    try:
        return read_duration(text)
    except NoQuantity:
        raise NoQuantity(_REFUSAL) from None


def _read_calendar(text: str, now: float, is_local: bool) -> tuple[int, int]:
    text = _WEEKDAY.sub("", text)
    if is_local:  # The console names the browser's zone.
        text = _replace_local_zone(text, now)
    zone = _ZONE.search(text) if ":" in text else None
    text = text[: zone.start()] if zone else text
    clock = _CLOCK.search(text)
    today = (datetime.fromtimestamp(now) if is_local else datetime.fromtimestamp(now, UTC)).date()
    hour, minute, second, fraction, meridiem = clock.groups("") if clock else ("0", "0", "", "", "")
    if meridiem and not 1 <= int(hour) <= 12:
        raise NoQuantity(_REFUSAL)
    hours = int(hour) % 12 + (12 if meridiem == "p" else 0) if meridiem else int(hour)
    offset = (f"{zone[1].zfill(3)}:{zone[2] or '00'}" if zone[1] else "Z") if zone else ""
    try:
        day = _read_day(text[: clock.start()] or "today" if clock else text, today)
        moment = datetime.fromisoformat(f"{day}T{hours:02}:{minute:0>2}:{second or '00'}{offset}")
        seconds = [round(moment.replace(fold=fold).timestamp()) for fold in (0, 1)]
    except ValueError:
        raise NoQuantity(_REFUSAL) from None
    if not zone and not is_local:
        raise ValueError("has no time zone; write it like 2026-12-24T18:00:00Z")
    if seconds[0] > seconds[1]:
        raise ValueError("was skipped by a daylight saving time change; specify another time")
    if seconds[0] < seconds[1]:
        earlier_time, later_time = (
            datetime.fromtimestamp(epoch_s).astimezone().isoformat() for epoch_s in seconds
        )
        raise ValueError(
            "occurred twice because of a daylight saving time change; "
            f"write {earlier_time} or {later_time}"
        )
    ms = seconds[0] * 1000 + int(fraction[:3].ljust(3, "0"))
    return ms, ms + (999 if second and not fraction else 0)


def _replace_local_zone(text: str, now: float) -> str:
    """Replace an abbreviation of the local time zone, such as "cet", by its offset."""
    moment, _, word = text.rpartition(" ")
    if word.isalpha() and word not in ("utc", "gmt"):
        for quarter in range(4):
            local_time = datetime.fromtimestamp(now + quarter * 91 * DAY_S).astimezone()
            if word == f"{local_time:%Z}".lower():
                return f"{moment} {local_time:%z}"
    return text


def _read_day(text: str, today: date) -> date:
    """Parse a date. Without a year, use its most recent occurrence."""
    if text in ("today", "yesterday"):
        return today - timedelta(days=text == "yesterday")
    if day_match := _NAMED_DAY.fullmatch(text):
        month = _find_month(day_match[2] or day_match[3])
        day = int(day_match[1] or day_match[4])
        return date(
            int(day_match[5] or today.year - ((month, day) > (today.month, today.day))), month, day
        )
    return date.fromisoformat(text.upper())


def _find_month(word: str) -> int:
    """Return the number of the month that `word` abbreviates (three letters or more), or 0."""
    names = enumerate(_MONTHS.split(), 1)
    return next((number for number, name in names if word[2:] and name.startswith(word)), 0)


_TWO_DIGITS = [f"{number:02d}" for number in range(60)]
_FRACTIONS = [f".{ms:03d}Z" for ms in range(1000)]
"""A lookup takes half the time of formatting, and a listing has thousands of timestamps."""


def timestamp(wall_ms: int) -> str:
    """Format milliseconds since the epoch as RFC 3339 in UTC, with milliseconds."""
    return _format_second(wall_ms // 1000) + _FRACTIONS[wall_ms % 1000]


@lru_cache(maxsize=64)
def _format_second(seconds: int) -> str:
    hour = _TWO_DIGITS[seconds // 3600 % 24]
    minute = _TWO_DIGITS[seconds // 60 % 60]
    return f"{_format_day(seconds // DAY_S)}T{hour}:{minute}:{_TWO_DIGITS[seconds % 60]}"


@lru_cache(maxsize=4096)
def _format_day(days: int) -> str:
    return datetime.fromtimestamp(days * DAY_S, UTC).date().isoformat()
