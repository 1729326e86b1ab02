"""Converts a parsed configuration file into a validated `Config`.

The checks run in this order: unknown keys, units, missing keys, addresses, types, values, and
values that do not go together. Only the first error is reported.
"""

import difflib
import math
import os
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from operator import attrgetter
from pathlib import Path
from typing import Any

import msgspec

from dynamo.config.cores import count_cores, find_memory_limit
from dynamo.config.schema import Config, ConfigError
from dynamo.config.validation import (
    ADDRESS_SYNTAX,
    MEMORY_BYTES_MIN,
    RULES,
    check_setting,
    check_setting_consistency,
    describe_value,
    invalid_value_error,
    is_text_setting,
    quantity_error,
)
from dynamo.config.webhooks import read_webhooks
from dynamo.kernel.hosts import PROCESSES_MAX
from dynamo.kernel.settings import Address, LimitsConfig, MemberTlsConfig
from dynamo.text.decoding import has_unexpanded_variable
from dynamo.text.values import MalformedQuantity, coerce_strings, describe_type

PROCESS_BYTES = 100 * 1024**2
"""The memory budget per process and supervisor for `processes: auto`, excluding request bodies."""

_SECTIONS = {
    section.name: tuple(field.name for field in msgspec.structs.fields(section.type))
    for section in msgspec.structs.fields(Config)
    if any(key.startswith(f"{section.name}.") for key in RULES)
}
_NESTED_SECTIONS = {
    "cluster.tls": tuple(field.name for field in msgspec.structs.fields(MemberTlsConfig))
}
"""The keys of nested sections."""

_INVISIBLE = "has an invisible character; type the key and the spaces before it again"
_ACCESS = ("keys", "local", "open")
_ADDRESSES = ("listen.api", "listen.cluster", "advertise.api", "advertise.cluster")
_OPTIONAL_ADDRESSES = ("listen.s3", "listen.admin", "advertise.s3")
_LISTS = ("cluster.seeds", "advertise.names", "bootstrap.buckets", "http.trusted_proxies")
_DEFAULT_PORTS = {"api": 8001, "cluster": 7001, "seeds": 7001, "s3": 9001, "admin": 8101}
_PATHS = (
    "tls.cert",
    "tls.key",
    "cluster.tls.ca",
    "cluster.tls.cert",
    "cluster.tls.key",
    "cluster.secret_file",
    "cluster.admin_token_file",
    "cluster.metrics_token_file",
    "bootstrap.key_secret_file",
    "log.audit",
)
_NULL_IS_LEFT_OUT = (
    "node.name",
    "node.data_dir",
    "advertise.api",
    "advertise.cluster",
    "advertise.names",
    "bootstrap.buckets",
    "http.trusted_proxies",
    *_OPTIONAL_ADDRESSES,
)
"""Keys for which null means the same as leaving out the key."""


def build(values: Mapping[Any, Any], *, base: Path = Path(), host_name: str = "n1") -> Config:
    """Return the configuration that `values` describe, or raise `ConfigError`.

    Relative paths start at the folder `base`. `host_name` is the default of `node.name`.
    """
    sections = _read_sections(values)
    access = _convert_types(sections, values.get("access"))
    node = sections["node"]
    listen = sections["listen"]
    for key in ("api", "cluster"):
        if listen.get(key) is None:
            rule = RULES[f"listen.{key}"]
            raise ConfigError(f"listen.{key}", f"is missing; give {ADDRESS_SYNTAX}, {rule.hint}")
    # These two values are needed here before the types are checked. A wrong type is reported below.
    if isinstance(node.setdefault("name", host_name), str):
        check_setting("node.name", node["name"])
    node.setdefault("data_dir", f"./data/{node['name']}")
    for key in ("data_dir", "metadata_dir"):
        if isinstance(node.get(key), str | Path):
            check_setting(f"node.{key}", node[key])
            node[key] = Path(os.path.abspath(base / node[key]))
    node["disks"] = _parse_disk_paths(node.get("disks"), base)
    access = _choose_access(access, sections["bootstrap"])
    for dotted_key in _PATHS:
        section, _, key = dotted_key.rpartition(".")
        path = sections[section].get(key)
        if isinstance(path, str):
            if "\0" in path:
                raise invalid_value_error(dotted_key, path)
            sections[section][key] = Path(os.path.abspath(base / path))
    public_addresses = {key: address for key, address in listen.items() if key != "admin"}
    sections["advertise"] = {**public_addresses, **sections["advertise"]}
    _read_addresses(sections)
    sections["events"]["webhooks"] = read_webhooks(sections["events"].get("webhooks"), base)
    _resolve_process_count(node, sections["limits"])
    try:
        top_sections = {
            name: section for name, section in sections.items() if name not in _NESTED_SECTIONS
        }
        config = msgspec.convert({**top_sections, "access": access}, Config)
    except msgspec.ValidationError as error:
        raise _wrong_type_error(sections, str(error)) from None
    for key in RULES:
        if key != "node.data_dir":
            check_setting(key, attrgetter(key)(config))
    check_setting_consistency(config)
    if config.access == "local" and config.is_exposed:
        raise ConfigError(
            "access",
            "is local, but other machines can reach listen.api, listen.s3 or listen.admin; write "
            "`access: keys`, or listen on 127.0.0.1",
        )
    return config


