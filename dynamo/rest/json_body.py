"""Decodes JSON request bodies, with errors that name the field and the expected value.

Any key can send a body, and it is decoded on the reactor, so all work on it is bounded.
"""

import difflib
from codecs import BOM_UTF8
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import cache, partial
from types import UnionType
from typing import Annotated, Any, Union, get_args, get_origin

import msgspec
from msgspec import inspect

from dynamo.errors import BadRequest
from dynamo.http.browser_guard import require_json
from dynamo.http.request import Request
from dynamo.rest.warning_header import send_warnings
from dynamo.rest.write_headers import NO_HEADERS, read_small_body, reject_unsupported_headers
from dynamo.text.decoding import decode_text, has_unexpanded_variable, parse_json
from dynamo.text.redaction import is_secret_field
from dynamo.text.values import (
    Coercion,
    MalformedQuantity,
    describe_type,
    join_field_path,
    list_field_types,
)

BODY_BYTES_MAX = 4096
EXCERPT_CHARS_MAX = 60

CONTAINERS_MAX = 400_000
"""The most objects and lists in a body. Only empty ones fit into a body more often."""

LENIENT_VALUES_MAX = 45_000
LENIENT_BYTES_MAX = 2 * 1024 * 1024
"""A larger body must have the exact types, and gets a brief error. The longest part list fits."""

MESSAGE_CHARS_MAX = 200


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
    inspect.DictType: ["an object"],
}


async def read_json[T](
    request: Request,
    body_type: type[T],
    bytes_max: int = BODY_BYTES_MAX,
    *,
    code: str = "bad_body",
    label: str = "body",
    headers: frozenset[bytes] = NO_HEADERS,
) -> T:
    """Decode the JSON body into the struct `body_type`. An empty body yields the defaults.

    Significant headers that are not in `headers` are rejected.
    """
    reject_unsupported_headers(request.head.fields, headers)
    body = await read_small_body(request, bytes_max, label)
    request.access.confirm()
    if body:
        require_json(request.head.fields)
    coercion = Coercion()
    content = decode_body(body, body_type, code, coercion)
    send_warnings(request, coercion.warnings)
    return content


def json_up_to(bytes_max: int) -> Callable[[Request, Any], Awaitable[Any]]:
    """Return a `read_json` with another limit than the usual one."""
    return partial(read_json, bytes_max=bytes_max)


def decode_body[T](
    body: bytes, body_type: type[T], code: str = "bad_body", coercion: Coercion | None = None
) -> T:
    """Decode JSON into a struct, or raise a descriptive `BadRequest` with `code`.

    Numbers and booleans may be quoted, and numbers may have units (`dynamo.text.values`).
    """
    container_count = body.count(b"{") + body.count(b"[")
    if container_count > CONTAINERS_MAX:
        raise BadRequest(code, f"The body has over {CONTAINERS_MAX} objects and lists. Send fewer.")
    try:
        return msgspec.json.decode(body.removeprefix(BOM_UTF8) or b"{}", type=body_type)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        if len(body) > LENIENT_BYTES_MAX or container_count + body.count(b",") > LENIENT_VALUES_MAX:
            reason = str(error)[:MESSAGE_CHARS_MAX]
            raise BadRequest(code, f"The body is invalid: {reason}.") from None
    try:
        document = (coercion or Coercion()).apply(_parse_object(body), describe_type(body_type))
    except MalformedQuantity as error:
        raise BadRequest(code, f"{error.path}: {_format_value(error.value)} {error}.") from None
    except ValueError as error:
        raise BadRequest(code, f"The body is not a JSON object. It {error}.") from None
    try:
        return msgspec.convert(document, body_type)
    except msgspec.ValidationError:
        try:
            raise BadRequest(code, _describe_validation_error(document, body_type)) from None
        except _UnknownField as unknown:
            name, advice = unknown.args
            detail = f"There is no field {_format_value(name)}. {advice}"
            raise BadRequest(code, detail, subject=name[:EXCERPT_CHARS_MAX]) from None


class _UnknownField(Exception):
    """Has the path of the field, and advice."""


