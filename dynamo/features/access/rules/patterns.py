"""Wildcards (`*`, `?`) and variables (`${aws:username}`) in policy strings.

`${aws:username, 'nobody'}` supplies a default. `${*}`, `${?}` and `${$}` are escapes. See "IAM
policy elements: Variables and tags" in the AWS documentation.
"""

import fnmatch
import glob
import re
from collections.abc import Callable, Container, Iterable

from dynamo.features.access.rules.people import escape_claim, is_claim_key
from dynamo.text.cache import ParseCache

Values = Callable[[str], Iterable[str]]
"""Maps a lowercase condition key to the request's values for it, if any."""

_ESCAPED_CHARS = frozenset("*?$")
_VARIABLE = re.compile(r"\$\{([^{},']+)(?:,\s*'((?:[^']|'')*)'\s*)?\}")
"""Matches a variable. Its groups are the name and the default."""


def matches_pattern(pattern: str, text: str) -> bool:
    """Match `text` against a pattern with the wildcards `*` and `?`."""
    if "?" not in pattern:
        head, star, tail = pattern.partition("*")
        if not star:
            return pattern == text
        if not tail:
            return text.startswith(head)
    return compile_glob(_as_glob(pattern)).match(text) is not None


def has_variables(text: str) -> bool:
    return "${" in text


def list_variables(text: str) -> list[str]:
    """Return the names of the variables in a normalized string."""
    return [variable[1] for variable in _VARIABLE.finditer(text)]


def normalize_variables(text: str, read_key: Callable[[str], str]) -> str:
    """Normalize variable names with `read_key`. Raise `ValueError` for a malformed variable."""
    if "${" in _VARIABLE.sub(" ", text):
        raise ValueError(text)

    def normalize(variable: re.Match[str]) -> str:
        name = variable[1].strip()
        if name in _ESCAPED_CHARS:
            return f"${{{name}}}"
        default = "" if variable[2] is None else f", '{variable[2]}'"
        return f"${{{read_key(name)}{default}}}"

    return _VARIABLE.sub(normalize, text)


def variables_to_wildcards(pattern: str, keys: Container[str]) -> str:
    """Replace the variables with these names by `*`."""
    return _VARIABLE.sub(lambda variable: "*" if variable[1] in keys else variable[0], pattern)


def bind_variable(text: str, key: str, values: tuple[str, ...]) -> str | None:
    """Replace one variable by literal text, and keep the others. Return None if it has no value."""
    output = ""
    end = 0
    for variable in _VARIABLE.finditer(text):
        # A lone `$` must not form a variable with what follows it.
        output += text[end : variable.start()].replace("$", "${$}")
        end = variable.end()
        if variable[1] != key:
            output += variable[0]
        elif (value := _resolve_variable(variable, lambda _: values)) is None:
            return None
        else:
            output += "".join(f"${{{char}}}" if char in _ESCAPED_CHARS else char for char in value)
    return output + text[end:]


def strip_from_wildcard(pattern: str) -> str:
    """Return the part before the first wildcard. A `*` or `?` inside a variable is none."""
    masked_pattern = _VARIABLE.sub(lambda variable: " " * len(variable[0]), pattern)
    wildcard = re.search("[*?]", masked_pattern)
    return pattern if wildcard is None else pattern[: wildcard.start()]


def escape_variables(text: str) -> str:
    """Escape `${`, which is literal in policies of version 2008-10-17."""
    return text.replace("${", "${$}{")


def fill_variables(text: str, values: Values) -> str | None:
    """Substitute policy variables. Return None if one has no value."""
    return _substitute(text, values, str, str)


def matches_with_variables(pattern: str, text: str, values: Values) -> bool:
    """Match a pattern after substituting its variables literally. A missing value never matches."""
    shortest_match = _substitute(pattern, values, _without_stars, str)
    if shortest_match is None or len(shortest_match) > len(text):
        return False  # Avoid compiling a long pattern that cannot match.
    glob_pattern = _substitute(pattern, values, _as_glob, glob.escape)
    return glob_pattern is not None and compile_glob(glob_pattern).match(text) is not None


def _substitute(
    text: str,
    values: Values,
    convert_text: Callable[[str], str],
    convert_value: Callable[[str], str],
) -> str | None:
    """Substitute variables, or return None if one has no value.

    `convert_value` converts each value, and `convert_text` the text between variables.
    """
    output = ""
    end = 0
    for variable in _VARIABLE.finditer(text):
        value = (
            variable[1] if variable[1] in _ESCAPED_CHARS else _resolve_variable(variable, values)
        )
        if value is None:
            return None
        output += convert_text(text[end : variable.start()]) + convert_value(value)
        end = variable.end()
    return output + convert_text(text[end:])


def _resolve_variable(variable: re.Match[str], values: Values) -> str | None:
    """Return a variable's value, or its default if it is missing or multivalued."""
    candidates = tuple(values(variable[1]))
    if len(candidates) == 1:
        return escape_claim(candidates[0]) if is_claim_key(variable[1]) else candidates[0]
    return None if variable[2] is None else variable[2].replace("''", "'")


def _without_stars(pattern: str) -> str:
    return pattern.replace("*", "")


def _as_glob(pattern: str) -> str:
    return pattern.replace("[", "[[]")


@ParseCache
def compile_glob(pattern: str) -> re.Pattern[str]:
    # `fnmatch` generates expressions that are safe from catastrophic backtracking.
    return re.compile(fnmatch.translate(pattern))
