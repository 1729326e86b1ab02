"""Settings from environment variables, which take the place of those in the file.

So one file, or one container image, can serve all nodes of a cluster. The variable of the key
`listen.api` is DYNAMO_LISTEN_API, and so on. An empty variable counts as not set.
"""

from __future__ import annotations

import difflib
import os
import re
from collections.abc import Mapping
from contextlib import suppress
from functools import cache
from typing import Any, get_origin

import msgspec

from dynamo.config.schema import UNKNOWN_SOURCE, Config, ConfigError
from dynamo.config.validation import RULES, is_secret, shown
from dynamo.config.yaml_text import find_key, parse, read_text, read_value

SOURCE = "environment"
PREFIX = "DYNAMO_"
VARIABLES = {
    **{PREFIX + key.upper().replace(".", "_"): key for key in RULES},
    "DYNAMO_NAME": "node.name",
    "DYNAMO_JOIN": "cluster.seeds",
    "DYNAMO_ACCESS": "access",
    "DYNAMO_ADMIN_TOKEN": "cluster.admin_token",
    "DYNAMO_METRICS_TOKEN": "cluster.metrics_token",
}
"""The key that each variable sets. Some keys have a short name too."""

_NOT_SETTINGS = re.compile(r"DYNAMO_(NODE|KEY|CA|(\w+_)?(SERVICE_HOST|SERVICE_PORT|PORT)(_\w+)?)")
"""Variables of the command `dynamo`, and those that Kubernetes sets in every container if a service
has a name such as `dynamo`."""


@cache
def _type_of(key: str) -> Any:
    """Return the type of a setting. It takes a millisecond, so only what is set is looked up."""
    found: Any = Config
    for name in key.split("."):
        found = next(field.type for field in msgspec.structs.fields(found) if field.name == name)
    return found


def override(values: Mapping[Any, Any], environ: Mapping[str, str]) -> Mapping[Any, Any]:
    """Return the sections of a file with the settings from `environ` in place of their own.

    Raise `ConfigError` for a variable that begins with DYNAMO_ and sets nothing, because it is
    probably misspelled.
    """
    merged = dict(values)
    for variable, key in given_variables(environ).items():
        if key == "access":
            merged[key] = environ[variable]
            continue
        section, _, field = key.rpartition(".")
        told = _copy_section(merged, section)
        if told is not None:
            told[field] = _value(key, environ[variable])
            # A secret and a file with the secret are two ways to give the same.
            other = field.removesuffix("_file") if field.endswith("_file") else f"{field}_file"
            if f"{section}.{other}" not in given_variables(environ).values():
                told.pop(other, None)
    return merged


def _copy_section(values: dict[Any, Any], section: str) -> dict[Any, Any] | None:
    """Put a copy of a section into `values`, and return the copy. It may be inside another section.

    Return None if it is no mapping, because then it is refused later.
    """
    for name in section.split("."):
        told = values.get(name) or {}
        if not isinstance(told, Mapping):
            return None
        values[name] = dict(told)
        values = values[name]
    return values


def locate(error: ConfigError, source: str, environ: Mapping[str, str]) -> ConfigError:
    """Return the error with the variable that set its key, or else with its line in `source`."""
    if error.source != UNKNOWN_SOURCE:
        return error
    for variable, text in environ.items():
        if text and VARIABLES.get(variable) == error.key:
            return ConfigError(variable, error.problem, SOURCE)
    written = None
    # A pipe can only be read once.
    if error.key and not error.line and os.path.isfile(source):
        with suppress(ConfigError):
            written = find_key(parse(read_text(source))[1], error.key)
    if written is None:
        return ConfigError(error.key, error.problem, source, error.line)
    problem, line = error.problem, error.line or written.line
    for value in written.values:
        read = value.value if value.style else read_value(value.value)
        if value.value and not is_secret(error.key) and problem.startswith(f"{shown(read)} is "):
            line = value.start_mark.line + 1
            if not isinstance(read, str):
                # YAML reads `no` as false and `010` as 8. The user looks for what was typed.
                problem = value.value[:60] + problem.removeprefix(shown(read))
            break
    return ConfigError(error.key, problem, source, line)


def given_variables(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the key that each variable in `environ` sets."""
    given: dict[str, str] = {}
    for variable in sorted(environ):
        if not variable.startswith(PREFIX) or not environ[variable]:
            continue
        if variable not in VARIABLES:
            if _NOT_SETTINGS.fullmatch(variable):
                continue
            known = {name.removeprefix(PREFIX): name for name in VARIABLES}
            short = variable.removeprefix(PREFIX).upper()
            close = [name for name in known if name.endswith(f"_{short}")]
            close = close or difflib.get_close_matches(short, known, 1)
            advice = f"did you mean {known[close[0]]}?" if close else "see conf/node.yaml"
            raise ConfigError(variable, f"is not a setting; {advice}", SOURCE)
        key = VARIABLES[variable]
        if key in given.values():
            other = next(name for name in given if given[name] == key)
            raise ConfigError(variable, f"sets the same as {other}; keep one of them", SOURCE)
        given[variable] = key
    return given


def _value(key: str, text: str) -> object:
    """Return the value that the file would have for this text. It may still be invalid."""
    if get_origin(_type_of(key)) is tuple:
        if re.fullmatch(r"\[.*\]", text.strip()):
            raise ConfigError(key, f"{shown(text)} has brackets; separate entries by commas alone")
        return [part.strip() for part in text.strip().removesuffix(",").split(",")]
    try:
        return msgspec.convert(text, _type_of(key), strict=False)
    except msgspec.ValidationError:
        return text
