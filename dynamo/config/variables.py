"""Expands `${NAME}` and `${NAME:-default}` in configuration values.

Single-quoted values are not expanded, and an empty variable is treated as unset. A variable's value
is never parsed as YAML, so it may contain any character.
"""

import re
from collections.abc import Container, Iterator, Mapping
from typing import Any

from dynamo.config.schema import ConfigError

VARIABLE = re.compile(r"\$\{([A-Za-z_][A-Za-z0-9_]*)(?::-([^{}\n]*))?\}")
LEVELS_MAX = 4
"""The maximum nesting depth of keys, as in `events.webhooks.NAME.url`."""


class Template(str):
    """A string with variables to expand."""

    __slots__ = ()


def as_template(text: str) -> str:
    """Return the text as a `Template` if it has variables."""
    return Template(text) if VARIABLE.search(text) else text


def find_templates(
    values: Mapping[Any, Any], prefix: str = "", levels: int = LEVELS_MAX
) -> Iterator[tuple[str, Template]]:
    """Yield the dotted key and value of each `Template` in a configuration."""
    for name, value in values.items():
        if isinstance(value, Mapping) and levels > 1:
            yield from find_templates(value, f"{prefix}{name}.", levels - 1)
        for element in value if isinstance(value, list) else [value]:
            if isinstance(element, Template):
                yield f"{prefix}{name}", element


def expand_variables(
    values: Mapping[Any, Any],
    environ: Mapping[str, str],
    verbatim: Container[str] = (),
    prefix: str = "",
    levels: int = LEVELS_MAX,
) -> dict[Any, Any]:
    """Expand the variables in a configuration, except in the `verbatim` keys.

    Values that expand to "" are dropped. Raise `ConfigError` for an unset variable.
    """

    def expand_value(key: str, value: object) -> list[object]:
        if not isinstance(value, Template):
            return [value]
        text = str(value) if key in verbatim else expand_text(key, value, environ)
        return [text] if text else []

    expanded_values: dict[Any, Any] = {}
    for name, value in values.items():
        key = f"{prefix}{name}"
        if isinstance(value, Mapping) and levels > 1:
            expanded_values[name] = expand_variables(
                value, environ, verbatim, f"{key}.", levels - 1
            )
        elif isinstance(value, list):
            expanded_values[name] = [
                expansion for element in value for expansion in expand_value(key, element)
            ]
        else:
            expanded_values.update((name, expansion) for expansion in expand_value(key, value))
    return expanded_values


def find_unset_variable(text: str, environ: Mapping[str, str]) -> str:
    """Return the name of the first variable in a text that has no value and no default, or ""."""
    required_names = (match[1] for match in VARIABLE.finditer(text) if match[2] is None)
    return next((name for name in required_names if not environ.get(name)), "")


def expand_text(key: str, text: str, environ: Mapping[str, str]) -> str:
    """Expand the variables in one value. Raise `ConfigError` for an unset variable."""
    if name := find_unset_variable(text, environ):
        state = "is empty" if name in environ else "is not set"
        advice = f"set it, or write ${{{name}:-DEFAULT}}. In the file, 'single quotes' keep a text"
        raise ConfigError(key, f"needs the variable {name}, which {state}; {advice} as it is")
    return str(VARIABLE.sub(lambda match: environ.get(match[1]) or match[2], text))
