"""The subcommand `dynamo expand`."""

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import compress
from shlex import quote

import click

from dynamo import api
from dynamo.cli.setup.address import address_option, check_address, choose_address
from dynamo.cli.setup.local_node import (
    CONF_HELP,
    SECRET_VARIABLE,
    find_conf,
    load_conf,
    print_join_command,
)
from dynamo.cli.setup.programs import start_command
from dynamo.cli.support.roster import is_evicted, list_nodes
from dynamo.cli.support.session import Session, confirm, with_yes_option
from dynamo.cli.support.terminal import print_message
from dynamo.client.failure import EXIT_USAGE, Failure
from dynamo.client.node_list import is_loopback
from dynamo.common.paths import exists
from dynamo.text.phrases import render_names
lazy from dynamo.config import Config, ConfigError, restart_request
lazy from dynamo.config.expansion import (
    expanded_values,
    is_reachable_remotely,
    write_expanded_config,
)
lazy from dynamo.config.first_start import Preparation
lazy from dynamo.config.secret_folder import SecretFolder, new_secret
lazy from dynamo.config.secret_strength import is_weak
lazy from dynamo.config.seed_inquiry import is_certified_by, probe_seeds
lazy from dynamo.config.suggested_commands import format_credential, format_login_command
lazy from dynamo.kernel.wire.member_certificates import make_ca_certificate

NOTICE_TIMEOUT_S = 10.0
"""The timeout for a running node to notice a restart request."""

START_TIMEOUT_S = 120.0
"""The timeout for the node to restart."""

KEYS_TIMEOUT_S = 30.0
"""The timeout for the cluster to create its first access key and admin token."""


@click.command()
@address_option
@click.option(
    "--conf",
    "confs",
    multiple=True,
    metavar="FILE",
    help=f"{CONF_HELP} Repeat the option for each local node.",
)
@with_yes_option
@click.pass_context
def command(ctx: click.Context, address: str | None, confs: tuple[str, ...], yes: bool) -> None:
    """Open the store to other machines, with a secret, TLS and keys.

    Use this for a store that was created with --address 127.0.0.1, or without a secret. All files
    are kept, including encrypted ones. Afterwards, clients need an access key. The command updates
    the configuration, restarts the running node, and prints the first key and the join command for
    the next machine. Run it as the node's user or as root.
    """
    session = ctx.ensure_object(Session)
    paths = confs or (find_conf(),)
    environ = {name: value for name, value in os.environ.items() if name != SECRET_VARIABLE}
    configs = [load_conf(path, environ) for path in paths]
    env_secret = os.environ.get(SECRET_VARIABLE, "").strip()
    secret = _choose_secret(configs, env_secret)
    host = _choose_host(configs[0], address)
    other_members = _other_members(session, configs) if configs[0].cluster.accepts_open else []
    if other_members and not env_secret:
        confirm(
            t"The cluster also has {render_names(other_members)}. You must run the command "
            t"printed next on each of them. Until then, nodes with the secret cannot "
            t"communicate with those without, and some requests fail. Continue?",
            yes,
        )
    change_flags = _rewrite_configs(configs, host, secret)
    configs = [load_conf(path, environ) for path in paths]
    restart_flags = [_restart_node(session, config) for config in compress(configs, change_flags)]
    if other_members and not env_secret:
        print_message(t"Now run this command on the machine of {render_names(other_members)}:")
        click.echo(f"{SECRET_VARIABLE}={quote(secret)} dynamo expand")
        return
    if restart_flags and all(restart_flags):
        _wait_until(
            session,
            lambda: len(_credential_expressions(configs)) == 2,
            KEYS_TIMEOUT_S if not env_secret else NOTICE_TIMEOUT_S,
        )
    _print_next_steps(configs)


def _choose_secret(configs: Sequence[Config], env_secret: str) -> str:
    """Return the existing cluster secret or `env_secret`, or generate one."""
    candidates = {config.cluster.secrets[0] for config in configs if config.cluster.secrets}
    candidates |= {env_secret} - {""}
    is_mixed = len({config.cluster.name for config in configs}) > 1
    if is_mixed or len(candidates) > 1:
        problem = "belong to several clusters" if is_mixed else "would have different secrets"
        raise Failure(t"These nodes {problem:lines}. Nothing was changed.", EXIT_USAGE)
    accepted_secrets = [secret for config in configs for secret in config.cluster.secrets]
    if any(map(is_weak, (*candidates, *accepted_secrets))):
        raise Failure(
            "An attacker could guess the secret of this cluster, so nothing was changed. Replace "
            'it first. "Changing secrets" in docs/guides/security.md explains how.'
        )
    return candidates.pop() if candidates else new_secret(os.urandom)


def _choose_host(config: Config, address: str | None) -> str:
    if address is None and is_reachable_remotely(config):
        return config.advertise.cluster.host
    host = check_address(address) if address else choose_address()
    if is_loopback(host):
        raise Failure(
            t"Other machines cannot reach {host}, so nothing was changed. Connect this machine to "
            t"a network, or give its address with --address.",
            EXIT_USAGE,
        )
    return host


