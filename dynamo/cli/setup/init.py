"""The subcommand `dynamo init`."""

import os
import re
import socket
import sys
from itertools import count, filterfalse
from pathlib import Path
from typing import Any

import click

from dynamo.cli.setup.address import (
    address_option,
    check_address,
    choose_address,
    format_host_port,
    wildcard_address,
)
from dynamo.cli.setup.local_node import CONF_NAME, SECRET_VARIABLE, remember_conf
from dynamo.cli.setup.programs import run_node, start_command
from dynamo.cli.setup.unit import processes_option
from dynamo.cli.support.session import warn
from dynamo.cli.support.terminal import print_message
from dynamo.client.failure import EXIT_USAGE, Failure
from dynamo.client.login import read_piped_line
from dynamo.client.node_list import is_loopback
from dynamo.common.atomic_file import replace_file
from dynamo.common.paths import exists
lazy from dynamo.config import Config, ConfigError
lazy from dynamo.config.cluster_name import derive_name, discover_name
lazy from dynamo.config.environment import referenced_variables
lazy from dynamo.config.first_start import has_store, is_data_dir_unused, other_seeds
lazy from dynamo.config.secret_files import has_literal_secrets, read_secrets
lazy from dynamo.config.secret_folder import SecretFolder, new_secret
lazy from dynamo.config.seed_inquiry import has_seed_named, probe_cluster_name, probe_seeds
lazy from dynamo.config.store_memory import describe_lost_store
lazy from dynamo.config.validation import is_text_setting
lazy from dynamo.config.variables import as_template
lazy from dynamo.config.yaml_file import load, resolve_config
lazy from dynamo.config.yaml_text import dump_yaml, parse_yaml_value

PORTS = {"api": 8001, "cluster": 7001, "s3": 9001}
CLUSTER_VARIABLES = (
    "DYNAMO_CLUSTER_NAME",
    "DYNAMO_CLUSTER_SEEDS",
    "DYNAMO_JOIN",
    f"{SECRET_VARIABLE}_FILE",
    f"{SECRET_VARIABLE}S",
)
"""Environment variables that can override which cluster the node belongs to."""

REBUILD_AFTER = "1h"

FILE_HEADER = "# `dynamo init` has written this. All other settings have their defaults.\n"


@click.command()
@click.option(
    "--join",
    "seeds",
    multiple=True,
    metavar="HOST:PORT",
    help="The cluster address of an existing member.",
)
@click.option("--name", help="The node name. Defaults to the host name.")
@click.option(
    "--cluster",
    metavar="NAME",
    help="The cluster name, which cannot be changed later. By default a name such as "
    "amber-harbour is generated.",
)
@address_option
@processes_option
@click.option(
    "--set",
    "settings",
    multiple=True,
    metavar="KEY=VALUE",
    help="Any other setting of a node, such as node.zone=rack2.",
)
@click.option(
    "--conf", default=CONF_NAME, show_default=True, help="The configuration file to write."
)
@click.option("--no-start", is_flag=True, help="Write the configuration without starting the node.")
def command(
    seeds: tuple[str, ...],
    name: str | None,
    cluster: str | None,
    address: str | None,
    processes: str | None,
    settings: tuple[str, ...],
    conf: str,
    no_start: bool,
) -> None:
    """Configure a node on this machine, and start it.

    The first node of a cluster prints the join command for further nodes. `dynamo invite` prints it
    again. A node that other machines can reach requires access keys and uses TLS.
    """
    command_line = start_command(conf)
    if exists(conf):
        raise Failure(
            t"{conf} already exists. This command starts its node:\n    {command_line}\n"
            t"`dynamo expand` opens it to other machines. To reconfigure it, such as with another "
            t"secret, rename {conf} first. Use the same name and data_dir, or the node will not "
            t"find its files."
        )
    is_detected = not address
    address = check_address(address) if address else choose_address(seeds)
    name_setting = () if cluster is None else (f"cluster.name={cluster}",)
    process_setting = () if processes is None else (f"node.processes={processes}",)
    try:
        values = _build_settings(seeds, name, address, (*name_setting, *process_setting, *settings))
        if not is_loopback(address):
            _add_advertised_addresses(conf, values, address, is_detected)
        if name is None:
            _avoid_name_clash(conf, values, address)
        _enable_rebuilds(conf, values)
        _allow_local_clients(conf, values)
        config = _write_config(conf, values)
    except ConfigError as error:
        raise Failure(": ".join(filter(None, (error.key, error.problem))), EXIT_USAGE) from None
    except OSError as error:
        raise Failure(t"{error.filename or conf} cannot be written: {error.strerror}.") from None
    remember_conf(conf)
    _announce_config(conf, config)
    if not no_start:
        click.echo("Starting the node. Press Ctrl-C to stop it.", err=True)
        # The node reads the secret from the file, as it will next time.
        os.environ.pop(SECRET_VARIABLE, None)
        run_node(conf)


