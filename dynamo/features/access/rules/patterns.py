"""Texts of policies: patterns with `*` and `?`, and variables such as `${aws:username}`.

A variable stands for a value of the request. `${aws:username, 'nobody'}` has a default for requests
without that value. `${*}`, `${?}` and `${$}` stand for these three characters. The source is "IAM
policy elements: Variables and tags" in the AWS documentation.
"""

from __future__ import annotations

import fnmatch
import glob
import re
from collections.abc import Callable, Iterable

from dynamo.text.cache import TextCache

Values = Callable[[str], Iterable[str]]
"""Returns the values that a request has for a condition key in small letters, none if it has no
such value."""

_SIGNS = frozenset("*?$")
_VARIABLE = re.compile(r"\$\{([^{},']+)(?:,\s*'((?:[^']|'')*)'\s*)?\}")
"""Matches a variable. Its groups are the name and the default."""


def matches_pattern(pattern: str, text: str) -> bool:
    """Return True if a text fits a pattern, in which `*` is any text and `?` any character."""
    if "?" not in pattern:
        head, star, tail = pattern.partition("*")
        if not star:
            return pattern == text
        if not tail:
            return text.startswith(head)
    return _expression(_as_glob(pattern)).match(text) is not None


def has_variables(text: str) -> bool:
    """Return True if `fill` or `matches_filled` must put in the values of a request."""
    return "${" in text


def read_variables(text: str, read_key: Callable[[str], str]) -> str:
    """Return a text in which the names of all variables have the form in which they are looked up.

    `read_key` returns that form, and raises an error for an unknown name. Raise `ValueError` if a
    variable is not complete.
    """
    if "${" in _VARIABLE.sub(" ", text):
        raise ValueError(text)

    def read(found: re.Match[str]) -> str:
        name = found[1].strip()
        if name in _SIGNS:
            return f"${{{name}}}"
        default = "" if found[2] is None else f", '{found[2]}'"
        return f"${{{read_key(name)}{default}}}"

    return _VARIABLE.sub(read, text)


def without_variables(text: str) -> str:
    """Return a text whose variables mean only themselves, as in policies of the first version."""
    return text.replace("${", "${$}{")


def fill(text: str, values: Values) -> str | None:
    """Return a text with the values of a request, None if a value is missing."""
    return _join(text, values, str, str)


def matches_filled(pattern: str, text: str, values: Values) -> bool:
    """Return True if a text fits a pattern with the values of a request.

    A `*` in a value is no wildcard. Nothing fits if a value is missing.
    """
    shortest = _join(pattern, values, _without_stars, str)
    if shortest is None or len(shortest) > len(text):
        return False  # It takes long to prepare a long pattern, and this one cannot fit.
    filled = _join(pattern, values, _as_glob, glob.escape)
    return filled is not None and _expression(filled).match(text) is not None


def _join(
    text: str, values: Values, write: Callable[[str], str], write_value: Callable[[str], str]
) -> str | None:
    """Return a text with values in place of its variables, None if a value is missing.

    `write_value` converts each value, and `write` the text between the variables.
    """
    made, end = "", 0
    for found in _VARIABLE.finditer(text):
        value = found[1] if found[1] in _SIGNS else _value(found, values)
        if value is None:
            return None
        made += write(text[end : found.start()]) + write_value(value)
        end = found.end()
    return made + write(text[end:])


def _value(found: re.Match[str], values: Values) -> str | None:
    """Return the value of a variable. Several values count as none, because no text has both."""
    given = tuple(values(found[1]))
    if len(given) == 1:
        return given[0]
    return None if found[2] is None else found[2].replace("''", "'")


def _without_stars(pattern: str) -> str:
    return pattern.replace("*", "")


def _as_glob(pattern: str) -> str:
    return pattern.replace("[", "[[]")


@TextCache
def _expression(pattern: str) -> re.Pattern[str]:
    # `fnmatch` makes expressions that need no backtracking, so no pattern is slow.
    return re.compile(fnmatch.translate(pattern))
