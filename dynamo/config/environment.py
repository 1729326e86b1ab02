"""Environment variables that override the configuration file.

They let all nodes share one file or container image. For example, DYNAMO_LISTEN_API sets
`listen.api`. DYNAMO_EVENTS_WEBHOOKS_NAME_URL sets one webhook's URL, and DYNAMO_EVENTS_WEBHOOKS
defines all webhooks in JSON or YAML. An empty variable is treated as unset.
"""

from __future__ import annotations

import difflib
import os
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any

from dynamo.config import webhooks
from dynamo.config.schema import UNKNOWN_SOURCE, ConfigError
from dynamo.config.validation import RULES, is_file, is_secret, is_text, shown
from dynamo.config.variables import VARIABLE, as_template, find_templates
from dynamo.config.yaml_text import find_key, parse, read_text, read_value
from dynamo.runtime import paths
from dynamo.text.decoding import unquote

SOURCE = "environment"
PREFIX = "DYNAMO_"
SECRETS = "DYNAMO_CLUSTER_SECRETS"
"""The variable for a list of cluster secrets.

The single-secret variable is never parsed as a list: a secret may contain commas and brackets.
"""


def variable_of(key: str) -> str:
    """Return the name of the environment variable that overrides a setting."""
    return PREFIX + re.sub("[.-]", "_", key).upper()


VARIABLES = {
    **{variable_of(key): key for key in (*RULES, "access", webhooks.SECTION)},
    "DYNAMO_NAME": "node.name",
    "DYNAMO_JOIN": "cluster.seeds",
    "DYNAMO_ADMIN_TOKEN": "cluster.admin_token",
    "DYNAMO_METRICS_TOKEN": "cluster.metrics_token",
    SECRETS: "cluster.secret",
}
"""Maps each environment variable, including short aliases, to the setting that it overrides."""

_OF_WEBHOOK = re.compile(
    rf"{variable_of(webhooks.SECTION)}_([\w.-]+?)_({'|'.join(webhooks.KEYS).upper()})"
)
_NOT_SETTINGS = re.compile(
    r"DYNAMO_(NODE|KEY|CA|(REMOTE|BACKUP)_\w+|WEBHOOK_(TOKEN|SECRET)"
    r"|(\w+_)?(SERVICE_HOST|SERVICE_PORT|PORT)(_\w+)?)"
)
"""Matches DYNAMO_* variables that are not node settings: CLI options and Kubernetes service
links."""


def key_of(variable: str) -> str:
    """Return the setting that an environment variable overrides, or ""."""
    if match := _OF_WEBHOOK.fullmatch(variable):
        name = match[1].lower() if match[1].isupper() else match[1]
        return f"{webhooks.SECTION}.{name}.{match[2].lower()}"
    return VARIABLES.get(variable, "")


def override(values: Mapping[Any, Any], environ: Mapping[str, str]) -> Mapping[Any, Any]:
    """Return `values` with the overrides from `environ` applied.

    An unknown, unreferenced DYNAMO_ variable is probably misspelled, and raises `ConfigError`.
    """
    _refuse_unknown(environ, only_used(values, environ))
    merged = dict(values)
    given = given_variables(environ)
    for variable, key in given.items():
        *sections, field = _split_key(key, merged)
        nested = _copy_section(merged, sections)
        if nested is not None:
            nested[field] = _value(variable, key, str(environ[variable]))
            # KEY and KEY_file are alternatives, so overriding one removes the other.
            other = field.removesuffix("_file") if field.endswith("_file") else f"{field}_file"
            if key.removesuffix(field) + other not in given.values():
                nested.pop(other, None)
    return merged


def _split_key(key: str, values: Mapping[Any, Any]) -> list[Any]:
    """Split a dotted key. A webhook name keeps the spelling that it has in `values`."""
    if not key.startswith(f"{webhooks.SECTION}."):
        return [*key.split(".")]
    name, _, field = key.removeprefix(f"{webhooks.SECTION}.").rpartition(".")
    known: Any = values
    for section in webhooks.SECTION.split("."):
        known = known.get(section) if isinstance(known, Mapping) else None
    names = known if isinstance(known, Mapping) and name not in known else ()
    same = (each for each in names if variable_of(str(each)) == variable_of(name))
    return [*webhooks.SECTION.split("."), next(same, name), field]


def _copy_section(values: dict[Any, Any], names: list[Any]) -> dict[Any, Any] | None:
    """Replace the nested section at path `names` with a copy, and return the copy.

    Return None if it is not a mapping; validation rejects that later.
    """
    for name in names:
        nested = values.get(name) or {}
        if not isinstance(nested, Mapping):
            return None
        values[name] = dict(nested)
        values = values[name]
    return values


