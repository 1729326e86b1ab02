"""Parses numbers, sizes, rates and durations.

Case and whitespace are ignored unless they change the meaning. Ambiguous input is rejected, except
that the point in a number with a unit is a decimal point (see `describe_ambiguous_point`).
"""

import re
from collections.abc import Mapping
from fractions import Fraction

from .decoding import BOM, has_unexpanded_variable, unquote

CHARS_MAX = 100
"""The maximum input length, which bounds parsing time."""

DAY_S = 86400

_BYTES = {
    **dict.fromkeys(("", "b", "byte", "bytes"), 1),
    **{
        letter + ending: (1024 if "i" in ending else 1000) ** power
        for power, letter in enumerate("kmgtp", 1)
        for ending in ("", "b", "byte", "bytes", "i", "ib")
    },
}
_SECONDS = {
    word: seconds
    for words, seconds in (
        ("ms msec millisecond milliseconds", Fraction(1, 1000)),
        ("s sec secs second seconds", Fraction(1)),
        ("m min mins minute minutes", Fraction(60)),
        ("h hr hrs hour hours", Fraction(3600)),
        ("d day days", Fraction(DAY_S)),
        ("w week weeks", Fraction(7 * DAY_S)),
        ("y year years", Fraction(365 * DAY_S)),
    )
    for word in words.split()
}
_BOOLEANS = {
    **dict.fromkeys(("true", "yes", "on", "1"), True),
    **dict.fromkeys(("false", "no", "off", "0"), False),
}

_NUMBER = r"[.,]?[0-9](?:[0-9.,]|[ _'][0-9])*(?:e[+-]?[0-9]{1,2})?"
_WITH_UNIT = re.compile(rf"(?P<number>[+-]?{_NUMBER}) ?(?P<unit>[a-z%]*)", re.IGNORECASE | re.ASCII)
_PART_OF_TIME = re.compile(rf"({_NUMBER}) ?([a-z]+) ?", re.IGNORECASE | re.ASCII)
_ISO_TIME = re.compile(r"P((?:[0-9.]+[YWD])*)(?:T((?:[0-9.]+[HMS])+))?")
_GROUPS = re.compile(r"[+-]?[1-9][0-9]{0,2}([ ,.'])[0-9]{3}(\1[0-9]{3})*")
_PLAIN = re.compile(r"[+-]?([0-9]+\.?[0-9]*|\.[0-9]+)(e[+-]?[0-9]{1,2})?")
_POINT_GROUP = re.compile(r"(?<![0-9.,_'])([1-9][0-9]{0,2}\.[0-9]{3})(?![0-9.,]|e) ?([a-z]*)", re.I)
_CLOCK_OR_ISO = re.compile(r":|\bPT?[0-9]")
_PRINTED_DAYS = re.compile(r"[1-9][0-9]{0,2},[0-9]{3} days")
_PER_SECOND = re.compile(r" ?(/ ?s(ec(ond)?)?|per second|(?<=b)ps)$", re.IGNORECASE)


class NoQuantity(ValueError):
    """The input does not resemble a quantity at all, so the caller may have a better message."""


class AmbiguousNumber(ValueError):
    """The point or comma of `number`, a part of `text`, may separate thousands or decimals."""

    def __init__(self, text: str, number: str, *, allows_fraction: bool = True) -> None:
        decimal = number.replace(",", ".").rstrip("0").removesuffix(".")
        if _GROUPS.fullmatch(decimal):
            decimal += "0"
        self.text = text
        self.number = number
        spellings = [text.replace(number, re.sub("[.,]", "", number), 1)]
        if allows_fraction or "." not in decimal:
            spellings.append(text.replace(number, decimal, 1))
        super().__init__(f"is ambiguous; write {' or '.join(spellings)}")


class AmbiguousPoint(AmbiguousNumber):
    """The point in a number with a unit, which is refused only where it could lose data."""


def read_number(text: str) -> float:
    """Parse a number such as "0.8", "0,8" or "1e3"."""
    return float(_read_number_with_unit(text, {"": 1}, "is not a number; write it like 3 or 0.8"))


def read_fraction(text: str) -> float:
    """Parse a fraction such as "0.8" or "80 %"."""
    units = {"": Fraction(1), "%": Fraction(1, 100)}
    return float(_read_number_with_unit(text, units, "is not a fraction; write it like 0.8 or 80%"))


