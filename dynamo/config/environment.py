"""Environment variables that override the configuration file.

They let all nodes share one file or container image. For example, DYNAMO_LISTEN_API sets
`listen.api`. DYNAMO_EVENTS_WEBHOOKS_NAME_URL sets one webhook's URL, and DYNAMO_EVENTS_WEBHOOKS
defines all webhooks in JSON or YAML. An empty variable is treated as unset.
"""

import difflib
import os
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any

from dynamo.common import paths
from dynamo.config import webhooks
from dynamo.config.schema import UNKNOWN_SOURCE, ConfigError
from dynamo.config.validation import RULES, describe_value, is_file, is_secret, is_text_setting
from dynamo.config.variables import VARIABLE, as_template, find_templates
from dynamo.config.yaml_text import find_key_location, parse_yaml, parse_yaml_value, read_text
from dynamo.text.decoding import unquote

SOURCE = "environment"
PREFIX = "DYNAMO_"
SECRETS = "DYNAMO_CLUSTER_SECRETS"
"""The variable for a list of cluster secrets.

The single-secret variable is never parsed as a list: a secret may contain commas and brackets.
"""


def variable_for_setting(key: str) -> str:
    """Return the name of the environment variable that overrides a setting."""
    return PREFIX + re.sub("[.-]", "_", key).upper()


VARIABLES = {
    **{variable_for_setting(key): key for key in (*RULES, "access", webhooks.SECTION)},
    "DYNAMO_NAME": "node.name",
    "DYNAMO_JOIN": "cluster.seeds",
    "DYNAMO_ADMIN_TOKEN": "cluster.admin_token",
    "DYNAMO_METRICS_TOKEN": "cluster.metrics_token",
    SECRETS: "cluster.secret",
}
"""Maps each environment variable, including short aliases, to the setting that it overrides."""

_WEBHOOK_VARIABLE = re.compile(
    rf"{variable_for_setting(webhooks.SECTION)}_([\w.-]+?)_({'|'.join(webhooks.KEYS).upper()})"
)
_NOT_SETTINGS = re.compile(
    r"DYNAMO_(NODE|KEY|CA|(REMOTE|BACKUP)_\w+|WEBHOOK_(TOKEN|SECRET)"
    r"|(\w+_)?(SERVICE_HOST|SERVICE_PORT|PORT)(_\w+)?)"
)
"""Matches DYNAMO_* variables that are not node settings: CLI options and Kubernetes service
links."""


def setting_for_variable(variable: str) -> str:
    """Return the setting that an environment variable overrides, or ""."""
    if match := _WEBHOOK_VARIABLE.fullmatch(variable):
        name = match[1].lower() if match[1].isupper() else match[1]
        return f"{webhooks.SECTION}.{name}.{match[2].lower()}"
    return VARIABLES.get(variable, "")


def apply_overrides(values: Mapping[Any, Any], environ: Mapping[str, str]) -> Mapping[Any, Any]:
    """Return `values` with the overrides from `environ` applied.

    An unknown, unreferenced DYNAMO_ variable is probably misspelled, and raises `ConfigError`.
    """
    _reject_unknown_variables(environ, referenced_variables(values, environ))
    merged_values = dict(values)
    overrides = find_overrides(environ)
    for variable, key in overrides.items():
        *sections, field = _split_key(key, merged_values)
        section = _copy_section(merged_values, sections)
        if section is not None:
            section[field] = _parse_variable(variable, key, str(environ[variable]))
            # KEY and KEY_file are alternatives, so overriding one removes the other.
            counterpart = (
                field.removesuffix("_file") if field.endswith("_file") else f"{field}_file"
            )
            if key.removesuffix(field) + counterpart not in overrides.values():
                section.pop(counterpart, None)
    return merged_values


def _split_key(key: str, values: Mapping[Any, Any]) -> list[Any]:
    """Split a dotted key. A webhook name keeps the spelling that it has in `values`."""
    if not key.startswith(f"{webhooks.SECTION}."):
        return [*key.split(".")]
    name, _, field = key.removeprefix(f"{webhooks.SECTION}.").rpartition(".")
    hooks: Any = values
    for section in webhooks.SECTION.split("."):
        hooks = hooks.get(section) if isinstance(hooks, Mapping) else None
    names = hooks if isinstance(hooks, Mapping) and name not in hooks else ()
    spellings = (
        candidate
        for candidate in names
        if variable_for_setting(str(candidate)) == variable_for_setting(name)
    )
    return [*webhooks.SECTION.split("."), next(spellings, name), field]


def _copy_section(values: dict[Any, Any], names: list[Any]) -> dict[Any, Any] | None:
    """Replace the nested section at path `names` with a copy, and return the copy.

    Return None if it is not a mapping; validation rejects that later.
    """
    for name in names:
        section = values.get(name) or {}
        if not isinstance(section, Mapping):
            return None
        values[name] = dict(section)
        values = values[name]
    return values


