"""Decodes JSON request bodies, with errors that name the field and the expected value."""

from __future__ import annotations

import difflib
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import cache
from typing import Any, TypeVar

import msgspec
from msgspec import inspect

from dynamo.errors import BadRequest
from dynamo.http.browser_guard import require_json
from dynamo.http.request import Request
from dynamo.rest.parameters import read_query
from dynamo.rest.write_headers import NO_HEADERS, read_small_body, reject_unsupported_headers
from dynamo.text.decoding import decode_text, has_unexpanded_variable, parse_json
from dynamo.text.values import (
    MalformedQuantity,
    coerce_strings,
    describe_type,
    join_field_path,
    list_field_types,
)

BODY_BYTES_MAX = 4096
EXCERPT_CHARS_MAX = 60
T = TypeVar("T")

_list_fields: Callable[[Any], tuple[msgspec.structs.FieldInfo, ...]] = cache(msgspec.structs.fields)

_PLAIN_CHOICES: dict[type, list[str]] = {
    inspect.StrType: ["a string in double quotes"],
    inspect.IntType: ["a whole number"],
    inspect.FloatType: ["a number"],
    inspect.BoolType: ["true", "false"],
    inspect.NoneType: ["null"],
    inspect.ListType: ["a list"],
    inspect.VarTupleType: ["a list"],
    inspect.StructType: ["an object"],
}


async def read_json(
    request: Request,
    body_type: type[T],
    bytes_max: int = BODY_BYTES_MAX,
    *,
    code: str = "bad_body",
    label: str = "body",
    query: Collection[str] = (),
    headers: frozenset[bytes] = NO_HEADERS,
) -> T:
    """Decode the JSON body into the struct `body_type`. An empty body yields the defaults.

    Parameters not in `query` are rejected: an ignored `?cancel=true` would start a decommission.
    So are significant headers not in `headers`.
    """
    read_query(request, query)
    reject_unsupported_headers(request.head.fields, headers)
    body = await read_small_body(request, bytes_max, label)
    request.access.confirm()
    if body:
        require_json(request.head.fields)
    return decode_body(body, body_type, code)


def decode_body(body: bytes, body_type: type[T], code: str = "bad_body") -> T:
    """Decode JSON into a struct, or raise a descriptive `BadRequest` with `code`.

    Numbers and booleans may be quoted, and numbers may have units (`dynamo.text.values`).
    """
    with suppress(msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return msgspec.json.decode(body or b"{}", type=body_type)
    try:
        document = coerce_strings(_parse_object(body), describe_type(body_type))
    except MalformedQuantity as error:
        raise BadRequest(code, f"{error.path}: {_format_value(error.value)} {error}.") from None
    except ValueError as error:
        raise BadRequest(code, f"The body is not a JSON object. It {error}.") from None
    try:
        return msgspec.convert(document, body_type)
    except msgspec.ValidationError:
        raise BadRequest(code, _describe_validation_error(document, body_type)) from None


def _parse_object(body: bytes) -> dict[str, Any]:
    """Parse a JSON object, or raise `ValueError`."""
    text = decode_text(body).strip() or "{}"
    if not isinstance(parse_json(text), dict):
        raise ValueError('has no fields; write it like {"field": "text"}')
    try:
        # Parse again strictly: Python's parser reports line numbers, but accepts invalid JSON.
        return msgspec.json.decode(text, type=dict[str, Any])
    except (msgspec.MsgspecError, RecursionError):
        raise ValueError("has NaN, Infinity or an unpaired surrogate; give another value") from None


def _describe_validation_error(value: object, annotation: Any, path: str = "") -> str:
    """Describe the first validation error in a value."""
    type_info = describe_type(annotation)
    for choice, _ in list_field_types(type_info):
        if isinstance(value, dict) and isinstance(choice, inspect.StructType):
            if message := _describe_field_error(value, choice.cls, path):
                return message
        elif isinstance(value, list) and isinstance(choice, inspect.CollectionType):
            item_type = choice.item_type
            for index, element in enumerate(value):
                if not (isinstance(element, dict) and isinstance(item_type, inspect.StructType)):
                    break
                if message := _describe_field_error(element, item_type.cls, f"{path}[{index}]"):
                    return message
    if isinstance(value, str) and has_unexpanded_variable(value):
        return f"{path}: {_format_value(value)} has an unexpanded variable; write its value."
    return (
        f"{path or 'The body'} cannot be {_format_value(value)}. Give {_format_choices(type_info)}."
    )


def _describe_field_error(document: dict[str, Any], struct: type[Any], path: str) -> str:
    """Describe the first invalid, unknown or missing field of an object, or return ""."""
    fields = {field.encode_name: field for field in _list_fields(struct)}
    for name, value in document.items():
        if name not in fields:
            suggestions = difflib.get_close_matches(name.lower(), fields, 1)
            advice = (
                f"Did you mean {suggestions[0]}?"
                if suggestions
                else f"Valid fields: {', '.join(fields)}."
            )
            return f"There is no field {_format_value(join_field_path(path, name))}. {advice}"
        try:
            msgspec.convert(value, fields[name].type)
        except msgspec.ValidationError:
            return _describe_validation_error(value, fields[name].type, join_field_path(path, name))
    for name, field in fields.items():
        if field.required and name not in document:
            expected = _format_choices(describe_type(field.type))
            return f"The field {join_field_path(path, name)} is missing. Give {expected}."
    return ""


def _format_value(value: object) -> str:
    if isinstance(value, list | dict):
        return "a list" if isinstance(value, list) else "an object"
    text = msgspec.json.encode(value).decode()
    return text if len(text) <= EXCERPT_CHARS_MAX else f"{text[:EXCERPT_CHARS_MAX]}..."


def _format_choices(type_info: inspect.Type) -> str:
    """Describe the valid values of a type, for error messages."""
    *choices, last_choice = _list_valid_values(type_info)
    return f"{', '.join(choices)} or {last_choice}" if choices else last_choice


def _list_valid_values(type_info: inspect.Type) -> list[str]:
    match type_info:
        case inspect.Metadata(extra_json_schema={"description": description}):
            return [description]
        case inspect.Metadata():
            return _list_valid_values(type_info.type)
        case inspect.UnionType():
            return [
                choice
                for member_type in type_info.types
                for choice in _list_valid_values(member_type)
            ]
        case inspect.LiteralType():
            return [_format_value(value) for value in type_info.values]
        case inspect.IntType(ge=int(), le=int()):
            return [f"a whole number from {type_info.ge} to {type_info.le}"]
        case inspect.IntType(ge=int()):
            return [f"a whole number of at least {type_info.ge}"]
        case inspect.StrType(max_length=int()):
            return [f"a string of at most {type_info.max_length} characters"]
    return _PLAIN_CHOICES.get(type(type_info), ["another value"])
