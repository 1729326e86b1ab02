"""Reconfigures a local-only node for remote access, with a cluster secret, TLS and access keys.

No file is re-encrypted. The node only rewraps the cluster's sealing key with the new secret.
"""

import stat
from collections.abc import Mapping
from itertools import count, filterfalse
from pathlib import Path
from typing import Any

from dynamo.common.atomic_file import replace_file
from dynamo.common.paths import exists
from dynamo.config.schema import Config
from dynamo.config.secret_folder import SecretFolder
from dynamo.config.yaml_file import resolve_config
from dynamo.config.yaml_text import dump_yaml, parse_yaml, read_text
from dynamo.kernel.settings import Address

PORTS = ("api", "cluster", "s3")
"""The `listen` settings that are opened to other machines. `listen.admin` is left unchanged."""


def is_reachable_remotely(config: Config) -> bool:
    """Return True if nodes on other machines can reach this one."""
    return not (config.listen.cluster.is_loopback or config.advertise.cluster.is_loopback)


def expanded_values(config: Config, host: str, environ: Mapping[str, str]) -> dict[str, Any]:
    """Return the new content of a node's configuration file. Others reach the node at `host`.

    Raise `ConfigError` if the result is not valid.
    """
    assert config.file is not None
    values = dict(parse_yaml(read_text(str(config.file)))[0])

    def copy_section(name: str) -> dict[str, Any]:
        values[name] = section = dict(values.get(name) or {})
        return section

    listen = copy_section("listen")
    advertise = copy_section("advertise")
    cluster = copy_section("cluster")
    for key in PORTS:
        listen_address = getattr(config.listen, key)
        advertised = getattr(config.advertise, key)
        if listen_address is not None and (
            listen_address.is_loopback or advertised.is_loopback or host != advertised.host
        ):
            if not listen_address.is_wildcard:
                listen[key] = str(Address("::" if ":" in host else "0.0.0.0", listen_address.port))
            if advertised.is_loopback or advertised.host == config.advertise.cluster.host:
                advertise[key] = str(Address(host, advertised.port))
    if any(seed.is_loopback for seed in config.cluster.seeds):
        seeds = config.cluster.seeds
        cluster["seeds"] = [str(Address(host, s.port) if s.is_loopback else s) for s in seeds]
    if config.cluster.accepts_open:
        for key in ("secret", "secret_file"):
            cluster.pop(key, None)
    if config.gossip.profile == "local":
        copy_section("gossip")["profile"] = "lan"
    values["access"] = "keys"
    values = {name: value for name, value in values.items() if value != {}}
    resolve_config(values, environ, config.file.parent, config.node.name)
    return values


def write_expanded_config(config: Config, values: Mapping[str, Any], secret: str) -> Path | None:
    """Write the secret, if needed, and then the configuration.

    Return the path of the old file's backup, or None if the file is unchanged. Raise `OSError` or
    `ConfigError` on write errors.
    """
    assert config.file is not None
    file = config.file.resolve()
    if config.cluster.accepts_open:
        SecretFolder(config.node.data_dir).write("cluster", f"{secret}\n")
    if values == parse_yaml(read_text(str(file)))[0]:
        return None
    backup_paths = (file.with_name(f"{file.name}.{number}") for number in count(1))
    backup = next(filterfalse(exists, backup_paths))
    mode = stat.S_IMODE(file.stat().st_mode)
    header = f"# `dynamo expand` has written this. The former file is {backup.name}.\n"
    replace_file(backup, file.read_bytes(), mode=mode, owner_of=file)
    replace_file(file, (header + dump_yaml(values)).encode(), mode=mode, owner_of=file)
    return backup
