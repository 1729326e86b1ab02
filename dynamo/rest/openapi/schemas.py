"""The JSON Schemas of msgspec types, with the docstrings of their fields."""

from __future__ import annotations

import ast
import inspect
import re
import sys
from collections.abc import Iterator
from itertools import pairwise
from typing import Any

import msgspec
from msgspec import inspect as types

Schema = dict[str, Any]

REFERENCE = "#/components/schemas/"

_JSON_WORDS = {"None": "null", "True": "true", "False": "false"}
_AS_TEXT = {
    "number": {"description": "The number in quotes.", "pattern": "[0-9]"},
    "boolean": {
        "description": "A boolean in quotes.",
        "pattern": "^(true|false|yes|no|on|off|1|0)$",
    },
    "unit": {"description": "A number with a unit, as in `10GB` or `7d`.", "pattern": "[0-9]"},
}


class Schemas:
    """The schemas of one document.

    msgspec must see all types at once, so that each struct is defined once. Therefore `of` returns
    an empty schema, which `finish` fills.
    """

    def __init__(self) -> None:
        self._wanted: list[tuple[Any, Schema]] = []
        self._read: list[Any] = []

    def of(self, kind: Any) -> Schema:
        """Return the schema of a type. It is empty until `finish` is called."""
        self._wanted.append((kind, {}))
        return self._wanted[-1][1]

    def of_request(self, kind: Any) -> Schema:
        """Return the schema of a JSON body that `read_json` reads, as `of` does."""
        self._read.append(kind)
        return self.of(kind)

    def finish(self) -> dict[str, Schema]:
        """Fill all schemas, and return the structs to which they refer, by name."""
        kinds = [kind for kind, _ in self._wanted]
        classes = _classes_in(kinds)
        made, components = msgspec.json.schema_components([*classes, *kinds])
        keys = [each["$ref"].rpartition("/")[2] for each in made[: len(classes)]]
        names = dict(zip(keys, _public_names(classes), strict=True))
        read = set(_classes_in(self._read))
        docstrings = _Docstrings()
        for cls, key in zip(classes, keys, strict=True):
            schema = components[key]
            schema["title"] = names[key]
            _add_texts(schema, cls, docstrings)
            if cls in read:
                for field in _fields_of(cls):
                    _allow_text(schema["properties"][field.encode_name], field.type)
        for (_, schema), found in zip(self._wanted, made[len(classes) :], strict=True):
            schema.update(_tidy(found, names))
        return {names[key]: _tidy(components[key], names) for key in sorted(keys, key=names.get)}  # type: ignore[arg-type]


def for_clients(docstring: str | None) -> str:
    """Unwrap a docstring's paragraphs, and convert None, True and False to JSON literals."""
    paragraphs = inspect.cleandoc(docstring or "").split("\n\n")
    text = "\n\n".join(re.sub(r"\s*\n(?!- )\s*", " ", each) for each in paragraphs)
    return re.sub(r"(?<![\w-])(None|True|False)\b", lambda word: _JSON_WORDS[word[0]], text)


def _classes_in(kinds: list[Any]) -> list[type]:
    """Return all structs and dataclasses reachable from these types."""
    found: dict[type, None] = {}
    waiting = list(types.multi_type_info(kinds))
    while waiting:
        match waiting.pop():
            case types.StructType(cls, fields) | types.DataclassType(cls, fields):
                if cls not in found:
                    found[cls] = None
                    waiting += (field.type for field in fields)
            case types.UnionType(inner) | types.TupleType(inner):
                waiting += inner
            case types.Metadata(one) | types.CollectionType(one) | types.DictType(_, one):
                waiting.append(one)
    return list(found)


def _public_names(classes: list[type]) -> list[str]:
    """Return schema names for classes: `_NewKey` becomes NewKey, and `KeyJson` becomes Key."""
    names: list[str] = []
    for cls in classes:
        name = cls.__name__.lstrip("_").removesuffix("Json")
        while name in names:
            name += "_"
        names.append(name)
    return names


def _add_texts(schema: Schema, cls: type, docstrings: _Docstrings) -> None:
    """Describe a class and its fields by their docstrings."""
    if "description" in schema:
        schema["description"] = for_clients(schema["description"])
    texts = docstrings.of_fields(cls)
    for field in _fields_of(cls):
        if field.name in texts:
            schema["properties"][field.encode_name]["description"] = for_clients(texts[field.name])


def _fields_of(cls: type) -> tuple[types.Field, ...]:
    info = types.type_info(cls)
    assert isinstance(info, types.StructType | types.DataclassType)
    return info.fields


def _string_schema(kind: types.Type) -> dict[str, str] | None:
    """Return the schema of the string form that `read_json` accepts for a type, if any."""
    match kind:
        case types.Metadata(extra={"unit": _}):
            return _AS_TEXT["unit"]
        case types.Metadata(inner):
            return _string_schema(inner)
        case types.UnionType(choices):
            return next(filter(None, map(_string_schema, choices)), None)
        case types.IntType() | types.FloatType():
            return _AS_TEXT["number"]
    return _AS_TEXT["boolean"] if isinstance(kind, types.BoolType) else None


def _allow_text(field: Schema, kind: types.Type) -> None:
    """Extend a numeric or boolean field's schema to accept strings."""
    if (text := _string_schema(kind)) is None:
        return
    if "anyOf" not in field:
        own = [name for name in field if name not in ("description", "default")]
        field["anyOf"] = [{name: field.pop(name) for name in own}]
    field["anyOf"].append({"type": "string", **text, "x-in-quotes": True})


def _tidy(part: Any, names: dict[str, str]) -> Any:
    """Rewrite `$ref`s to public names, and add the enum types that client generators need."""
    if isinstance(part, list):
        return [_tidy(each, names) for each in part]
    if not isinstance(part, dict):
        return part
    tidy = {name: _tidy(value, names) for name, value in part.items()}
    if "$ref" in tidy:
        tidy["$ref"] = REFERENCE + names[tidy["$ref"].rpartition("/")[2]]
    if isinstance(tidy.get("enum"), list) and all(isinstance(each, str) for each in tidy["enum"]):
        tidy["type"] = "string"
    return tidy


class _Docstrings:
    """The docstrings of fields. Python drops them, so they are read from the source."""

    def __init__(self) -> None:
        self._sources: dict[str, str] = {}

    def of_fields(self, cls: type) -> dict[str, str]:
        """Return the docstrings of the fields of a class and of its bases, by name."""
        own = [base for base in reversed(cls.__mro__) if base.__module__.startswith("dynamo.")]
        return {name: text for base in own for name, text in self._read(base)}

    def _read(self, cls: type) -> Iterator[tuple[str, str]]:
        # Parsing only the class is ten times faster than parsing its module.
        pattern = rf"^class {cls.__name__}\b.*?\n(?=[^\s)]|\Z)"
        found = re.search(pattern, self._source(cls.__module__), re.MULTILINE | re.DOTALL)
        for definition in ast.parse(found[0]).body if found else ():
            assert isinstance(definition, ast.ClassDef)
            for pair in pairwise(definition.body):
                match pair:
                    case ast.AnnAssign(ast.Name(name)), ast.Expr(ast.Constant(str(text))):
                        yield name, text

    def _source(self, module: str) -> str:
        if module not in self._sources:
            try:
                self._sources[module] = inspect.getsource(sys.modules[module])
            except OSError:  # The package has no sources, or an upgrade has removed them.
                self._sources[module] = ""
        return self._sources[module]
