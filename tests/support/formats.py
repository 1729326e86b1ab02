"""Describes all that nodes send to each other or store, with one line for each field."""

import enum
import pkgutil
from collections.abc import Iterator
from importlib import import_module
from typing import Any

import msgspec
from msgspec import inspect

from dynamo.features.old_formats.context_tokens import UNSIGNED_FORMAT
from dynamo.kernel.storage.disk.engine import TABLES
from dynamo.kernel.wire.message import PeerMessage, PeerReply, PeerRequest
from dynamo.kernel.wire.node_info import NodeInfo

PACKAGES = ("dynamo.api", "dynamo.kernel", "dynamo.features", "dynamo.ops", "dynamo.cli.backup")
OTHER_FORMATS = (
    # Its messages go only between processes of one release.
    "dynamo.features.multicore.forwarding.connection",
)
FIRST_BYTES = {
    "context_token": ("dynamo.kernel.wire.context_token", "FORMAT"),
    "gossip_codec": ("dynamo.kernel.gossip.datagram_codec", "VERSION"),
    "peer_messages": ("dynamo.kernel.wire.batches", "FORMAT", "ENVELOPE"),
    "row_codec": ("dynamo.kernel.storage.row_codec", "FORMAT"),
}
"""Modules with their constants for first bytes. Those that end with `_FORMAT` are found too."""


def encoded_structs() -> list[type[msgspec.Struct]]:
    """Return the hello, and all structs that are encoded as arrays."""
    found = {NodeInfo}
    for package in PACKAGES:
        for module in pkgutil.walk_packages(import_module(package).__path__, f"{package}."):
            for value in vars(import_module(module.name)).values():
                is_struct = isinstance(value, type) and issubclass(value, msgspec.Struct)
                if is_struct and value.__module__ == module.name not in OTHER_FORMATS:
                    found |= {value} if value.__struct_config__.array_like else set()
    return sorted(found - {PeerMessage, PeerRequest, PeerReply}, key=lambda struct: struct.__name__)


def describe_formats() -> set[str]:
    """Return a line for each table, first byte, tag, field, and value of an enum."""
    lines = {f"table {name}" for name in TABLES}
    lines.add(f"context_token.UNSIGNED_FORMAT is byte {UNSIGNED_FORMAT}")
    for name, (module, *constants) in FIRST_BYTES.items():
        for constant, value in vars(import_module(module)).items():
            if constant in constants or constant.endswith("_FORMAT"):
                number = value[0] if isinstance(value, bytes) else value
                lines.add(f"{name}.{constant} is byte {number}")
    for struct in encoded_structs():
        _name_of(inspect.type_info(struct), lines)
    return lines


def _lines_of(struct: inspect.StructType, lines: set[str]) -> Iterator[str]:
    kind: Any = struct.cls
    if struct.tag is not None:
        group = "request" if issubclass(kind, PeerRequest) else "datagram"
        yield f"{kind.__name__} is {'reply' if issubclass(kind, PeerReply) else group} {struct.tag}"
    for place, field in enumerate(struct.fields):
        # In JSON, a field is found by its name and not by its place.
        name = f"{place:02} {field.name}" if struct.array_like else field.encode_name
        default = "" if field.required else ", optional"
        yield f"{kind.__name__}.{name}: {_name_of(field.type, lines)}{default}"


def _name_of(info: Any, lines: set[str]) -> str:
    """Return the name of a type, and add the lines of the structs and enums in it."""
    match info:
        case inspect.StructType():
            if (marker := f"inside {info.cls}") not in lines:  # A struct may contain itself.
                lines.add(marker)
                lines.update(list(_lines_of(info, lines)))
                lines.remove(marker)
            return str(info.cls.__name__)
        case inspect.EnumType():
            members: list[enum.Enum] = list(info.cls)
            lines.update(f"{info.cls.__name__}.{each.name} is {each.value!r}" for each in members)
            return str(info.cls.__name__)
        case inspect.UnionType():
            return " | ".join(sorted(_name_of(each, lines) for each in info.types))
        case inspect.LiteralType():
            return " | ".join(sorted(map(repr, info.values)))
        case inspect.TupleType():
            return f"({', '.join(_name_of(each, lines) for each in info.item_types)})"
        case inspect.DictType():
            return f"{{{_name_of(info.key_type, lines)}: {_name_of(info.value_type, lines)}}}"
        case inspect.CollectionType():
            return f"[{_name_of(info.item_type, lines)}]"
    return type(info).__name__.removesuffix("Type").lower()
