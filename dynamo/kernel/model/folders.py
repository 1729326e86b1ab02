"""Folders, which exist only in listings: all keys with the same text up to a delimiter."""

from __future__ import annotations

from typing import AnyStr

AFTER_ALL = b"\xff"
"""A byte that UTF-8 never uses. A prefix followed by it sorts after all keys with the prefix."""


def group_of(key: AnyStr, prefix: AnyStr, delimiter: AnyStr) -> AnyStr:
    """Return the common prefix that a key is listed under. It is empty if the key is listed."""
    end = key.find(delimiter, len(prefix)) if delimiter else -1
    return key[: end + len(delimiter) if end >= 0 else 0]
