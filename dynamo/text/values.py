"""Converts strings in a YAML or JSON document to the types of their fields.

A field's annotation gives its unit:

    max_bytes: Annotated[int, SIZE]      # 500000000, "500000000" or "500 MB"
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cache, partial
from typing import Any

from msgspec import Meta, inspect

from dynamo.text import quantities

SIZE = Meta(extra={"unit": "bytes"})
RATE = Meta(extra={"unit": "bytes per second"})
SECONDS = Meta(extra={"unit": "seconds"})
DAYS = Meta(extra={"unit": "days"})
SHARE = Meta(extra={"unit": "share"})

_READERS: dict[object, Callable[[str], object]] = {
    "bytes": quantities.read_size,
    "bytes per second": quantities.read_rate,
    "seconds": quantities.read_seconds,
    "days": quantities.read_days,
    "share": quantities.read_fraction,
    inspect.IntType: quantities.read_integer,
    inspect.FloatType: quantities.read_number,
    inspect.BoolType: quantities.read_boolean,
}
_EXACT_MAX = 2**53
"""Floats represent all integers up to this value exactly."""

describe_type: Callable[[Any], inspect.Type] = cache(inspect.type_info)
"""A cached `msgspec.inspect.type_info`. Uncached calls take up to a millisecond."""


class MalformedQuantity(ValueError):
    """A value that resembles a quantity but cannot be parsed."""

    def __init__(self, path: str, value: str, reason: str) -> None:
        """`path` names the field, as in "expiry[0].days"."""
        super().__init__(reason)
        self.path = path
        self.value = value


def coerce_strings(
    value: object, field_type: inspect.Type, path: str = "", *, has_decimal_points: bool = False
) -> Any:
    """Recursively convert strings to the numbers, booleans and literals that `field_type` expects.

    A malformed quantity raises `MalformedQuantity`. Other mismatches are left to `msgspec.convert`.
    With `has_decimal_points`, "1.000d" is one day: a node must not fail to start because of it.
    """
    coerce = partial(coerce_strings, has_decimal_points=has_decimal_points)
    choices = list_field_types(field_type)
    if isinstance(value, str):
        return _read_text(value, choices, path, has_decimal_points=has_decimal_points)
    for choice, _ in choices:
        match value, choice:
            case float(), inspect.IntType() if value.is_integer() and abs(value) <= _EXACT_MAX:
                return int(value)
            case list(), inspect.ListType() | inspect.VarTupleType():
                item_type = choice.item_type
                return [
                    coerce(element, item_type, f"{path}[{index}]")
                    for index, element in enumerate(value)
                ]
            case Mapping(), inspect.StructType():
                field_types = {field.encode_name: field.type for field in choice.fields}
                return {
                    name: coerce(field_value, field_types[name], join_field_path(path, name))
                    if name in field_types
                    else field_value
                    for name, field_value in value.items()
                }
    return value


def list_field_types(field_type: inspect.Type, unit: str = "") -> list[tuple[inspect.Type, str]]:
    """Return the types that a field can have, each with its unit or ""."""
    if isinstance(field_type, inspect.Metadata):
        return list_field_types(field_type.type, (field_type.extra or {}).get("unit", unit))
    if isinstance(field_type, inspect.UnionType):
        return [
            choice
            for member_type in field_type.types
            for choice in list_field_types(member_type, unit)
        ]
    return [(field_type, unit)]


def join_field_path(path: str, name: str) -> str:
    """Return the full name of a field in the object at `path`, which is "" for the document."""
    return f"{path}.{name}" if path else name


def _read_text(
    text: str, choices: list[tuple[inspect.Type, str]], path: str, *, has_decimal_points: bool
) -> object:
    if any(isinstance(choice, inspect.StrType) for choice, _ in choices):
        return text
    for choice, _ in choices:
        for word in choice.values if isinstance(choice, inspect.LiteralType) else ():
            if str(word).lower() == text.strip().lower():
                return word
    for choice, unit in choices:
        if type(choice) in _READERS:
            try:
                quantity = _READERS[unit or type(choice)](text)
                if unit == "seconds" and isinstance(choice, inspect.IntType):
                    quantities.refuse_ambiguous_point(text)
                return coerce_strings(quantity, choice)
            except quantities.NoQuantity:
                continue
            except ValueError as error:
                if has_decimal_points and isinstance(error, quantities.AmbiguousPoint):
                    return _read_text(error.as_decimal, choices, path, has_decimal_points=True)
                raise MalformedQuantity(path, text, str(error)) from None
    return text