def read_integer(text: str) -> int:
    """Parse an integer such as "3", "3.0" or "10,000"."""
    refusal = "is not a whole number; write it like 3"
    amount = _read_number_with_unit(text, {"": 1}, refusal, is_integer=True)
    if amount.denominator != 1:
        raise NoQuantity(refusal)
    return int(amount)


def read_size(text: str) -> int:
    """Parse a size such as "500MB", "1.5 tb" or "10GiB" into bytes. A kB is 1000 bytes."""
    refusal = "is not a size; write it like 500MB or 1.5TiB"
    return round(_read_number_with_unit(_require_unsigned(text), _BYTES, refusal, is_integer=True))


def read_rate(text: str) -> int:
    """Parse a rate such as "10MB/s", "10MB" or "80 Mbit/s" into bytes per second."""
    text = _require_unsigned(text)
    size = _PER_SECOND.sub("", text)
    if size.endswith("b") and "/" in text and size != size.lower():
        raise ValueError(f"may mean bits or bytes; write {size}it/s or {size[:-1]}B/s")
    bits = re.search(r"(?i:bits?)$" if "ps" not in text[-2:] else r"b$", size)
    refusal = "is not a rate; write it like 10MB/s or 80Mbit/s"
    try:
        amount = _read_number_with_unit(
            size[: bits.start()] if bits else size, _BYTES, refusal, is_integer=True
        )
    except AmbiguousNumber as error:
        raise AmbiguousNumber(text, error.number) from None
    return round(amount / 8 if bits else amount)


def read_duration(text: str, bare_unit_s: int | None = None) -> float:
    """Parse a duration such as "90d", "1h30m", "2 days", "0.5 s" or "PT5M" into seconds.

    A bare number is multiplied by `bare_unit_s`. Pass that only if the field's name states the
    unit: a retention of "30" does not mean seconds.
    """
    text = _require_unsigned(text)
    refusal = "is not a duration; write it like 30s, 12h, 90d or 1h30m"
    if _PRINTED_DAYS.fullmatch(text):  # As the commands and the console print it.
        text = text.replace(",", "")
    if (number_match := _WITH_UNIT.fullmatch(text)) and not number_match["unit"]:
        if bare_unit_s is not None:
            return float(_read_localized_number(text, text, refusal) * bare_unit_s)
        count = re.sub("[.,]", "", text) if _GROUPS.fullmatch(text) else text
        _read_localized_number(count, text, refusal)  # It may be a date.
        raise ValueError(f"has no unit; write {count}s, {count}min, {count}h or {count}d")
    if iso := _ISO_TIME.fullmatch(text):
        text = "".join(iso.groups("")).lower()
    seconds = Fraction(0)
    end = 0
    while part := _PART_OF_TIME.match(text, end):
        if part[2] == "M" or part[2].lower().startswith("mo"):
            advice = _suggest_unit(text, part)
            raise ValueError(f"may mean months, which differ in length; {advice}")
        if part[2].lower() not in _SECONDS:
            raise ValueError(refusal)
        seconds += _read_localized_number(part[1], text, refusal) * _SECONDS[part[2].lower()]
        end = part.end()
    if not 0 < end == len(text):
        raise NoQuantity(refusal)
    return float(seconds)


def refuse_ambiguous_retention(text: str, *, needs_days: bool = False) -> None:
    """Raise `ValueError` if a duration may be meant to be far longer than it is read.

    Call this wherever the end of a duration deletes data or ends a lock.
    """
    refuse_ambiguous_minutes(text, needs_days=needs_days)
    refuse_ambiguous_point(text)


def refuse_ambiguous_minutes(text: str, *, needs_days: bool = False) -> None:
    """Raise `ValueError` if an "m" in a duration could mean months, as in restic and borg.

    In "1h30m" and "5m30s" the meaning is clear, and so it is from "1440m" on, which would be 120
    years.
    """
    text = _normalize(text)
    parts = list(_PART_OF_TIME.finditer(text))
    units = [None, *(_SECONDS.get(part[2].lower()) for part in parts), None]
    for part, previous_unit, next_unit in zip(parts, units, units[2:], strict=False):
        is_large = part[1].isdecimal() and int(part[1]) >= DAY_S // 60
        if part[2] == "m" and not is_large and previous_unit != 3600 and next_unit != 1:
            advice = _suggest_unit(text, part, needs_days=needs_days)
            raise ValueError(f"may mean minutes or months; {advice}")


