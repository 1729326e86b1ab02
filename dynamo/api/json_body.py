"""Request bodies in JSON. An error names the field, its value, and what would be right."""

from __future__ import annotations

import difflib
from typing import Any, TypeVar

import msgspec
from msgspec import inspect

from dynamo.api.browser_guard import require_json
from dynamo.api.parameters import NO_PARAMETERS, read_query
from dynamo.api.server.request import Request
from dynamo.api.write_headers import read_small, refuse_unheeded
from dynamo.errors import BadRequest

BODY_BYTES_MAX = 4096
SHOWN_CHARS_MAX = 60
T = TypeVar("T")

_PLAIN_CHOICES: dict[type, list[str]] = {
    inspect.StrType: ["a text in double quotes"],
    inspect.IntType: ["a whole number"],
    inspect.FloatType: ["a number"],
    inspect.BoolType: ["true", "false"],
    inspect.NoneType: ["null"],
    inspect.ListType: ["a list"],
    inspect.VarTupleType: ["a list"],
}


async def read_json(request: Request, kind: type[T], bytes_max: int = BODY_BYTES_MAX) -> T:
    """Decode the JSON body as a struct of type `kind`. An empty body has all defaults.

    Query parameters are refused. If they were ignored, `?cancel=true` would make a node leave.
    """
    read_query(request, NO_PARAMETERS)
    refuse_unheeded(request.head.fields)
    data = await read_small(request, bytes_max)
    request.access.confirm()
    if data:
        require_json(request.head.fields)
    return decode_body(data, kind)


def decode_body(data: bytes, kind: type[T], code: str = "bad_body") -> T:
    """Return the struct in a body. Raise `BadRequest` with this code, and say what is wrong."""
    data = data or b"{}"
    try:
        return msgspec.json.decode(data, type=kind)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        raise BadRequest(code, _find_mistake(data, kind)) from None


def _find_mistake(data: bytes, kind: type[Any]) -> str:
    """Return a sentence about the first mistake in a body that cannot be decoded."""
    try:
        sent = msgspec.json.decode(data)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        sent = None
    if not isinstance(sent, dict):
        return (
            'The body is not a JSON object in UTF-8. Write it like {"field": "text"}, with '
            "straight double quotes. In a shell, put single quotes around all of it."
        )
    fields = {field.encode_name: field for field in msgspec.structs.fields(kind)}
    for name, value in sent.items():
        if name not in fields:
            close = difflib.get_close_matches(name.lower(), fields, 1)
            advice = f"Did you mean {close[0]}?" if close else f"These exist: {', '.join(fields)}."
            return f"There is no field {_shown(name)}. {advice}"
        try:
            msgspec.convert(value, fields[name].type)
        except msgspec.ValidationError:
            return f"{name} cannot be {_shown(value)}. Give {_describe(fields[name].type)}."
    for name, field in fields.items():
        if field.required and name not in sent:
            return f"The field {name} is missing. Give {_describe(field.type)}."
    return "A field is given twice, or a number is too large."


def _shown(value: object) -> str:
    if isinstance(value, list | dict):
        return "a list" if isinstance(value, list) else "an object"
    text = msgspec.json.encode(value).decode()
    return text if len(text) <= SHOWN_CHARS_MAX else f"{text[:SHOWN_CHARS_MAX]}..."


def _describe(annotation: Any) -> str:
    """Return the values that a field can have, in words."""
    *others, last = _choices(inspect.type_info(annotation))
    return f"{', '.join(others)} or {last}" if others else last


def _choices(kind: inspect.Type) -> list[str]:
    match kind:
        case inspect.Metadata(extra_json_schema={"description": text}):
            return [text]
        case inspect.UnionType():
            return [choice for each in kind.types for choice in _choices(each)]
        case inspect.LiteralType():
            return [_shown(value) for value in kind.values]
        case inspect.IntType(ge=int(), le=int()):
            return [f"a whole number from {kind.ge} to {kind.le}"]
        case inspect.IntType(ge=int()):
            return [f"a whole number from {kind.ge} on"]
        case inspect.StrType(max_length=int()):
            return [f"a text of at most {kind.max_length} characters"]
    return _PLAIN_CHOICES.get(type(kind), ["another value"])
