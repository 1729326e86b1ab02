"""Finds and loads the local node's configuration for the setup subcommands."""

import json
import os
import socket
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from shlex import quote
lazy from importlib.metadata import PackageNotFoundError, distribution
lazy from urllib.parse import unquote

import click
lazy from msgspec.structs import replace

from dynamo.cli.setup.unit import DEFAULT_CONF
from dynamo.client.failure import EXIT_USAGE, Failure
from dynamo.client.known_members import member_cache_file
from dynamo.common.atomic_file import replace_file
from dynamo.common.paths import exists
from dynamo.runtime.systemd_service import add_service_variables
lazy from dynamo.config import Config, ConfigError, load
lazy from dynamo.config.cluster_name import with_adopted_name
lazy from dynamo.config.first_start import with_effective_secret
lazy from dynamo.config.suggested_commands import format_invite_command, list_manual_steps

CONF_NAME = "node.yaml"
SECRET_VARIABLE = "DYNAMO_CLUSTER_SECRET"
ADMIN_TOKEN_VARIABLE = "DYNAMO_ADMIN_TOKEN"
CONF_HELP = (
    f"The local node's configuration file. Defaults to {CONF_NAME}, {DEFAULT_CONF}, or the "
    "file last written by `dynamo init`."
)


def _last_conf_file() -> Path | None:
    """Return the state file that records the last configuration written by `dynamo init`."""
    cache_file = member_cache_file()
    return Path(cache_file).with_name("last_conf") if cache_file else None


def remember_conf(path: str) -> None:
    """Record the configuration's path, so that other subcommands find it from any directory."""
    with suppress(OSError):
        if state_file := _last_conf_file():
            state_file.parent.mkdir(parents=True, exist_ok=True)
            replace_file(state_file, os.fsencode(os.path.abspath(path)))


def find_conf() -> str:
    """Return the configuration of this machine's node. Raise `Failure` if there is none."""
    paths = [CONF_NAME, DEFAULT_CONF]
    with suppress(OSError):
        if state_file := _last_conf_file():
            paths.append(os.fsdecode(state_file.read_bytes()))
    path = next((path for path in paths if exists(path, if_unknown=False)), None)
    if path is None:
        raise Failure(
            "Specify the configuration of this machine's node with --conf. If it has no node "
            "yet, `dynamo init` starts one.",
            EXIT_USAGE,
        )
    return path


def load_conf(path: str, environ: Mapping[str, str]) -> Config:
    """Load a configuration, including the node's stored secret. Raise `Failure` if invalid."""
    environ = add_service_variables(path, environ)
    try:
        config = load(path, host_name=socket.gethostname(), environ=environ)
        return with_effective_secret(with_adopted_name(config))
    except ConfigError as error:
        raise Failure(str(error)) from None


def print_join_command(config: Config, introduction: str = "") -> None:
    """Print the command that adds a node, after its prerequisites and the `introduction`."""
    notes = list(list_manual_steps(config))
    if source := _install_source():
        command = f"pipx install {quote(source)}"
        notes.insert(0, f"If the other machine lacks dynamo, install it there:  {command}")
    if os.environ.get(ADMIN_TOKEN_VARIABLE):
        # It may only be this shell's login. In a configuration, it would survive its rotation.
        config = replace(config, cluster=replace(config.cluster, admin_token=None))
        notes.append(
            f"The command omits {ADMIN_TOKEN_VARIABLE}. If your nodes set cluster.admin_token, add "
            "--set cluster.admin_token=TOKEN."
        )
    for note in filter(None, (*notes, introduction)):
        click.echo(note, err=True)
    click.echo(format_invite_command(config))


def _install_source() -> str:
    """Return the git URL or the wheel from which this program was installed (PEP 610), or ""."""
    try:
        origin = json.loads(distribution("dynamo-node").read_text("direct_url.json") or "")
        url = str(origin["url"])
        if "vcs_info" in origin:
            return f"{origin['vcs_info']['vcs']}+{url}@{origin['vcs_info']['commit_id']}"
    except PackageNotFoundError, ValueError, KeyError, TypeError:
        return ""
    if not url.endswith(".whl"):
        return ""
    return f"./{unquote(url.rpartition('/')[2])}" if url.startswith("file:") else url