def refuse_ambiguous_point(text: str) -> None:
    """Raise `AmbiguousPoint` if a point may separate thousands, as in "1.500GB"."""
    text = _normalize(text)
    if not _CLOCK_OR_ISO.search(text) and (group := _POINT_GROUP.search(text)):
        raise AmbiguousPoint(text, group[1])


def describe_ambiguous_point(text: str) -> str:
    """Return a warning if the point in an accepted value may separate thousands, or else ""."""
    try:
        refuse_ambiguous_point(text)
    except AmbiguousPoint as error:
        return f"{text!r} is read with a decimal point, but {error}."
    return ""


def _suggest_unit(text: str, part: re.Match[str], *, needs_days: bool = False) -> str:
    """Advise on a duration, one `part` of which may be in months."""
    count = part[1]
    if not count.isdecimal() or len(count) >= 10:
        return "write min for minutes, or d for days"
    before = text[: part.start()]
    after = text[part.end(2) :]
    years, months = divmod(int(count), 12)
    period = f"{years}y" if years else ""
    if months or not years:
        period += f"{months * 30}d"
    advice = f"{before}{period}{after}"
    if months:
        advice += " for months of 30 days"
    if part[2].lower() == "m" and not (before or needs_days):
        return f"write {count}min{after} for minutes, or {advice}"
    return f"write {advice}"


def read_seconds(text: str) -> float:
    """Parse a duration whose default unit is seconds."""
    return read_duration(text, 1)


def read_days(text: str) -> int:
    """Parse a duration into whole days, which are also the default unit."""
    try:
        refuse_ambiguous_retention(text, needs_days=True)
        days, remainder = divmod(read_duration(text, DAY_S), DAY_S)
    except AmbiguousNumber as error:
        raise type(error)(error.text, error.number, allows_fraction=False) from None
    if remainder:
        raise ValueError(f"is not a whole number of days; write {days + 1:.0f}d")
    return int(days)


def read_boolean(text: str) -> bool:
    """Parse a boolean such as "true", "No" or "on"."""
    word = _normalize(text).lower()
    if word not in _BOOLEANS:
        raise NoQuantity("is neither true nor false; write one of these words")
    return _BOOLEANS[word]


def _normalize(text: str) -> str:
    """Normalize whitespace and strip surrounding quotes."""
    if len(text) > CHARS_MAX:
        raise NoQuantity("is too long; write a number")
    text = unquote(" ".join(text.replace(BOM, "").split()))
    if has_unexpanded_variable(text):
        raise ValueError("is an unexpanded variable; write its value")
    return text


def _require_unsigned(text: str) -> str:
    text = _normalize(text).removeprefix("~")  # The mark of an estimate in the output.
    if re.match(r"[-−] ?[0-9.]", text):
        raise ValueError("is negative; leave out the minus")
    return text


def _read_number_with_unit(
    text: str, units: Mapping[str, int | Fraction], refusal: str, *, is_integer: bool = False
) -> Fraction:
    """Parse a number and multiply it by its unit. Set `is_integer` for counts, such as bytes."""
    text = _normalize(text)
    match = _WITH_UNIT.fullmatch(text)
    if match is None:
        raise NoQuantity(refusal)
    unit = units.get(match["unit"].lower())
    if unit is None:
        raise ValueError(refusal)
    is_count = is_integer and unit == 1
    return _read_localized_number(match["number"], text, refusal, is_integer=is_count) * unit


def _read_localized_number(
    number: str, text: str, refusal: str, *, is_integer: bool = False
) -> Fraction:
    """Parse a number in `text` that may contain a decimal comma or thousands separators."""
    digits = number.lower().replace("_", "")
    if groups := _GROUPS.fullmatch(digits):
        is_grouped = groups[2] or groups[1] in " '" or (groups[1] == "," and is_integer)
        if is_grouped:
            return Fraction(digits.replace(groups[1], ""))
        if groups[1] == "," or is_integer:
            raise AmbiguousNumber(text, number, allows_fraction=not is_integer)
    digits = digits.replace(",", ".")
    if not _PLAIN.fullmatch(digits):
        raise NoQuantity(refusal)
    return Fraction(digits)
