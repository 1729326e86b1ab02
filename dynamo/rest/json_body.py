"""Decodes JSON request bodies, with errors that name the field and the expected value."""

from __future__ import annotations

import difflib
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from typing import Any, TypeVar

import msgspec
from msgspec import inspect

from dynamo.errors import BadRequest
from dynamo.http.browser_guard import require_json
from dynamo.http.request import Request
from dynamo.rest.parameters import NO_PARAMETERS, read_query
from dynamo.rest.write_headers import read_small, reject_unsupported_headers
from dynamo.text.decoding import decode_text, has_variable, parse_json
from dynamo.text.values import Misread, describe_type, join_path, list_choices, read_values

BODY_BYTES_MAX = 4096
SHOWN_CHARS_MAX = 60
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
    kind: type[T],
    bytes_max: int = BODY_BYTES_MAX,
    *,
    code: str = "bad_body",
    what: str = "body",
) -> T:
    """Decode the JSON body into the struct `kind`. An empty body yields the defaults.

    Query parameters are rejected: an ignored `?cancel=true` would start a decommission.
    """
    read_query(request, NO_PARAMETERS)
    reject_unsupported_headers(request.head.fields)
    data = await read_small(request, bytes_max, what)
    request.access.confirm()
    if data:
        require_json(request.head.fields)
    return decode_body(data, kind, code)


def decode_body(data: bytes, kind: type[T], code: str = "bad_body") -> T:
    """Decode JSON into a struct, or raise a descriptive `BadRequest` with `code`.

    Numbers and booleans may be quoted, and numbers may have units (`dynamo.text.values`).
    """
    with suppress(msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return msgspec.json.decode(data or b"{}", type=kind)
    try:
        sent = read_values(_parse_object(data), describe_type(kind))
    except Misread as error:
        raise BadRequest(code, f"{error.path}: {_shown(error.value)} {error}.") from None
    except ValueError as error:
        raise BadRequest(code, f"The body is not a JSON object. It {error}.") from None
    try:
        return msgspec.convert(sent, kind)
    except msgspec.ValidationError:
        raise BadRequest(code, _find_mistake(sent, kind)) from None


def _parse_object(data: bytes) -> dict[str, Any]:
    """Parse a JSON object, or raise `ValueError`."""
    text = decode_text(data).strip() or "{}"
    if not isinstance(parse_json(text), dict):
        raise ValueError('has no fields; write it like {"field": "text"}')
    try:
        # Parse again strictly: Python's parser reports line numbers, but accepts invalid JSON.
        return msgspec.json.decode(text, type=dict[str, Any])
    except (msgspec.MsgspecError, RecursionError):
        raise ValueError("has NaN, Infinity or an unpaired surrogate; give another value") from None


def _find_mistake(sent: object, annotation: Any, path: str = "") -> str:
    """Describe the first validation error in a value."""
    kind = describe_type(annotation)
    for choice, _ in list_choices(kind):
        if isinstance(sent, dict) and isinstance(choice, inspect.StructType):
            if mistake := _find_in_fields(sent, choice.cls, path):
                return mistake
        elif isinstance(sent, list) and isinstance(choice, inspect.CollectionType):
            item = choice.item_type
            for index, each in enumerate(sent):
                if not (isinstance(each, dict) and isinstance(item, inspect.StructType)):
                    break
                if mistake := _find_in_fields(each, item.cls, f"{path}[{index}]"):
                    return mistake
    if isinstance(sent, str) and has_variable(sent):
        return f"{path}: {_shown(sent)} has an unexpanded variable; write its value."
    return f"{path or 'The body'} cannot be {_shown(sent)}. Give {_describe(kind)}."


def _find_in_fields(sent: dict[str, Any], struct: type[Any], path: str) -> str:
    """Describe the first invalid, unknown or missing field of an object, or return ""."""
    fields = {field.encode_name: field for field in _list_fields(struct)}
    for name, value in sent.items():
        if name not in fields:
            close = difflib.get_close_matches(name.lower(), fields, 1)
            advice = f"Did you mean {close[0]}?" if close else f"Valid fields: {', '.join(fields)}."
            return f"There is no field {_shown(join_path(path, name))}. {advice}"
        try:
            msgspec.convert(value, fields[name].type)
        except msgspec.ValidationError:
            return _find_mistake(value, fields[name].type, join_path(path, name))
    for name, field in fields.items():
        if field.required and name not in sent:
            wanted = _describe(describe_type(field.type))
            return f"The field {join_path(path, name)} is missing. Give {wanted}."
    return ""


def _shown(value: object) -> str:
    if isinstance(value, list | dict):
        return "a list" if isinstance(value, list) else "an object"
    text = msgspec.json.encode(value).decode()
    return text if len(text) <= SHOWN_CHARS_MAX else f"{text[:SHOWN_CHARS_MAX]}..."


def _describe(kind: inspect.Type) -> str:
    """Describe the valid values of a type, for error messages."""
    *others, last = _choices(kind)
    return f"{', '.join(others)} or {last}" if others else last


def _choices(kind: inspect.Type) -> list[str]:
    match kind:
        case inspect.Metadata(extra_json_schema={"description": text}):
            return [text]
        case inspect.Metadata():
            return _choices(kind.type)
        case inspect.UnionType():
            return [choice for each in kind.types for choice in _choices(each)]
        case inspect.LiteralType():
            return [_shown(value) for value in kind.values]
        case inspect.IntType(ge=int(), le=int()):
            return [f"a whole number from {kind.ge} to {kind.le}"]
        case inspect.IntType(ge=int()):
            return [f"a whole number of at least {kind.ge}"]
        case inspect.StrType(max_length=int()):
            return [f"a string of at most {kind.max_length} characters"]
    return _PLAIN_CHOICES.get(type(kind), ["another value"])
