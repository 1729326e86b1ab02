"""Translates messages for a running supervisor of 0.4.0 or 0.5.0, which exchanges pickles.

The pickles are treated as a fixed data format. No class that they name is imported, so the classes
of this release may move and gain fields.
"""

from __future__ import annotations

import io
import pickle
from pathlib import Path
from typing import Any

from dynamo.features.multicore.supervisor_codec import build_message
from dynamo.features.multicore.supervisor_messages import Report
from dynamo.kernel.settings import Address

_ARGUMENTS = {
    "CannotStart": ("why",),
    "Closed": (),
    "Finished": (),
    "HostDisk": ("index", "size", "place", "folder", "state", "fault"),
    "Left": ("has_handed_over", "is_host_in_ring"),
    "Present": (),
    "Problem": ("code", "severity", "about", "says", "means", "do", "stops"),
    "ProcessStatus": ("why_not_ready", "is_listening", "cluster_port", "in_ring", "ring_disks"),
    "Proxies": ("http", "https", "exceptions"),
    "Remedy": ("text", "command"),
    "RotatedSecrets": ("secrets", "former", "for_clients", "linked"),
}
"""The positional arguments of the old releases' classes."""

_REPORTS_MODULE = "dynamo.features.multicore.supervisor_messages"
_MODULES = {
    "HostDisk": "dynamo.kernel.ring.layout.host_disks",
    "Problem": "dynamo.ops.problems.rules.snapshot",
    "Remedy": "dynamo.ops.problems.rules.snapshot",
}
"""Where the old releases define the classes inside reports."""


def is_pickle(data: bytes) -> bool:
    return data.startswith(pickle.PROTO)


class _PickledFields(dict[str, Any]):
    """The fields of a pickled object. A subclass has the name of the object's class."""

    def __init__(self, *arguments: object) -> None:
        super().__init__(zip(_ARGUMENTS[type(self).__name__], arguments, strict=False))

    def __setstate__(self, fields: dict[str, Any]) -> None:
        self.update(fields)


class _FieldUnpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> Any:
        if module.startswith("msgspec"):  # The constructor of a struct with keyword arguments.
            return lambda _, fields: fields
        if module.startswith("pathlib"):
            return Path
        return Address if name == "Address" else type(name, (_PickledFields,), {})


def decode(data: bytes) -> Any:
    """Return an old supervisor's command. Newer settings get their defaults."""
    fields = _FieldUnpickler(io.BytesIO(data)).load()
    type_name = type(fields).__name__
    if type_name == "Start":
        fields["lanes"] = list(fields["lanes"].items())
    return build_message(type_name, fields)


def encode(report: Report) -> bytes:
    """Return a pickle from which an old supervisor constructs its own class of the report."""
    return _opcodes(report) + pickle.STOP


def _opcodes(value: object) -> bytes:
    name = type(value).__name__
    if name in _ARGUMENTS:
        path = f"{_MODULES.get(name, _REPORTS_MODULE)}\n{name}\n".encode()
        arguments = tuple(getattr(value, field) for field in _ARGUMENTS[name])
        return pickle.GLOBAL + path + _opcodes(arguments) + pickle.REDUCE
    if isinstance(value, tuple):
        return pickle.MARK + b"".join(map(_opcodes, value)) + pickle.TUPLE
    # Protocol 3 is the last without framing, so its pickles can be concatenated.
    return pickle.dumps(value, protocol=3).removesuffix(pickle.STOP)
