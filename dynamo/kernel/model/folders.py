"""Common prefixes: how a listing groups keys into folders by a delimiter."""

from __future__ import annotations

from typing import AnyStr

AFTER_ALL = b"\xff"
"""A byte that UTF-8 never uses. A prefix followed by it sorts after all keys with the prefix."""


def group_of(key: AnyStr, prefix: AnyStr, delimiter: AnyStr) -> AnyStr:
    """Return the common prefix under which a key is rolled up, or an empty string if none."""
    end = key.find(delimiter, len(prefix)) if delimiter else -1
    return key[: end + len(delimiter) if end >= 0 else 0]