def _parse_object(body: bytes) -> dict[str, Any]:
    """Parse a JSON object, or raise `ValueError`."""
    text = decode_text(body).strip() or "{}"
    with suppress(msgspec.MsgspecError, RecursionError):
        return msgspec.json.decode(text, type=dict[str, Any])
    # Python's parser reports line numbers, but accepts some invalid JSON.
    if not isinstance(parse_json(text), dict):
        raise ValueError('has no fields; write it like {"field": "text"}')
    raise ValueError("has NaN, Infinity or an unpaired surrogate; give another value")


def _describe_validation_error(value: object, annotation: Any, path: str = "") -> str:
    """Describe the first validation error in a value."""
    type_info = describe_type(annotation)
    for choice, _ in list_field_types(type_info):
        if isinstance(value, dict) and isinstance(choice, inspect.StructType):
            if message := _describe_field_error(value, choice.cls, path):
                return message
        elif (isinstance(value, list) and isinstance(choice, inspect.CollectionType)) or (
            isinstance(value, dict) and isinstance(choice, inspect.DictType)
        ):
            return _describe_entry_error(value, annotation, choice, path)
    if is_secret_field(path):
        return f"The value of {path} is not valid. Give {_format_choices(type_info)}."
    if isinstance(value, str) and has_unexpanded_variable(value[:MESSAGE_CHARS_MAX]):
        return f"{path}: {_format_value(value)} has an unexpanded variable; write its value."
    return (
        f"{path or 'The body'} cannot be {_format_value(value)}. Give {_format_choices(type_info)}."
    )


def _describe_entry_error(
    entries: list[Any] | dict[str, Any],
    annotation: Any,
    limits: inspect.CollectionType | inspect.DictType,
    path: str,
) -> str:
    """Describe the wrong length or the first invalid entry of a list or a mapping."""
    if limits.min_length is not None and len(entries) < limits.min_length:
        return f"{path} has too few entries. Give at least {limits.min_length}."
    if limits.max_length is not None and len(entries) > limits.max_length:
        return f"{path} has too many entries. Give at most {limits.max_length}."
    entry_type = _find_entry_type(annotation, is_mapping=isinstance(entries, dict))
    decoder = msgspec.json.Decoder(entry_type)  # `convert` would inspect the type for each entry.
    for place, entry in entries.items() if isinstance(entries, dict) else enumerate(entries):
        try:
            decoder.decode(msgspec.json.encode(entry))
        except msgspec.ValidationError, RecursionError:
            return _describe_validation_error(entry, entry_type, f"{path}[{_format_value(place)}]")
    return f"{path} has an invalid entry. Compare it with /openapi.json."


def _find_entry_type(annotation: Any, *, is_mapping: bool) -> Any:
    """Return the annotation of the entries, looking through unions and `Annotated`."""
    origin, arguments = get_origin(annotation), get_args(annotation)
    if origin in (Annotated, Union, UnionType):
        entry_types = (_find_entry_type(choice, is_mapping=is_mapping) for choice in arguments)
        return next((entry_type for entry_type in entry_types if entry_type is not Any), Any)
    if origin is dict:
        return arguments[1] if is_mapping else Any
    return arguments[0] if origin in (list, tuple) and not is_mapping else Any


def _describe_field_error(document: dict[str, Any], struct: type[Any], path: str) -> str:
    """Describe the first invalid or missing field, or return "". Raise for an unknown one."""
    fields = {field.encode_name: field for field in _list_fields(struct)}
    for name, value in document.items():
        if name not in fields:
            suggestions = difflib.get_close_matches(name[:EXCERPT_CHARS_MAX].lower(), fields, 1)
            advice = (
                f"Did you mean {suggestions[0]}?"
                if suggestions
                else f"Valid fields: {', '.join(fields)}."
            )
            raise _UnknownField(join_field_path(path, name), advice)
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
        case inspect.StructType() if any(field.required for field in type_info.fields):
            names = [field.encode_name for field in type_info.fields if field.required]
            return [f"an object with {' and '.join(names)}"]
        case inspect.LiteralType():
            return [_format_value(value) for value in type_info.values]
        case inspect.IntType(ge=int(), le=int()):
            return [f"a whole number from {type_info.ge} to {type_info.le}"]
        case inspect.IntType(ge=int()):
            return [f"a whole number of at least {type_info.ge}"]
        case inspect.StrType(max_length=int()):
            return [f"a string of at most {type_info.max_length} characters"]
    return _PLAIN_CHOICES.get(type(type_info), ["another value"])