def _other_members(session: Session, configs: Sequence[Config]) -> list[str]:
    """Return the members not covered by `configs`, or the other seeds if no node responds."""
    local_names = {config.node.name for config in configs}
    for config in configs:
        with suppress(OSError, Failure, KeyError):
            response = session.client_of(str(config.advertise.api), NOTICE_TIMEOUT_S).call_once(
                api.cluster.get_cluster()
            )
            cluster = response.value
            nodes = (node for node in list_nodes(cluster) if node.name not in local_names)
            return [n.name for n in nodes if is_evicted(cluster, n.name) or n.partitions]
    addresses = {
        address
        for config in configs
        for address in (config.listen.cluster, config.advertise.cluster)
    }
    return sorted(
        {str(seed) for config in configs for seed in config.cluster.seeds if seed not in addresses}
    )


def _rewrite_configs(configs: Sequence[Config], host: str, secret: str) -> list[bool]:
    """Write the new configurations and the secret. Return whether each node changed."""
    change_flags = []
    try:
        new_values = [expanded_values(config, host, os.environ) for config in configs]
        for config, values in zip(configs, new_values, strict=True):
            backup_path = write_expanded_config(config, values, secret)
            if backup_path is not None:
                print_message(t"{config.file} was updated. The previous version is {backup_path}.")
            change_flags.append(backup_path is not None or config.cluster.accepts_open)
    except ConfigError as error:
        raise Failure(": ".join(filter(None, (error.key, error.problem)))) from None
    except OSError as error:
        raise Failure(t"{error.filename} cannot be written: {error.strerror}.") from None
    return change_flags


def _restart_node(session: Session, config: Config) -> bool:
    """Restart a node with its new configuration. Return False if it was not restarted."""
    name = config.node.name
    folder = config.node.data_dir
    cluster = config.cluster
    command_line = start_command(str(config.file))
    host = config.listen.cluster.host
    local_addresses = [
        config.listen.cluster._replace(host={"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host))
    ]
    if not probe_seeds([*local_addresses, config.advertise.cluster], cluster.name).is_running:
        print_message(t"{name} is not running. Start it as usual, or with:\n    {command_line}")
        return False
    with suppress(OSError):
        restart_request.request_restart(folder)
        if _wait_until(
            session, lambda: not restart_request.is_restart_requested(folder), NOTICE_TIMEOUT_S
        ):
            print_message(t"{name} is restarting.")
            trusted_ca = make_ca_certificate(cluster.secrets[0], cluster.name)
            if cluster.tls.cert or _wait_until(
                session, lambda: is_certified_by(local_addresses, trusted_ca), START_TIMEOUT_S
            ):
                return True
            raise Failure(
                t"{name} is not responding with the cluster secret. Check its log. Its DYNAMO_ "
                t"variables override the file. If it has exited, start it with:\n    {command_line}"
            )
    restart_request.take_restart_request(folder)
    print_message(t"{name} still uses its previous settings. Restart it.")
    return False


def _wait_until(session: Session, is_done: Callable[[], bool], timeout_s: float) -> bool:
    """Poll until `is_done()`. Return False on timeout."""
    deadline = session.timing.now() + timeout_s
    while not is_done():
        if session.timing.now() >= deadline:
            return False
        session.timing.sleep(0.2)
    return True


def _credential_expressions(configs: Sequence[Config]) -> dict[str, str]:
    """Map environment variables to shell expressions that read the nodes' credential files."""
    expressions = {}
    for config in configs:
        for variable, name in (("DYNAMO_KEY", "first_key"), ("DYNAMO_ADMIN_TOKEN", "admin")):
            if exists(file := SecretFolder(config.node.data_dir).path / name):
                expressions[variable] = format_credential("", file)
    return expressions


def _print_next_steps(configs: Sequence[Config]) -> None:
    """Print how to log in, and how to add a node."""
    config = configs[0]
    preparation = Preparation(config, () if config.tls.cert else config.cluster.secrets)
    if credentials := _credential_expressions(configs):
        click.echo("Clients need a key. Log in with:", err=True)
        *leading_names, last_name = credentials
        assignments = [f"{variable}={credentials[variable]}" for variable in leading_names]
        login_command = format_login_command(preparation, last_name, credentials[last_name])
        print_message(t"    {' '.join([*assignments, login_command])}")
    if len(credentials) < 2:
        click.echo(
            "The first access key and the admin token are created once a majority of the members "
            "run with the secret. They are in secrets/first_key and secrets/admin of the node "
            "that creates them.",
            err=True,
        )
    click.echo(
        "The first access key owns the existing buckets, and every bucket that the admin token "
        "creates, so do not give it to an application.",
        err=True,
    )
    print_join_command(config, "To add a node, run this command on another machine:")
