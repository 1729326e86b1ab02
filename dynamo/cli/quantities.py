"""Sizes and lengths of time as people write them, such as 100GB or 90d."""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Any

import click

SECONDS_MAX = 1000 * 366 * 86400
_SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86400, "w": 7 * 86400}
_BYTES = {"": 1, "k": 10**3, "M": 10**6, "G": 10**9, "T": 10**12, "P": 10**15}


class Duration(click.ParamType):  # type: ignore[type-arg]
    """A length of time, such as 30m, 12h, 90d or 2w. The value is in seconds."""

    name = "time"

    def convert(self, value: Any, param: Any, ctx: Any) -> int:
        if isinstance(value, int):
            return value
        match = re.fullmatch(r"([1-9][0-9]{0,5})([smhdw])", str(value))
        if match is None:
            self.fail(f"{value!r} is no length of time. Write it like 30m, 12h, 90d or 2w.")
        if int(match[1]) * _SECONDS[match[2]] > SECONDS_MAX:
            self.fail(f"{value} is more than a thousand years. Give a shorter time.")
        return int(match[1]) * _SECONDS[match[2]]


class Size(click.ParamType):  # type: ignore[type-arg]
    """A number of bytes, such as 500MB or 1.5TB."""

    name = "size"

    def convert(self, value: Any, param: Any, ctx: Any) -> int:
        if isinstance(value, int):
            return value
        match = re.fullmatch(r"([0-9]{1,12}(?:\.[0-9]{1,3})?) ?([kMGTP]?)B?", str(value))
        if match is None:
            self.fail(f"{value!r} is no size. Write it like 500MB or 1.5TB.")
        return round(float(match[1]) * _BYTES[match[2]])


class Count(click.ParamType):  # type: ignore[type-arg]
    """A number of copies."""

    name = "count"

    def convert(self, value: Any, param: Any, ctx: Any) -> int:
        if not re.fullmatch(r"0*[1-9][0-9]{0,8}", str(value)):
            self.fail(f"{value!r} is no number of copies. Write a whole number, such as 3.")
        return int(value)


class Seconds(click.ParamType):  # type: ignore[type-arg]
    """A number of seconds, or a length of time with its unit."""

    name = "seconds"

    def convert(self, value: Any, param: Any, ctx: Any) -> float:
        with suppress(ValueError):
            if float(value) >= 0:
                return float(value)
        return DURATION.convert(value, param, ctx)


DURATION, SIZE, COUNT, SECONDS = Duration(), Size(), Count(), Seconds()
