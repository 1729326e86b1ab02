"""The `Cache-Control` that a node adds to private responses, which is never a file's own."""

DEFAULT_CACHE_CONTROL = "private, dynamo-default"
"""Caches ignore the second directive. It lets nodes and clients tell this from a stored value."""


def is_stored_cache_control(value: str) -> bool:
    """Return False for the default, also if a proxy has joined it with an empty header."""
    return value.rstrip(", ") not in ("", DEFAULT_CACHE_CONTROL)
