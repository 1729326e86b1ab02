"""Reads a configuration whose secrets are in the environment of the node's service.

`dynamo doctor` cannot see that environment. Placeholders let it make all its other checks.
"""

from __future__ import annotations

import socket
from collections.abc import Mapping
from contextlib import suppress
from typing import NamedTuple

from dynamo.config import Config, ConfigError, load
from dynamo.config.environment import apply_overrides, variable_for_setting
from dynamo.config.first_start import has_lost_secret, with_effective_secret
from dynamo.config.secret_folder import SecretFolder
from dynamo.config.validation import is_secret
from dynamo.config.variables import VARIABLE, find_templates, find_unset_variable
from dynamo.config.yaml_text import parse_yaml, read_text
from dynamo.runtime.paths import is_file

PLACEHOLDER = "9c41e7b05a2df8361be4c7903fa5d28e6b17c0f94a3d825e7c6b10f9a4d3e852"
"""It is strong enough for every setting, and is never stored or sent."""


class CheckedConfig(NamedTuple):
    """A configuration for checks, with which no node may start."""

    config: Config

    unseen_keys: list[str]
    """The settings that have a placeholder."""


def load_with_placeholders(path: str, environ: Mapping[str, str]) -> CheckedConfig:
    """Load a configuration, with a placeholder for each missing secret. Raise `ConfigError`."""
    variables = dict(environ)
    unseen_keys = []
    for key, text in _list_unset_secrets(path, environ):
        setting = key.removesuffix("_file")
        unseen_keys.append(setting)
        if key == setting:
            names = [name for name, _ in VARIABLE.findall(text) if not environ.get(name)]
        else:
            variables.pop(variable_for_setting(key), None)
            names = [variable_for_setting(setting)]
        variables |= dict.fromkeys(names, PLACEHOLDER)
    config = load(path, host_name=socket.gethostname(), environ=variables)
    if _lacks_cluster_secret(config):
        unseen_keys.append("cluster.secret")
        variables[variable_for_setting("cluster.secret")] = PLACEHOLDER
        config = load(path, host_name=socket.gethostname(), environ=variables)
    return CheckedConfig(config, list(dict.fromkeys(unseen_keys)))


def _list_unset_secrets(path: str, environ: Mapping[str, str]) -> list[tuple[str, str]]:
    """Return the key and text of each secret, or path of one, that needs an unset variable."""
    with suppress(ConfigError):  # `load` reports it with its line.
        if is_file(path, if_unknown=False):  # A pipe can only be read once.
            values = apply_overrides(parse_yaml(read_text(path))[0], environ)
            return [
                (key, text)
                for key, text in find_templates(values)
                if is_secret(key.removesuffix("_file")) and find_unset_variable(text, environ)
            ]
    return []


def _lacks_cluster_secret(config: Config) -> bool:
    """Return True if a start would be refused, because no cluster secret is given or stored."""
    with suppress(ConfigError, OSError):  # The dry run reports an unusable file.
        config = with_effective_secret(config)
        if config.cluster.secret is None:
            folder = SecretFolder(config.node.data_dir)
            return config.cluster.tls.ca is not None or has_lost_secret(config, folder)
    return False
