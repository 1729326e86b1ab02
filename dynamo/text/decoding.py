"""Decodes text files and bodies, and explains JSON syntax errors.

Notepad may put a byte order mark in front of UTF-8, and `>` in Windows PowerShell writes UTF-16.
"""

import json
import re
from collections.abc import Callable
from typing import Any

BOM = "\ufeff"
"""The byte order mark."""

_VARIABLE = re.compile(
    r"\$\{\w.*\}|^(\$[A-Z_]+|%[A-Z_]+%)(?=[/\\:]|$)|\$\([A-Z_]{2,}\)|^\{\{.*\}\}$"
)

_JSON_MISTAKES = (
    (r"[“”„‘’«»]", "has curly quotes; use straight double quotes"),
    (r"```", "has Markdown code fences; delete them"),
    (r"'", "has single quotes; use double quotes"),
    (r"//|/\*|#", "has a comment; leave it out"),
    (r",\s*[]}]", "has a comma after the last entry; leave it out"),
    (r"[\u00a0\u2000-\u200b\u202f\u3000\ufeff]", "has non-ASCII whitespace; type its spaces again"),
    (r"\$\{?[A-Za-z_]", "has an unexpanded variable; write its value"),
    (r"(True|False|None)\b", "has a Python literal; write true, false or null"),
    (r"\\", "has a backslash; leave it out, or double it inside a string"),
    (r"\s*\Z", "ends too early; close all quotes and brackets"),
    (r"\w", "has a word without double quotes; in a shell, put single quotes around all of it"),
)
"""(pattern, message) pairs, matched at the position of a JSON syntax error."""

_NUMBER_MISTAKES = (
    (r"[0-9] ?\|[A-Za-z%]", 'has a number with a unit; put both in double quotes, like "10GB"'),
    (r"[0-9],\|[0-9]", "has a comma in a number; write it like 1000 or 1.5"),
    (r"0\|[0-9]", "has a number that begins with 0; leave the 0 out"),
)
"""(pattern, message) pairs for malformed numbers. `|` marks the error position."""


class BadText(ValueError):
    """A decoding or syntax error at a 1-based line number."""

    def __init__(self, line: int, reason: str) -> None:
        super().__init__(reason.replace(";", f" in line {line};", 1))
        self.line = line
        self.reason = reason


def decode_text(data: bytes) -> str:
    """Decode UTF-8, UTF-16 or UTF-32 and strip the byte order mark, or raise `BadText`."""
    encoding = json.detect_encoding(data)
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        text = error.object[: error.start].decode(encoding, "replace") + "\0"
    if "\0" in text:
        line = text.count("\n", 0, text.index("\0")) + 1
        raise BadText(line, "is not UTF-8; save it as UTF-8")
    return text.lstrip(BOM)


def unquote(text: str) -> str:
    """Strip surrounding whitespace and quotes, which env files may leave in a value."""
    text = text.strip().lstrip(BOM)
    is_quoted = len(text) > 1 and text[0] == text[-1] and text[0] in "\"'"
    return text[1:-1].strip() if is_quoted else text


def has_unexpanded_variable(text: str) -> bool:
    """Return True if `text` has an unexpanded shell, Windows, Kubernetes or template variable."""
    return _VARIABLE.search(text) is not None


def parse_json(text: str, make_object: Callable[[list[tuple[str, Any]]], Any] = dict) -> Any:
    """Parse JSON, or raise `ValueError` with an explanation of the syntax error."""
    try:
        return json.loads(text, object_pairs_hook=make_object)
    except json.JSONDecodeError as error:
        raise BadText(error.lineno, _explain_json_error(text, error)) from None
    except RecursionError:
        raise ValueError("is nested too deeply; use fewer levels") from None
    except ValueError:
        raise ValueError("has a number that is too long; shorten it") from None


def _explain_json_error(text: str, error: json.JSONDecodeError) -> str:
    text_after = text[error.pos :]
    if error.msg.startswith(("Unterminated", "Invalid control")):
        return "has an unclosed quote; add the closing one"
    if error.msg.startswith("Extra"):
        return "has trailing data; send one object"
    if "delimiter" in error.msg and text_after.startswith(('"', "{", "[")):
        return "lacks a comma or a colon; add it"
    excerpt = f"{text[max(error.pos - 20, 0) : error.pos]}|{text[error.pos : error.pos + 20]}"
    if number_mistake := next(
        (message for pattern, message in _NUMBER_MISTAKES if re.search(pattern, excerpt)), ""
    ):
        return number_mistake
    mistakes = (message for pattern, message in _JSON_MISTAKES if re.match(pattern, text_after))
    return next(mistakes, 'has an unexpected character; write it like {"field": "text"}')