def _announce_config(conf: str, config: Config) -> None:
    for warning in config.doubts:
        warn(warning)
    if config.listen.cluster.is_loopback:
        click.echo("`dynamo expand` can open the store to other machines later.", err=True)
    print_message(
        t"Wrote {conf} for the node {config.node.name} of the cluster {config.cluster.name}. This "
        t"command starts the node:\n    {start_command(conf)}"
    )


def _add_advertised_addresses(
    conf: str, values: dict[str, Any], address: str, is_detected: bool
) -> None:
    """Advertise each port that the node listens on, unless the user has set its address.

    A port that is bound to one interface has that interface's address instead of a detected one.
    """
    user_addresses = values.get("advertise", {})
    default_addresses = {
        key: format_host_port(address, port) for key, port in PORTS.items() if values["listen"][key]
    }
    draft = {**values, "advertise": default_addresses | user_addresses}
    config = resolve_config(draft, os.environ, Path(conf).absolute().parent, socket.gethostname())
    derived_addresses = {}
    for key in PORTS:
        if listener := getattr(config.listen, key):
            prefers_listener = is_detected and not (listener.is_wildcard or listener.is_loopback)
            derived_addresses[key] = format_host_port(
                listener.host if prefers_listener else address, listener.port
            )
    values["advertise"] = derived_addresses | user_addresses


def _avoid_name_clash(conf: str, values: dict[str, Any], address: str) -> None:
    """Append the address to a new node's name if a seed has the same host name, as clones do."""
    config = resolve_config(values, os.environ, Path(conf).absolute().parent, socket.gethostname())
    name = config.node.name
    is_new = name == socket.gethostname() and not has_store(config.node.data_dir)
    if is_new and has_seed_named(other_seeds(config), name):
        values["node"]["name"] = f"{name[:24]}-{re.sub(r'[.:]+', '-', address)[-39:]}"
        print_message(t"A member is named {name} already, so this node gets a longer name.")


def _enable_rebuilds(conf: str, values: dict[str, Any]) -> None:
    """Turn automatic rebuilds on for a new cluster. `dynamo invite` passes the setting on."""
    config = resolve_config(values, os.environ, Path(conf).absolute().parent, socket.gethostname())
    if not (other_seeds(config) or has_store(config.node.data_dir)):
        values.setdefault("repair", {}).setdefault("rebuild_after", REBUILD_AFTER)


def _allow_local_clients(conf: str, values: dict[str, Any]) -> None:
    """Write `access: local` for a node on loopback, unless it might open a cluster with keys."""
    config = resolve_config(values, os.environ, Path(conf).absolute().parent, socket.gethostname())
    if config.access is not None or config.is_exposed:
        return
    seeds = other_seeds(config)
    if not seeds or probe_seeds(seeds, probe_cluster_name(seeds) or "").has_no_keys:
        values["access"] = "local"
    else:
        print_message(
            t"This node will require access keys. If its cluster does not, add `access: local` to "
            t"{conf}."
        )


def _write_config(conf: str, values: dict[str, Any]) -> Config:
    """Write the configuration file and the secret. On error, remove the configuration again."""
    path = Path(conf).absolute()
    config = resolve_config(values, os.environ, path.parent, socket.gethostname())
    is_named = "name" in values.get("cluster", {})
    name, secret = _choose_name_and_secret(config, is_named)
    if name != config.cluster.name:
        values.setdefault("cluster", {})["name"] = name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch(0o600 if has_literal_secrets(values) else 0o666, exist_ok=False)
    try:
        replace_file(
            path, (FILE_HEADER + dump_yaml(values)).encode(), mode=path.stat().st_mode & 0o777
        )
        config = load(
            conf, host_name=socket.gethostname(), environ=referenced_variables(values, os.environ)
        )
        is_new_store = is_data_dir_unused(config.node.data_dir) and not config.cluster.seeds
        if is_new_store and config.earlier_store is not None:
            raise ConfigError("node.data_dir", describe_lost_store(config))
        if secret:
            _store_secret(config, secret)
        # Without a secret or a name, the first start would take the directory for a lost one.
        has_secret = bool(secret or config.cluster.secret)
        needs_name = "name" in values.get("cluster", {}) or not has_secret
        if needs_name and not has_store(config.node.data_dir):
            SecretFolder(config.node.data_dir).write("name", f"{name}\n")
    except BaseException:
        path.unlink()
        raise
    return config


