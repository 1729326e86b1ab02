"""Reads a configuration whose secrets are in the environment of the node's service.

`dynamo doctor` cannot see that environment. Placeholders let it make all its other checks.
"""

import socket
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from dynamo.common.paths import is_file
from dynamo.config import Config, ConfigError, load
from dynamo.config.environment import apply_overrides, variable_for_setting
from dynamo.config.first_start import MEMBERS_CA_FILE, with_effective_secret
from dynamo.config.secret_folder import SecretFolder
from dynamo.config.validation import is_secret
from dynamo.config.variables import VARIABLE, find_templates, find_unset_variable
from dynamo.config.yaml_text import parse_yaml, read_text

PLACEHOLDER = "9c41e7b05a2df8361be4c7903fa5d28e6b17c0f94a3d825e7c6b10f9a4d3e852"
"""It is strong enough for every setting, and is never stored or sent."""

_KEY_ID = "bootstrap.key_id"


class CheckedConfig(NamedTuple):
    """A configuration for checks, with which no node may start."""

    config: Config

    unseen_keys: list[str]
    """The settings that have a placeholder."""


def load_with_placeholders(path: str, environ: Mapping[str, str]) -> CheckedConfig:
    """Load a configuration, with a placeholder for each missing secret. Raise `ConfigError`."""
    values = _read_values(path, environ)
    variables = dict(environ)
    unseen_keys = []
    for key, text in find_templates(values):
        setting = key.removesuffix("_file")
        if not (is_secret(setting) or setting == _KEY_ID) or not find_unset_variable(text, environ):
            continue
        unseen_keys.append(setting)
        if key == setting:
            names = [name for name, _ in VARIABLE.findall(text) if not environ.get(name)]
        else:
            variables.pop(variable_for_setting(key), None)
            names = [variable_for_setting(setting)]
        variables |= dict.fromkeys(names, PLACEHOLDER)
    if setting := _find_missing_half_of_key(values):
        unseen_keys.append(setting)
        variables[variable_for_setting(setting)] = PLACEHOLDER
    config = load(path, host_name=socket.gethostname(), environ=variables)
    if _lacks_cluster_secret(config):
        unseen_keys.append("cluster.secret")
        variables[variable_for_setting("cluster.secret")] = PLACEHOLDER
        config = load(path, host_name=socket.gethostname(), environ=variables)
    return CheckedConfig(config, list(dict.fromkeys(unseen_keys)))


def _read_values(path: str, environ: Mapping[str, str]) -> Mapping[Any, Any]:
    """Return the settings before their variables are expanded, or none if they are unreadable."""
    with suppress(ConfigError):  # `load` reports it with its line.
        if is_file(path, if_unknown=False):  # A pipe can only be read once.
            return apply_overrides(parse_yaml(read_text(path))[0], environ)
    return {}


def _find_missing_half_of_key(values: Mapping[Any, Any]) -> str:
    """Return the setting that the bootstrap key lacks, or ""."""
    if not isinstance(bootstrap := values.get("bootstrap"), Mapping):
        return ""
    has_secret = bool(bootstrap.get("key_secret") or bootstrap.get("key_secret_file"))
    if bool(bootstrap.get("key_id")) == has_secret:
        return ""
    return _KEY_ID if has_secret else "bootstrap.key_secret"


def _lacks_cluster_secret(config: Config) -> bool:
    """Return True if a start would be refused, because no cluster secret is given or stored."""
    with suppress(ConfigError, OSError):  # The dry run reports an unusable file.
        config = with_effective_secret(config)
        if config.cluster.secret is None:
            # Without this file, the node runs without a secret, which its next start refuses.
            had_secret = is_file(SecretFolder(config.node.data_dir).path / MEMBERS_CA_FILE)
            is_reachable = not config.listen.cluster.is_loopback
            return config.cluster.tls.ca is not None or (had_secret and is_reachable)
    return False
