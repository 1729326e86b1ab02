"""Positions between keys, and the common prefixes into which a listing groups keys."""

from typing import AnyStr

AFTER_ALL = b"\xff"
"""A byte that UTF-8 never uses. A prefix followed by it sorts after all keys with the prefix."""

AFTER_COLOCATED = b"\0\xff"
"""Appended to a file's key, this sorts after its object versions and multipart upload parts."""


def position_before(key: bytes) -> bytes:
    """Return a position that sorts before `key`, and after all smaller keys."""
    if key.endswith(b"\0"):
        return key[:-1]
    return key and b"%b%c%b" % (key[:-1], key[-1] - 1, AFTER_ALL)


def common_prefix_of[AnyStr: (bytes, str)](
    key: AnyStr, prefix: AnyStr, delimiter: AnyStr
) -> AnyStr:
    """Return the common prefix under which a key is rolled up, or an empty string if none."""
    end = key.find(delimiter, len(prefix)) if delimiter else -1
    return key[: end + len(delimiter) if end >= 0 else 0]