def _value(variable: str, key: str, text: str) -> object:
    """Convert a variable's text to a configuration value, without validating it."""
    if variable == SECRETS:
        if not isinstance(secrets := read_value(text), list):
            raise ConfigError(key, """is not a list; write it like '["NEW", "OLD"]'""")
        return secrets
    if key == webhooks.SECTION:
        return read_value(unquote(text))
    if is_exact(key):
        return None if text == "null" and is_file(key) else as_template(text)
    text = unquote(text)
    if text == "null" or (text.startswith("[") and text.endswith("]")):
        return read_value(text)
    return as_template(text)


def is_exact(key: str) -> bool:
    """Return True if a setting's environment variable retains its whitespace and quotes.

    Stripping them could change an existing node's name or secret. Input file paths are stripped.
    """
    return is_text(key) and (key == "log.audit" or not is_file(key))


def locate(error: ConfigError, source: str, environ: Mapping[str, str]) -> ConfigError:
    """Add the error's origin: the variable that set the key, or its line in `source`."""
    if error.source != UNKNOWN_SOURCE:
        return error
    keys = {variable: key_of(variable) for variable in sorted(environ) if environ[variable]}
    for variable, key in keys.items():
        if key and variable_of(key) == variable_of(error.key):
            return ConfigError(variable, error.problem, SOURCE)
    if error.key.startswith(webhooks.SECTION) and webhooks.SECTION in keys.values():
        return ConfigError(error.key, error.problem, SOURCE)
    if source == os.devnull:
        name = variable_of(error.key) if error.key in RULES else error.key
        return ConfigError(name, error.problem, SOURCE)
    written = None
    # A pipe can only be read once.
    if error.key and not error.line and paths.is_file(source, if_unknown=False):
        with suppress(ConfigError):
            written = find_key(parse(read_text(source))[1], error.key)
    if written is None:
        return ConfigError(error.key, error.problem, source, error.line)
    problem = error.problem
    line = error.line or written.line
    for value in written.values:
        read = value.value if value.style else read_value(value.value)
        if value.value and not is_secret(error.key) and problem.startswith(f"{shown(read)} is "):
            line = value.start_mark.line + 1
            if not isinstance(read, str):
                # YAML reads `no` as false and `010` as 8, so quote the original text.
                problem = value.value[:60] + problem.removeprefix(shown(read))
            break
    used = [name for value in written.values for name, _ in VARIABLE.findall(value.value)]
    if used and not any(name in problem for name in used):
        return ConfigError(f"{error.key} (from {', '.join(used)})", problem, source, line)
    return ConfigError(error.key, problem, source, line)


def given_variables(environ: Mapping[str, str]) -> dict[str, str]:
    """Map each configuration variable in `environ` to the setting that it overrides."""
    given: dict[str, str] = {}
    for variable in sorted(environ):
        if environ[variable] and (key := key_of(variable)):
            if key in given.values():
                other = next(name for name in given if given[name] == key)
                raise ConfigError(
                    variable, f"sets the same key as {other}; keep one of them", SOURCE
                )
            given[variable] = key
    return given


def only_used(values: Mapping[Any, Any], environ: Mapping[str, str]) -> dict[str, str]:
    """Return only the variables that the configuration references as `${NAME}`."""
    used = {name for _, text in find_templates(values) for name, _ in VARIABLE.findall(text)}
    return {name: text for name, text in environ.items() if name in used}


def _refuse_unknown(environ: Mapping[str, str], in_file: Iterable[str]) -> None:
    ours = " ".join(str(text) for variable, text in environ.items() if key_of(variable))
    used = {*in_file, *(name for name, _ in VARIABLE.findall(ours))}
    for variable in sorted(environ):
        is_ours = variable.startswith(PREFIX) and not _NOT_SETTINGS.fullmatch(variable)
        if is_ours and environ[variable] and not key_of(variable) and variable not in used:
            raise ConfigError(variable, f"is not a setting; {_advise(variable)}", SOURCE)


def _advise(variable: str) -> str:
    if "WEBHOOK" in variable:
        keys = ", ".join(webhooks.KEYS).upper()
        return f"write {variable_of(webhooks.SECTION)}_NAME_KEY, where KEY is one of {keys}"
    known = {name.removeprefix(PREFIX): name for name in VARIABLES}
    short = variable.removeprefix(PREFIX).upper()
    close = [name for name in known if name.endswith(f"_{short}")]
    close = close or difflib.get_close_matches(short, known, 1)
    return f"did you mean {known[close[0]]}?" if close else "see conf/node.yaml"
