"""The JSON Schemas of msgspec types, with the docstrings of their fields."""

import ast
import inspect
import re
import sys
from collections.abc import Iterable, Iterator
from itertools import pairwise
from types import get_original_bases
from typing import Any, Required, get_args, get_origin, get_type_hints

import msgspec
from msgspec import inspect as types

from dynamo.api.route import ALWAYS_SENT
from dynamo.http.route_description import documented

Schema = dict[str, Any]

REF_PREFIX = "#/components/schemas/"

_JSON_WORDS = {"None": "null", "True": "true", "False": "false"}
_STRING_SCHEMAS = {
    "number": {"description": "The number in quotes.", "pattern": "[0-9]"},
    "unit": {"description": "A number with a unit, as in `10GB` or `7d`.", "pattern": "[0-9]"},
}


class SchemaRegistry:
    """The schemas of one document.

    msgspec must see all types at once, so that each struct is defined once. Therefore `register`
    returns an empty schema, which `finish` fills.
    """

    def __init__(self) -> None:
        self._placeholders: list[tuple[Any, Schema]] = []
        self._request_types: list[Any] = []
        self._form_types: list[Any] = []
        self._docstrings = _FieldDocstringReader()

    def register(self, annotation: Any) -> Schema:
        """Return the schema of a type. It is empty until `finish` is called."""
        self._placeholders.append((annotation, {}))
        return self._placeholders[-1][1]

    def register_request(self, annotation: Any) -> Schema:
        """Return the schema of a JSON body that `read_json` reads, as `register` does."""
        self._request_types.append(annotation)
        return self.register(annotation)

    def mark_forms(self, annotations: Iterable[Any]) -> None:
        """Note the types of request bodies that `read_json` does not read."""
        self._form_types += annotations

    def describe_parameters(self, query_type: type) -> dict[str, Any]:
        """Return the types of a query's parameters, each with its docstring as the description."""
        texts = self._docstrings.describe_fields(query_type)
        parameters = {}
        for name, hint in get_type_hints(query_type, include_extras=True).items():
            hint = get_args(hint)[0] if get_origin(hint) is Required else hint
            parameters[name] = documented(hint, format_docstring(texts[name]))
        return parameters

    def finish(self) -> dict[str, Schema]:
        """Fill all schemas, and return the structs to which they refer, by name."""
        registered_types = [annotation for annotation, _ in self._placeholders]
        classes = _collect_classes(registered_types)
        schemas, components = msgspec.json.schema_components([*classes, *registered_types])
        keys = [reference["$ref"].rpartition("/")[2] for reference in schemas[: len(classes)]]
        names = dict(zip(keys, _schema_names(classes), strict=True))
        request_classes = set(_collect_classes(self._request_types))
        form_classes = set(_collect_classes(self._form_types))
        for cls, key in zip(classes, keys, strict=True):
            placeholder = components[key]
            placeholder["title"] = names[key]
            _add_descriptions(placeholder, cls, self._docstrings)
            _require_later_fields(placeholder, cls)
            if cls in request_classes or cls in form_classes:
                _move_defaults_to_descriptions(placeholder)
            if cls in request_classes:
                for field in _list_fields(cls):
                    _add_string_alternative(
                        placeholder["properties"][field.encode_name], field.type
                    )
        for (_, placeholder), generated in zip(
            self._placeholders, schemas[len(classes) :], strict=True
        ):
            placeholder.update(_normalize_schema(generated, names))
        return {
            names[key]: _normalize_schema(components[key], names)
            for key in sorted(keys, key=names.__getitem__)
        }


def format_docstring(docstring: str | None) -> str:
    """Unwrap a docstring's paragraphs, and convert None, True and False to JSON literals."""
    paragraphs = inspect.cleandoc(docstring or "").split("\n\n")
    text = "\n\n".join(re.sub(r"\s*\n(?!- )\s*", " ", paragraph) for paragraph in paragraphs)
    return re.sub(r"(?<![\w-])(None|True|False)\b", lambda word: _JSON_WORDS[word[0]], text)


def _collect_classes(root_types: list[Any]) -> list[type]:
    """Return all structs and dataclasses reachable from these types."""
    classes: dict[type, None] = {}
    pending_types = list(types.multi_type_info(root_types))
    while pending_types:
        match pending_types.pop():
            case types.StructType(cls, fields) | types.DataclassType(cls, fields):
                if cls not in classes:
                    classes[cls] = None
                    pending_types += (field.type for field in fields)
            case types.UnionType(member_types) | types.TupleType(member_types):
                pending_types += member_types
            case (
                types.Metadata(inner_type)
                | types.CollectionType(inner_type)
                | types.DictType(_, inner_type)
            ):
                pending_types.append(inner_type)
    return list(classes)