def _convert_types(sections: dict[str, dict[str, Any]], access: object) -> object:
    """Convert strings in `sections` to their field types in place. Return `access` converted."""
    try:
        typed_values = coerce_strings({**sections, "access": access}, describe_type(Config))
    except MalformedQuantity as error:
        raise quantity_error(error) from None
    for name in _SECTIONS:
        for key, value in typed_values[name].items():
            is_garbled = isinstance(value, str) and re.search("[\ud800-\udfff]", value)
            if is_garbled and not is_text_setting(f"{name}.{key}"):
                raise ConfigError(f"{name}.{key}", "is not UTF-8; type it again")
        nested_keys = {key for key in sections[name] if f"{name}.{key}" in _NESTED_SECTIONS}
        sections[name].update(
            {key: value for key, value in typed_values[name].items() if key not in nested_keys}
        )
    for name, key in (dotted_key.split(".") for dotted_key in _LISTS):
        list_value = sections[name].get(key)
        if isinstance(list_value, str | list):
            entries = [list_value] if isinstance(list_value, str) else list_value
            sections[name][key] = [part for entry in entries for part in _split_comma_list(entry)]
    return typed_values["access"]


def _parse_disk_paths(value: object, base: Path) -> list[Path]:
    """Parse `node.disks`, given as a list or a comma-separated string."""
    paths = [part.strip() for part in value.split(",")] if isinstance(value, str) else value or []
    if not isinstance(paths, list | tuple) or not all(
        isinstance(path, str | Path) and str(path) and RULES["node.data_dir"].accepts(path)
        for path in paths
    ):
        raise invalid_value_error("node.disks", value)
    return [Path(os.path.abspath(base / path)) for path in paths]


def _split_comma_list(entry: object) -> list[object]:
    """Split a list given as one string, such as "a:7001, b:7001"."""
    return [*re.findall(r"[^\s,;]+", entry)] if isinstance(entry, str) else [entry]


def _resolve_process_count(node: dict[str, Any], limits: dict[str, Any]) -> None:
    """Resolve `node.processes: auto`, and scale the default memory limit to the process count."""
    configured_bytes = limits.get("memory_bytes")

    def body_budget(count: int) -> int:
        default = max(LimitsConfig().memory_bytes, count * MEMORY_BYTES_MIN)
        return configured_bytes if isinstance(configured_bytes, int) else default

    if node.get("processes") == "auto":
        memory_limit = find_memory_limit() or math.inf
        feasible_counts = (
            count
            for count in range(2, min(count_cores(), PROCESSES_MAX) + 1)
            if count * MEMORY_BYTES_MIN <= body_budget(count)
            and body_budget(count) + (count + 1) * PROCESS_BYTES <= memory_limit
        )
        node["processes"] = max(feasible_counts, default=1)
    if isinstance(count := node.get("processes"), int):
        limits.setdefault("memory_bytes", body_budget(count))


def _choose_access(access: Any, bootstrap: Mapping[str, Any]) -> Any:
    if access is not None and access not in _ACCESS:
        raise ConfigError(
            "access", f"{describe_value(access)} is not a kind of access; use keys, local or open"
        )
    return "keys" if access in (None, "local") and bootstrap.get("key_id") else access


def _read_sections(values: Mapping[Any, Any]) -> dict[str, dict[str, Any]]:
    """Return every section as a new mapping. Raise `ConfigError` for an unknown key."""
    for name in values:
        if name not in _SECTIONS and name != "access":
            raise _unknown_key_error(str(name), "", [*_SECTIONS, "access"])
    sections = {name: _read_section(name, values.get(name)) for name in _SECTIONS}
    for name in _NESTED_SECTIONS:
        parent, _, key = name.partition(".")
        sections[name] = sections[parent][key] = _read_section(name, sections[parent].get(key))
    return sections


