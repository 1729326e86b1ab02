"""Formats JSON for people to read and paste, and for requests with a size limit."""

import json
from typing import Any


def format_json(value: Any) -> str:
    """Return one line of valid JSON, with escapes for what a terminal might interpret."""
    text = json.dumps(value, ensure_ascii=False)
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() else json.dumps(char)[1:-1] for char in text)


def compact_json(value: Any) -> str:
    """Return JSON without any optional whitespace or escape."""
    text = json.dumps(value, ensure_ascii=False, separators=(",", ":"))
    return text.encode(errors="backslashreplace").decode()  # UTF-8 has no lone surrogates.
