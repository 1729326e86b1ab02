"""Reads the schema's marks, which say what members have in common (`dynamo.kernel.settings`)."""

from collections.abc import Iterator
from operator import attrgetter
from pathlib import Path
from typing import Any, get_args

import attrs
import msgspec

from dynamo.config.schema import Config, Webhook
from dynamo.config.validation import is_secret
from dynamo.config.webhooks import SECTION as WEBHOOKS
from dynamo.kernel.settings import Address
from dynamo.text.values import SECONDS

MARKS = ("local", "shared", "critical")


@attrs.frozen
class MarkedSetting:
    key: str
    mark: str
    """One of `MARKS`, or "" if the schema has none."""

    default: object
    is_duration: bool = False


def list_settings(section: type[msgspec.Struct], prefix: str = "") -> Iterator[MarkedSetting]:
    """Yield the settings of a section and of those inside it, in the order of the schema."""
    for field in msgspec.structs.fields(section):
        key = prefix + field.name
        if isinstance(field.type, type) and issubclass(field.type, msgspec.Struct):
            yield from list_settings(field.type, f"{key}.")
            continue
        marks = (mark for mark in getattr(field.type, "__metadata__", ()) if mark in MARKS)
        has_factory = field.default_factory is not msgspec.NODEFAULT
        default = field.default_factory() if has_factory else field.default
        yield MarkedSetting(key, next(marks, ""), default, _has_seconds(field.type))


def _has_seconds(annotation: object) -> bool:
    return annotation is SECONDS or any(map(_has_seconds, get_args(annotation)))


SHARED = {setting.key: setting for setting in list_settings(Config) if setting.mark != "local"}
"""The shared settings by key, including the critical ones."""

DURATIONS = frozenset(key for key, setting in SHARED.items() if setting.is_duration)


def read_shared_settings(config: Config) -> dict[str, Any]:
    """Return the values of all shared settings, by key."""
    return {key: attrgetter(key)(config) for key in SHARED}


def is_confidential(key: str) -> bool:
    """Return True if a setting is a secret, or may contain one, as the URL of a webhook does."""
    return is_secret(key) or key == WEBHOOKS


@attrs.frozen
class NewNodeSettings:
    """The shared settings of a node that differ from their defaults, which a new node needs too."""

    values: dict[str, Any]
    """Those that can be copied, as they are written in a file. They may be confidential."""

    files: tuple[str, ...]
    """The keys of those that refer to files on the node's machine."""


def settings_for_new_node(config: Config) -> NewNodeSettings:
    changed_values = {
        key: value
        for key, value in read_shared_settings(config).items()
        # The new node may listen on other addresses.
        if value != SHARED[key].default and (key, value) != ("access", "local")
    }
    file_keys = tuple(key for key, value in changed_values.items() if _refers_to_file(value))
    values = {
        key: _to_file_value(value) for key, value in changed_values.items() if key not in file_keys
    }
    return NewNodeSettings(values, file_keys)


def _refers_to_file(value: object) -> bool:
    if isinstance(value, dict):
        return any(webhook.ca for webhook in value.values())
    return isinstance(value, Path)


def _to_file_value(value: object) -> object:
    if isinstance(value, Address):
        # Another machine cannot bind this one's address, and a wildcard could expose the port.
        is_portable = value.is_wildcard or value.is_loopback
        return str(value if is_portable else value._replace(host="127.0.0.1"))
    if isinstance(value, dict):
        return {name: _to_file_value(webhook) for name, webhook in value.items()}
    if isinstance(value, Webhook):
        defaults = msgspec.structs.asdict(Webhook(url=""))
        fields = msgspec.structs.asdict(value).items()
        return {name: content for name, content in fields if content != defaults[name]}
    return list(value) if isinstance(value, tuple) else value
