"""Parses a query into the `TypedDict` that its route declares.

Unknown, repeated or invalid parameters raise `bad_parameter`, so that a misspelled `?w=3` cannot
silently weaken a quorum.
"""

import re
from collections.abc import Callable, Collection
from functools import cache, partial
from typing import TypedDict, cast

from msgspec import inspect

from dynamo.errors import BadRequest
from dynamo.http.query import Parameters, count_parameters, has_signature, parse_query
from dynamo.http.request import Request

PARAMETERS_MAX = 32
NUMBER_MAX = 10**9

_S3_OPTION = re.compile("x-amz-(acl|grant|server-side|object-lock|copy|if-|tagging|meta)", re.I)
"""Matches S3 headers that a presigned URL can have in its query, and that `/v1` would ignore."""
_NUMBER = re.compile(r"[0-9]{1,18}")
_SECONDS = re.compile(r"[0-9]{1,9}(\.[0-9]{1,30})?([eE]-[0-9]{1,3})?")
"""Matches a duration in seconds, including float output such as `1e-05`."""

type _Parser = tuple[Callable[[str], object], str]
"""A function that returns None for an invalid text, and the description of a valid one."""


class NoQuery(TypedDict):
    pass


def parse_urlencoded(encoded: bytes, code: str) -> Parameters:
    """Return the parameters of a query or of a URL-encoded form.

    Raise `BadRequest` with this code if there are more than `PARAMETERS_MAX`.
    """
    if count_parameters(encoded) > PARAMETERS_MAX:
        raise BadRequest(code, f"There are more than {PARAMETERS_MAX} fields.")
    return parse_query(encoded)


def read_query[Q](
    request: Request, query_type: type[Q], ignored: re.Pattern[bytes] | None = None
) -> Q:
    """Return the query's parameters. Reject unknown ones, unless they match `ignored`.

    A handler refuses the lack of a `Required` one itself, after it has checked the permissions.
    """
    values: dict[str, object] = {}
    if not request.head.query:
        return cast(Q, values)
    parsers = _compile(cast(type, query_type))
    for name, text in _read_texts(request, parsers, ignored).items():
        parse, expected = parsers[name]
        values[name] = parse(text)
        if values[name] is None:
            raise _parameter_error(f"{name} must be {expected}.")
    return cast(Q, values)


def _read_texts(
    request: Request, allowed: Collection[str], ignored: re.Pattern[bytes] | None
) -> dict[str, str]:
    query = request.head.query
    params: dict[str, str] = {}
    is_presigned = has_signature(query)
    for raw_name, raw_value in parse_urlencoded(query, "bad_parameter"):
        if ignored and raw_name.decode("latin-1") not in allowed and ignored.fullmatch(raw_name):
            continue
        try:
            name = raw_name.decode()
            value = raw_value.decode()
        except UnicodeDecodeError:
            raise _parameter_error("The query is not valid UTF-8.") from None
        if is_presigned and name.startswith("X-Amz-") and not _is_s3_option(request, name, value):
            continue  # Part of a presigned URL's signature, which was already verified.
        if name not in allowed:
            allowed_names = ", ".join(sorted(allowed)) or "none"
            raise _parameter_error(
                f"There is no parameter {name!r} here. The parameters are: {allowed_names}.", name
            )
        if name in params:
            raise _parameter_error(f"The parameter {name!r} is given twice.")
        if "\0" in value:
            # A NUL in a prefix would expose internal records.
            raise _parameter_error(f"The parameter {name!r} must not contain a NUL character.")
        params[name] = value
    return params


def _is_s3_option(request: Request, name: str, value: str) -> bool:
    """Return True if an S3 header in the query of a presigned URL would change a write."""
    if not value or (name.lower(), value) == ("x-amz-acl", "private"):
        return False
    if request.method == b"DELETE":
        return name.lower().startswith("x-amz-if-")
    return request.method in (b"PUT", b"POST") and bool(_S3_OPTION.match(name))


def _parameter_error(detail: str, unknown_name: str = "") -> BadRequest:
    return BadRequest("bad_parameter", detail, subject=unknown_name)


@cache
def _compile(query_type: type) -> dict[str, _Parser]:
    fields = cast(inspect.TypedDictType, inspect.type_info(query_type)).fields
    return {field.name: _make_parser(field.type) for field in fields}


def _make_parser(kind: inspect.Type, maximum: int = NUMBER_MAX) -> _Parser:
    match kind:
        case inspect.Metadata(inner_type, _, extra):
            extra = extra or {}
            parse, expected = _make_parser(inner_type, extra.get("maximum", maximum))
            return parse, extra.get("expected", expected)
        case inspect.BoolType():
            return {"true": True, "false": False}.get, "true or false"
        case inspect.LiteralType(values):
            *others, last = words = sorted(map(str, values))
            return {word: word for word in words}.get, f"{', '.join(others)} or {last}"
        case inspect.UnionType(choices):
            (number, expected), (word, _) = map(_make_parser, choices)
            return lambda text: number(text) or word(text), expected
        case inspect.IntType(ge=least, le=most, lt=bound):
            numbers = range(1 if least is None else least, bound or (most or maximum) + 1)
            expected = f"a whole number from {numbers.start} to {bound or numbers[-1]}"
            return partial(_parse_number, numbers), expected
        case inspect.FloatType():
            expected = f"a number of seconds above 0, at most {kind.le}"
            return partial(_parse_seconds, kind), expected
    return str, ""


def _parse_number(numbers: range, text: str) -> int | None:
    return int(text) if _NUMBER.fullmatch(text) and int(text) in numbers else None


def _parse_seconds(bounds: inspect.FloatType, text: str) -> float | None:
    if not _SECONDS.fullmatch(text):
        return None
    return float(text) if bounds.le is None or 0 < float(text) <= bounds.le else None
