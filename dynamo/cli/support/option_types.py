"""The types of options that take a quantity. `dynamo.text.quantities` reads them."""

import re
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import click

from dynamo.cli.support.terminal import print_message
from dynamo.text import quantities

SECONDS_MAX = 1000 * 366 * 86400

_MILLISECONDS = re.compile(r"[0-9.]+ ?(m?s[a-z]*)?")
"""A timeout such as "1.500s", whose three decimals are no surprise."""


class QuantityType(click.ParamType):  # type: ignore[type-arg]
    """A click parameter type that accepts a quantity parsed by `read`, or a keyword."""

    def __init__(self, name: str, read: Callable[[str], object], *keywords: str) -> None:
        self.name = name
        self._read = read
        self._keywords = keywords

    def or_keyword(self, *keywords: str) -> QuantityType:
        """Return a variant of this type that accepts these keywords."""
        return QuantityType(self.name, self._read, *keywords)

    def convert(self, value: Any, param: Any, ctx: Any) -> Any:
        if not isinstance(value, str):
            return value
        if (word := value.strip().lower()) in self._keywords:
            return word
        try:
            quantity = self._read(value)
        except ValueError as error:
            alternatives = "".join(f", or {word}" for word in self._keywords)
            self.fail(f"{value!r} {error}{alternatives}.", param, ctx)
        if not isinstance(quantity, float) or not _MILLISECONDS.fullmatch(word):
            warn_of_ambiguous_point(value)
        return quantity


def warn_of_ambiguous_point(text: str) -> None:
    """Warn if the point in an accepted value may have been meant to separate thousands."""
    if warning := quantities.describe_ambiguous_point(text):
        print_message(t"Warning: {warning:lines}")


def _read_duration(text: str) -> int:
    seconds = quantities.read_duration(text)
    if seconds < 1:
        raise ValueError("is less than a second; give a longer time")
    if seconds > SECONDS_MAX:
        raise ValueError("is more than a thousand years; give a shorter time")
    return round(seconds)


def _read_protection(text: str) -> int:
    quantities.refuse_ambiguous_point(text)
    return _read_duration(text)


def _read_retention(text: str) -> int:
    quantities.refuse_ambiguous_retention(text)
    return _read_duration(text)


def _read_days_as_seconds(text: str) -> int:
    quantities.refuse_ambiguous_retention(text, needs_days=True)
    if text.strip().isdecimal():
        raise ValueError(f"has no unit; write {text.strip()}d")
    return _read_duration(text)


def _read_timeout(text: str) -> float:
    return float(text) if text.lower() in ("inf", "infinity") else quantities.read_seconds(text)


def _read_count(text: str) -> int:
    with suppress(quantities.NoQuantity):
        if (count := quantities.read_integer(text)) >= 1:
            return count
    raise ValueError("is not a replica count; write it like 3")


SIZE = QuantityType("size", quantities.read_size)
RATE = QuantityType("rate", quantities.read_rate)
COUNT = QuantityType("count", _read_count)
DURATION = QuantityType("time", _read_duration)
"""Whole seconds. The text must have a unit."""

DAYS = QuantityType("time", _read_days_as_seconds)
"""Seconds, for an option that takes whole days."""

RETENTION = QuantityType("time", _read_retention)
"""A `DURATION` after which data is deleted. It rejects the ambiguous "6m" and "1.000d"."""

PROTECTION = QuantityType("time", _read_protection)
"""Like `RETENTION`, but "30m" is accepted as minutes."""

SECONDS = QuantityType("seconds", _read_timeout)