def _parse_variable(variable: str, key: str, text: str) -> object:
    """Convert a variable's text to a configuration value, without validating it."""
    if variable == SECRETS:
        if not isinstance(secrets := parse_yaml_value(text), list):
            raise ConfigError(key, """is not a list; write it like '["NEW", "OLD"]'""")
        return secrets
    if key == webhooks.SECTION:
        return parse_yaml_value(unquote(text))
    if is_taken_literally(key):
        return None if text == "null" and is_file(key) else as_template(text)
    text = unquote(text)
    if text == "null" or (text.startswith("[") and text.endswith("]")):
        return parse_yaml_value(text)
    return as_template(text)


def is_taken_literally(key: str) -> bool:
    """Return True if a setting's environment variable retains its whitespace and quotes.

    Stripping them could change an existing node's name or secret. Input file paths are stripped.
    """
    return is_text_setting(key) and (key == "log.audit" or not is_file(key))


def add_error_location(error: ConfigError, source: str, environ: Mapping[str, str]) -> ConfigError:
    """Add the error's origin: the variable that set the key, or its line in `source`."""
    if error.source != UNKNOWN_SOURCE:
        return error
    keys = {
        variable: setting_for_variable(variable)
        for variable in sorted(environ)
        if environ[variable]
    }
    for variable, key in keys.items():
        if key and variable_for_setting(key) == variable_for_setting(error.key):
            return ConfigError(variable, error.problem, SOURCE)
    if error.key.startswith(webhooks.SECTION) and webhooks.SECTION in keys.values():
        return ConfigError(error.key, error.problem, SOURCE)
    if source == os.devnull:
        name = variable_for_setting(error.key) if error.key in RULES else error.key
        return ConfigError(name, error.problem, SOURCE)
    location = None
    # A pipe can only be read once.
    if error.key and not error.line and paths.is_file(source, if_unknown=False):
        with suppress(ConfigError):
            location = find_key_location(parse_yaml(read_text(source))[1], error.key)
    if location is None:
        return ConfigError(error.key, error.problem, source, error.line)
    problem = error.problem
    line = error.line or location.line
    for value in location.values:
        scalar = value.value if value.style else parse_yaml_value(value.value)
        if (
            value.value
            and not is_secret(error.key)
            and problem.startswith(f"{describe_value(scalar)} is ")
        ):
            line = value.start_mark.line + 1
            if not isinstance(scalar, str):
                # YAML reads `no` as false and `010` as 8, so quote the original text.
                problem = value.value[:60] + problem.removeprefix(describe_value(scalar))
            break
    references = [name for value in location.values for name, _ in VARIABLE.findall(value.value)]
    if references and not any(name in problem for name in references):
        return ConfigError(f"{error.key} (from {', '.join(references)})", problem, source, line)
    return ConfigError(error.key, problem, source, line)


def find_overrides(environ: Mapping[str, str]) -> dict[str, str]:
    """Map each configuration variable in `environ` to the setting that it overrides."""
    overrides: dict[str, str] = {}
    for variable in sorted(environ):
        if environ[variable] and (key := setting_for_variable(variable)):
            if key in overrides.values():
                other_variable = next(name for name in overrides if overrides[name] == key)
                raise ConfigError(
                    variable, f"sets the same key as {other_variable}; keep one of them", SOURCE
                )
            overrides[variable] = key
    return overrides


def referenced_variables(values: Mapping[Any, Any], environ: Mapping[str, str]) -> dict[str, str]:
    """Return only the variables that the configuration references as `${NAME}`."""
    references = {name for _, text in find_templates(values) for name, _ in VARIABLE.findall(text)}
    return {name: text for name, text in environ.items() if name in references}


def _reject_unknown_variables(environ: Mapping[str, str], file_variables: Iterable[str]) -> None:
    setting_texts = " ".join(
        str(text) for variable, text in environ.items() if setting_for_variable(variable)
    )
    references = {*file_variables, *(name for name, _ in VARIABLE.findall(setting_texts))}
    for variable in sorted(environ):
        has_prefix = variable.startswith(PREFIX) and not _NOT_SETTINGS.fullmatch(variable)
        if (
            has_prefix
            and environ[variable]
            and not setting_for_variable(variable)
            and variable not in references
        ):
            raise ConfigError(variable, f"is not a setting; {_suggest_variable(variable)}", SOURCE)


def _suggest_variable(variable: str) -> str:
    if "WEBHOOK" in variable:
        keys = ", ".join(webhooks.KEYS).upper()
        return (
            f"write {variable_for_setting(webhooks.SECTION)}_NAME_KEY, where KEY is one of {keys}"
        )
    full_names = {name.removeprefix(PREFIX): name for name in VARIABLES}
    short_name = variable.removeprefix(PREFIX).upper()
    suggestions = [name for name in full_names if name.endswith(f"_{short_name}")]
    suggestions = suggestions or difflib.get_close_matches(short_name, full_names, 1)
    return f"did you mean {full_names[suggestions[0]]}?" if suggestions else "see conf/node.yaml"
