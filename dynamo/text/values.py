"""Converts strings in a YAML or JSON document to the types of their fields.

A field's annotation gives its unit:

    max_bytes: Annotated[int, SIZE]      # 500000000, "500000000" or "500 MB"
"""

from collections.abc import Callable, Mapping
from functools import cache, cached_property
from typing import Any

from msgspec import Meta, inspect

from . import quantities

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

_DIGITS_MAX = 18

QUANTITY_CHARS_MAX = 10_000
"""Bounds the parsing time of a document. Plain integers and repeated values do not count."""

describe_type: Callable[[Any], inspect.Type] = cache(inspect.type_info)
"""A cached `msgspec.inspect.type_info`. Uncached calls take up to a millisecond."""


class MalformedQuantity(ValueError):
    """A value that resembles a quantity but cannot be parsed."""

    def __init__(self, path: str, value: str, reason: str) -> None:
        """`path` names the field, as in "expiry[0].days"."""
        super().__init__(reason)
        self.path = path
        self.value = value


def coerce_strings(value: object, field_type: inspect.Type) -> Any:
    """Convert a value as `Coercion` does, and discard the warnings."""
    return Coercion().apply(value, field_type)


class _Field:
    """What a type accepts, worked out once for all elements of a list."""

    def __init__(self, field_type: inspect.Type) -> None:
        choices = list_field_types(field_type)
        self._types = [choice for choice, _ in choices]
        self.takes_text = any(isinstance(choice, inspect.StrType) for choice in self._types)
        self.takes_integer = any(isinstance(choice, inspect.IntType) for choice in self._types)
        self.readers = [
            _READERS[unit or type(choice)] for choice, unit in choices if type(choice) in _READERS
        ]
        self.known_texts: dict[str, object] = {}
        self.words = {
            str(word).lower(): word
            for choice in self._types
            if isinstance(choice, inspect.LiteralType)
            for word in choice.values
        }

    @cached_property
    def element(self) -> _Field | None:
        for choice in self._types:
            if isinstance(choice, inspect.ListType | inspect.VarTupleType):
                return _Field(choice.item_type)
        return None

    @cached_property
    def members(self) -> dict[str, _Field]:
        for choice in self._types:
            if isinstance(choice, inspect.StructType):
                return {field.encode_name: _Field(field.type) for field in choice.fields}
        return {}


class Coercion:
    """Converts the strings of one document to the numbers, booleans and literals of its type."""

    def __init__(self) -> None:
        self.warnings: list[str] = []
        self._parsed_chars = 0

    def apply(self, value: object, field_type: inspect.Type) -> Any:
        """Raise `MalformedQuantity`, but leave other mismatches to `msgspec.convert`."""
        return self._convert(value, _Field(field_type), "")

    def _convert(self, value: object, field: _Field, path: str) -> object:
        if isinstance(value, str):
            return value if field.takes_text else self._read_text(value, field, path)
        if isinstance(value, float) and field.takes_integer:
            return int(value) if value.is_integer() and abs(value) <= _EXACT_MAX else value
        if isinstance(value, list) and field.element:
            return [
                self._convert(element, field.element, f"{path}[{index}]")
                for index, element in enumerate(value)
            ]
        if (members := field.members) and isinstance(value, Mapping):
            return {
                name: self._convert(member, members[name], join_field_path(path, name))
                if name in members
                else member
                for name, member in value.items()
            }
        return value

    def _read_text(self, text: str, field: _Field, path: str) -> object:
        word = text.strip().lower()
        if word in field.words:
            return field.words[word]
        if field.takes_integer and word.isascii() and word.isdecimal() and len(word) <= _DIGITS_MAX:
            return int(word)
        if not field.readers or len(text) > quantities.CHARS_MAX:
            return text
        if text not in field.known_texts:
            field.known_texts[text] = self._read_quantity(text, field, path)
        return field.known_texts[text]

    def _read_quantity(self, text: str, field: _Field, path: str) -> object:
        self._parsed_chars += len(text)
        if self._parsed_chars > QUANTITY_CHARS_MAX:
            raise MalformedQuantity(path, text, "is one of too many texts; write plain numbers")
        for read in field.readers:
            try:
                quantity = read(text)
            except quantities.NoQuantity:
                continue
            except ValueError as error:
                raise MalformedQuantity(path, text, str(error)) from None
            if field.takes_integer and (warning := quantities.describe_ambiguous_point(text)):
                self.warnings.append(f"{path}: {warning}")
            return self._convert(quantity, field, path)
        return text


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