def _choose_name_and_secret(config: Config, is_named: bool) -> tuple[str, str]:
    """Return the cluster name, and the secret to store ("" for none).

    A new cluster gets a generated name, unless the user supplies the secret. In that case all nodes
    may be configured before any is running, so they keep the default name.
    """
    name = config.cluster.name
    seeds = other_seeds(config)
    folder = config.node.data_dir
    has_config_secret = bool(config.cluster.secret or config.cluster.secret_file)
    secret = "" if has_config_secret else os.environ.get(SECRET_VARIABLE, "").strip()
    is_local = config.listen.cluster.is_loopback
    is_secret_given = has_config_secret or secret
    seed_cluster_name = None if is_secret_given else discover_name(seeds, "")
    # A cluster on one machine needs no secret.
    if seeds and not (is_secret_given or is_local):
        secret = _prompt_for_secret()
    if is_named or any(os.environ.get(variable) for variable in CLUSTER_VARIABLES):
        return name, secret
    if has_store(folder):
        return str(SecretFolder(folder).read("name") or name), secret
    if has_config_secret or secret:
        effective_secret = secret or next(iter(read_secrets(config).cluster.secrets), "")
        return discover_name(seeds, effective_secret) or name, secret
    if seed_cluster_name or is_local:
        return seed_cluster_name or derive_name(socket.gethostname()), ""
    cluster_secret = (exists(folder) and SecretFolder(folder).read("cluster")) or new_secret(
        os.urandom
    )
    if isinstance(cluster_secret, str):
        return derive_name(cluster_secret), cluster_secret
    return name, ""


def _store_secret(config: Config, secret: str) -> None:
    """Store the cluster secret. Back up any previous one: files may be encrypted with it."""
    folder = SecretFolder(config.node.data_dir)
    if folder.read("cluster") not in (None, secret):
        backup_paths = (folder.path / f"cluster.{number}" for number in count(1))
        backup_path = (folder.path / "cluster").rename(next(filterfalse(exists, backup_paths)))
        print_message(t"This node had another secret. It is now in {backup_path}.")
    folder.write("cluster", f"{secret}\n")


def _build_settings(
    seeds: tuple[str, ...], name: str | None, address: str, settings: tuple[str, ...]
) -> dict[str, Any]:
    """Return the content of the configuration file."""
    listen_host = address if is_loopback(address) else wildcard_address(address)
    values: dict[str, Any] = {
        "node": {"name": as_template(name or "") or socket.gethostname()},
        "listen": {key: format_host_port(listen_host, port) for key, port in PORTS.items()},
    }
    if seeds:
        values["cluster"] = {"seeds": [as_template(seed) for seed in seeds]}
    for setting in settings:
        key, equals, text = setting.partition("=")
        *sections, field = key.split(".")
        if not equals or not (sections or field == "access"):
            raise click.UsageError(f"{setting!r} is not a setting. Write it like node.zone=rack2.")
        mapping = values
        for section in sections:
            mapping = mapping.setdefault(section, {})
            if not isinstance(mapping, dict):
                raise click.UsageError(f"{key} is not a setting, because {section} has no keys.")
        # A name such as 007 or no stays as it is typed.
        is_plain = is_text_setting(key) and not text.startswith(("[", '"', "'")) and text != "null"
        mapping[field] = as_template(text) if is_plain else parse_yaml_value(text)
    return values


def _prompt_for_secret() -> str:
    """Return the secret of the cluster that the node joins."""
    if sys.stdin.isatty():
        prompt = "Secret of the cluster (`dynamo invite` on one of its nodes prints it)"
        return str(click.prompt(prompt, hide_input=True, err=True))
    line = read_piped_line()
    if not line:
        raise Failure(
            "To join, a node needs the secret of the cluster. `dynamo invite` on one of its "
            "nodes prints the whole command, also if the cluster has no secret.",
            EXIT_USAGE,
        )
    return line
