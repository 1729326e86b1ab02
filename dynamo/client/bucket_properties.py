"""Compares bucket properties as a program wrote them with those that a node reports."""

from collections.abc import Mapping
from typing import Annotated, Any

from ..text.values import SIZE, MalformedQuantity, coerce_strings, describe_type
from .failure import EXIT_USAGE, Failure


def find_differences(properties: Mapping[str, Any], bucket: Mapping[str, Any]) -> list[str]:
    """Return the names of the properties for which `bucket` has another value."""
    return [
        name for name in properties if _normalize_value(name, properties[name]) != bucket.get(name)
    ]


def _normalize_value(name: str, value: object) -> object:
    """Return a value in the form in which a node stores it."""
    if name == "conflicts" and value is None:
        return "siblings"
    number_type = Annotated[int, SIZE] if name == "max_bytes" else int
    try:
        parsed_value = coerce_strings(value, describe_type(number_type))
    except MalformedQuantity as error:
        raise Failure(f"{name}: {value!r} {error}.", EXIT_USAGE, "bad_properties") from None
    return parsed_value.strip().lower() if isinstance(parsed_value, str) else parsed_value
