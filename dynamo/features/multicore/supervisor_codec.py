"""The encoding of `supervisor_messages`: length-prefixed JSON with a version, a type and fields.

Installing a package under a running supervisor pairs it with workers of another release. Therefore:

- Settings that have their default value are omitted, so a new one matters only if it is used.
- Unknown types and fields are ignored. Unknown settings are rejected, as in a configuration file.
- Any other change needs a new `VERSION`. `CannotStart` is understood in every version.
"""

import json
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_args

import attrs
import msgspec

from dynamo.features.multicore.supervisor_messages import CannotStart, Order, Report

VERSION = 1

_LENGTH = struct.Struct("!I")
_TYPES = {message_type.__name__: message_type for message_type in get_args(Order | Report)}


class IncompatibleMessage(Exception):
    """A message comes from a release that this one cannot work with."""

    def __init__(self, reason: object) -> None:
        super().__init__(
            f"The installed release is incompatible with the running supervisor ({reason}). "
            "Restart the node."
        )


def encode(message: Order | Report) -> bytes:
    # Unlike msgspec, `json` preserves paths and variables that are not valid UTF-8.
    content = {"version": VERSION, "type": type(message).__name__, "fields": message}
    return json.dumps(content, default=_to_json).encode()


def _to_json(value: Any) -> object:
    if isinstance(value, Path):
        return str(value)
    if isinstance(value, frozenset):
        return sorted(value)
    if isinstance(value, msgspec.Struct):
        return {
            field.name: getattr(value, field.name)
            for field in msgspec.structs.fields(value)
            if getattr(value, field.name) != field.default
        }
    return attrs.asdict(value, recurse=False)


def decode(data: bytes) -> Any:
    """Return a message, or None if its type is unknown. Raises `IncompatibleMessage`."""
    content = json.loads(data)
    if content["version"] != VERSION and content["type"] != CannotStart.__name__:
        raise IncompatibleMessage(f"message version {content['version']} instead of {VERSION}")
    type_name = content["type"]
    if type_name not in _TYPES:
        return None
    try:
        return msgspec.convert(
            content["fields"], _TYPES[type_name], dec_hook=lambda _, path: Path(path)
        )
    except msgspec.ValidationError as error:
        raise IncompatibleMessage(error) from None


def frame(data: bytes) -> bytes:
    return _LENGTH.pack(len(data)) + data


class FrameReader:
    """Splits the bytes from a pipe into length-prefixed frames."""

    def __init__(self) -> None:
        self._buffer = b""

    def feed(self, data: bytes) -> Iterator[bytes]:
        """Buffer data, and yield the content of each complete frame."""
        self._buffer += data
        while len(self._buffer) >= _LENGTH.size:
            end = _LENGTH.size + _LENGTH.unpack_from(self._buffer)[0]
            if len(self._buffer) < end:
                return
            content = self._buffer[_LENGTH.size : end]
            self._buffer = self._buffer[end:]
            yield content
