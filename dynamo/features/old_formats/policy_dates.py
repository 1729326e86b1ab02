"""Release 0.13.0 has stored policies with any date that its Python, 3.11 to 3.14, accepted.

Release 1.0.0 reads those with a malformed fraction of a second, as in `00:00:00:000Z`, `00:00:00.Z`
or `10:30.5Z`. It reads neither the hour 24, nor an offset such as `+05:60`.
"""

import re
from contextlib import suppress
from datetime import datetime, timedelta, timezone

_MALFORMED_FRACTION = re.compile(
    r"(?<=[Tt ])(?:(\d\d:?\d\d:?\d\d)(?::\d+|[.,])|(\d\d(?::?\d\d)?)[.,]\d+)(?=[Z+-]|$)"
)
_DAY_AND_SEPARATOR = re.compile(r"^(\d{4}-\d\d-\d\d|\d{8}).", re.DOTALL)
_WITH_OFFSET = re.compile(r"(.{9,})([+-])(\d\d)(?::?(\d\d))?(?::?(\d\d))?(?:[.,:]\d+)?")


def parse_stored_date(text: str) -> datetime:
    """Parse an ISO 8601 date as any release has. Raise `ValueError` if none could."""
    with suppress(ValueError):
        return _parse(text)
    text = _DAY_AND_SEPARATOR.sub(r"\1T", text)
    if not (match := _WITH_OFFSET.fullmatch(text)):
        return _parse(text)
    local_time, sign, *numbers = match.groups("0")
    hours, minutes, seconds = (int(sign + number) for number in numbers)
    zone = timezone(timedelta(hours=hours, minutes=minutes, seconds=seconds))
    return _parse(f"{local_time}Z").replace(tzinfo=zone)


def can_last_release_read(text: str) -> bool:
    """Return True for an ISO 8601 date that a policy may keep through a rollback."""
    try:
        _parse(text)
    except ValueError:
        return False
    return not re.search("[Tt ]24", text)


def _parse(text: str) -> datetime:
    return datetime.fromisoformat(_MALFORMED_FRACTION.sub(r"\1\2", text))