def _schema_names(classes: list[type]) -> list[str]:
    """Return schema names for classes: `_NewKey` becomes NewKey, and `KeyJson` becomes Key."""
    names: list[str] = []
    for cls in classes:
        name = cls.__name__.lstrip("_").removesuffix("Json")
        while name in names:
            name += "_"
        names.append(name)
    return names


def _add_descriptions(schema: Schema, cls: type, docstrings: _FieldDocstringReader) -> None:
    """Describe a class and its fields by their docstrings."""
    if "description" in schema:
        schema["description"] = format_docstring(schema["description"])
    descriptions = docstrings.describe_fields(cls)
    for field in _list_fields(cls):
        if field.name in descriptions:
            schema["properties"][field.encode_name]["description"] = format_docstring(
                descriptions[field.name]
            )


def _require_later_fields(schema: Schema, cls: type) -> None:
    """List the fields that are `ALWAYS_SENT` as required."""
    for field in _list_fields(cls):
        if isinstance(field.type, types.Metadata) and field.type.extra == ALWAYS_SENT.extra:
            schema["required"].append(field.encode_name)


def _move_defaults_to_descriptions(schema: Schema) -> None:
    """Remove the keyword `default`, with which openapi-typescript makes a field required."""
    for field in schema["properties"].values():
        default = field.pop("default", None)
        if default not in (None, "", [], (), {}):
            sentence = f"Default: `{msgspec.json.encode(default).decode()}`."
            field["description"] = f"{field.get('description', '')} {sentence}".lstrip()


def _list_fields(cls: type) -> tuple[types.Field, ...]:
    type_info = types.type_info(cls)
    assert isinstance(type_info, types.StructType | types.DataclassType)
    return type_info.fields


def _string_schema(type_info: types.Type) -> dict[str, str] | None:
    """Return the schema of the string form that `read_json` accepts for a number."""
    match type_info:
        case types.Metadata(extra={"unit": _}):
            return _STRING_SCHEMAS["unit"]
        case types.Metadata(inner_type):
            return _string_schema(inner_type)
        case types.UnionType(choices):
            return next(filter(None, map(_string_schema, choices)), None)
        case types.IntType() | types.FloatType():
            return _STRING_SCHEMAS["number"]
    return None


def _add_string_alternative(field: Schema, type_info: types.Type) -> None:
    """Extend a numeric field's schema to accept strings."""
    if (string_schema := _string_schema(type_info)) is None:
        return
    if "anyOf" not in field:
        keywords = [name for name in field if name != "description"]
        field["anyOf"] = [{name: field.pop(name) for name in keywords}]
    field["anyOf"].append({"type": "string", **string_schema, "x-in-quotes": True})


def _normalize_schema(schema: Any, names: dict[str, str]) -> Any:
    """Rewrite `$ref`s to public names, and add the enum types that client generators need."""
    if isinstance(schema, list):
        return [_normalize_schema(element, names) for element in schema]
    if not isinstance(schema, dict):
        return schema
    normalized = {name: _normalize_schema(value, names) for name, value in schema.items()}
    if "$ref" in normalized:
        normalized["$ref"] = REF_PREFIX + names[normalized["$ref"].rpartition("/")[2]]
    if isinstance(normalized.get("enum"), list) and all(
        isinstance(choice, str) for choice in normalized["enum"]
    ):
        normalized["type"] = "string"
    return normalized


class _FieldDocstringReader:
    """The docstrings of fields. Python drops them, so they are read from the source."""

    def __init__(self) -> None:
        self._sources: dict[str, str] = {}

    def describe_fields(self, cls: type) -> dict[str, str]:
        """Return the docstrings of the fields of a class and of its bases, by name."""
        docstrings: dict[str, str] = {}
        for base in get_original_bases(cls):
            if base.__module__.startswith("dynamo."):
                docstrings |= self.describe_fields(base)
        return docstrings | dict(self._parse_class(cls))

    def _parse_class(self, cls: type) -> Iterator[tuple[str, str]]:
        # Parsing only the class is ten times faster than parsing its module.
        pattern = rf"^class {cls.__name__}\b.*?\n(?=[^\s)]|\Z)"
        source_match = re.search(
            pattern, self._load_source(cls.__module__), re.MULTILINE | re.DOTALL
        )
        for definition in ast.parse(source_match[0]).body if source_match else ():
            assert isinstance(definition, ast.ClassDef)
            for pair in pairwise(definition.body):
                match pair:
                    case ast.AnnAssign(ast.Name(name)), ast.Expr(ast.Constant(str(docstring))):
                        yield name, docstring

    def _load_source(self, module: str) -> str:
        if module not in self._sources:
            try:
                self._sources[module] = inspect.getsource(sys.modules[module])
            except OSError:  # The package has no sources, or an upgrade has removed them.
                self._sources[module] = ""
        return self._sources[module]