def _read_section(name: str, content: object) -> dict[str, Any]:
    valid_keys = _NESTED_SECTIONS.get(name) or _SECTIONS[name]
    if content is not None and not isinstance(content, Mapping):
        is_unspaced = isinstance(content, str) and re.match(rf"({'|'.join(valid_keys)})\b", content)
        if is_unspaced:
            raise ConfigError(name, "has no keys; write key: value, with a space after the colon")
        raise ConfigError(
            name, f"is {describe_value(content)}; put keys under it: {', '.join(valid_keys)}"
        )
    section = dict(content or {})
    for key, value in list(section.items()):
        if isinstance(key, int) and value is None:
            problem = "has a number with a comma, which ends the value here; leave the comma out"
            raise ConfigError(name, problem)
        if key not in valid_keys:
            raise _unknown_key_error(str(key), f"{name}.", valid_keys)
        if value is None and f"{name}.{key}" in _NULL_IS_LEFT_OUT:
            del section[key]
    return section


def _unknown_key_error(key: str, prefix: str, valid_keys: Sequence[str]) -> ConfigError:
    """Return the error for an unknown key, with a suggestion.

    The suggestion is the most similar key of the same section, or else of any section.
    """
    dotted_key = f"{prefix}{key}"
    owning_sections = [name.rpartition(".")[0] for name in RULES if name.rpartition(".")[2] == key]
    dotted_keys = {name.rpartition(".")[2]: name for name in RULES}
    if key_with_value := re.match(r"(\w+)\s*[:= ]", key):
        # The rest is a value, and may be a secret.
        return ConfigError(
            f"{prefix}{key_with_value[1]}",
            "is not read as a key; write key: value, with a space after the colon",
        )
    if prefix and (key in _SECTIONS or key == "access"):
        advice = f"it is indented too far, so write {key}: at the beginning of the line"
    elif dotted_key in RULES:
        advice = f"write {key.partition('.')[0]}: and indent the rest in a line under it"
    elif owning_sections:
        advice = f"it belongs under {' or '.join(owning_sections)}, so indent it there"
    elif suggestions := difflib.get_close_matches(key.lower(), valid_keys, 1):
        advice = f"did you mean {prefix}{suggestions[0]}?"
    elif suggestions := difflib.get_close_matches(key.lower(), dotted_keys, 1, 0.8):
        advice = f"did you mean {dotted_keys[suggestions[0]]}?"
    else:
        advice = f"valid keys: {', '.join(valid_keys)}"
    if not key.isprintable():
        return ConfigError(dotted_key.encode("unicode_escape").decode(), _INVISIBLE)
    return ConfigError(dotted_key, f"is not a key; {advice}")


def _read_addresses(sections: dict[str, dict[str, Any]]) -> None:
    for dotted_key in (*_ADDRESSES, *_OPTIONAL_ADDRESSES):
        section, key = dotted_key.split(".")
        if key in sections[section]:
            sections[section][key] = _parse_address(dotted_key, sections[section][key])
    seeds = sections["cluster"].get("seeds", [])
    if not isinstance(seeds, list | tuple):
        if seeds is None:
            raise ConfigError("cluster.seeds", "is empty; list some members, or write [] for none")
        raise invalid_value_error("cluster.seeds", seeds)
    sections["cluster"]["seeds"] = [_parse_address("cluster.seeds", seed) for seed in seeds]


def _parse_address(key: str, value: object) -> Address:
    if isinstance(value, Address):
        return value
    try:
        return Address.parse(value if isinstance(value, str) else "")
    except ValueError:
        if isinstance(value, str) and has_unexpanded_variable(value):
            raise invalid_value_error(key, value) from None
        rule = RULES["listen.cluster" if key == "cluster.seeds" else key]
        advice = _suggest_address(key, value) or f"use {rule.hint}"
        raise ConfigError(
            key, f"{describe_value(value)} is not {rule.description}; {advice}"
        ) from None


def _suggest_address(key: str, value: object) -> str:
    """Suggest a correction for a malformed address, or return ""."""
    port = _DEFAULT_PORTS[key.partition(".")[2]]
    if isinstance(value, Mapping):
        return "write no space after its colon"
    text = str(value) if isinstance(value, str) or type(value) is int else ""
    address = re.sub(r"^[a-z]+://|[/,;]$|[\s“”‘’\"']", "", text)
    is_port = re.fullmatch(":?[0-9]+", address)
    for guess in (f"127.0.0.1:{address.lstrip(':')}" if is_port else address, f"{address}:{port}"):
        with suppress(ValueError):
            return f"did you mean {Address.parse(guess)}?"
    return ""


def _wrong_type_error(sections: Mapping[str, Mapping[str, Any]], message: str) -> ConfigError:
    """Convert a msgspec type error into a `ConfigError` for the offending setting.

    msgspec's message ends with the setting's path, such as "... - at `$.cluster.partitions`".
    """
    match = re.search(r"`\$\.((?:\w+\.)+)(\w+)", message)
    if match is None:
        return ConfigError("", "has a value of the wrong type; compare it with conf/node.yaml")
    section = match[1].rstrip(".")
    key = match[2]
    return invalid_value_error(f"{section}.{key}", sections[section].get(key))
