"""Completes the replies that tests make up, so that a test names only the fields that matter."""

import re
from functools import cache
from importlib import import_module
from pkgutil import iter_modules
from typing import Any

import msgspec
from msgspec import inspect

from dynamo import api
from dynamo.api.route import Route

_EMPTY = {inspect.StrType: "", inspect.IntType: 0, inspect.FloatType: 0.0, inspect.BoolType: False}


@cache
def list_routes() -> list[Route]:
    """Return the routes that `dynamo.api` declares."""
    modules = (import_module(f"dynamo.api.{each.name}") for each in iter_modules(api.__path__))
    return [each for module in modules for each in vars(module).values() if isinstance(each, Route)]


def complete_reply(method: str, path: str, document: Any) -> Any:
    """Give the missing required fields of a route's reply empty values."""
    for route in list_routes():
        pattern = re.sub(r"<\w+>", "[^/]+", re.sub(r"<rest:\w+>", ".+", route.path))
        if route.method == method and re.fullmatch(pattern, path):
            return _complete(document, _describe(route.types["return"]))
    return document


def build[T](struct: type[T], fields: Any = frozendict(), /, **more: Any) -> T:
    """Return a struct with these fields in the form of JSON, and empty values for the others."""
    return msgspec.convert(_complete({**fields, **more}, _describe(struct)), struct)


_describe = cache(inspect.type_info)


def _complete(value: Any, kind: inspect.Type) -> Any:
    match kind, value:
        case inspect.Metadata(inner), _:
            return _complete(value, inner)
        case inspect.UnionType(choices), _:
            for choice in choices:
                value = _complete(value, choice)
        case inspect.StructType(fields=fields), dict():
            kinds = {field.encode_name: field.type for field in fields}
            empty = {f.encode_name: _make_empty(f.type) for f in fields if f.required}
            return {
                name: _complete(part, kinds.get(name)) for name, part in (empty | value).items()
            }
        case inspect.CollectionType(item_type=item), list() | tuple():
            return [_complete(each, item) for each in value]
    return value


def _make_empty(kind: inspect.Type) -> Any:
    match kind:
        case inspect.Metadata(inner):
            return _make_empty(inner)
        case inspect.UnionType(choices) if not kind.includes_none:
            return _make_empty(choices[0])
        case inspect.LiteralType(values):
            return values[0]
        case inspect.CollectionType():
            return []
        case inspect.StructType() | inspect.DictType():
            return {}
    return _EMPTY.get(type(kind))
