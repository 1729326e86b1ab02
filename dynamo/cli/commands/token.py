"""The subcommand `dynamo token rotate`."""

import os
import socket
from pathlib import Path

import click

from dynamo import api
from dynamo.cli.support.command_aliases import AliasGroup
from dynamo.cli.support.session import Session, confirm, with_cluster, with_yes_option
from dynamo.client.failure import EXIT_DENIED, Failure
from dynamo.client.login import Login, read_ca, read_login, store_login
from dynamo.client.node_client import NodeClient
from dynamo.client.node_list import NodeList
from dynamo.common.paths import exists, is_dir
from dynamo.runtime.systemd_service import add_service_variables
lazy from dynamo.config import Config, ConfigError, load
lazy from dynamo.config.secret_folder import SecretFolder, new_secret

LOAD_TIMEOUT_S = 30.0
"""How long to wait for the node to load the token from its file."""

POLL_S = 0.25


@click.group(cls=AliasGroup)
def command() -> None:
    """Replace the admin token, even if it is lost."""


@command.command("rotate")
@click.option(
    "--conf",
    type=click.Path(exists=True, dir_okay=False),
    help="Configuration file of a running node on this machine. The old token is then not needed.",
)
@with_yes_option
@with_cluster
def rotate(session: Session, conf: str | None, yes: bool) -> None:
    """Replace the admin token, and print the new one.

    All nodes that respond then reject the old token, and the others once they rejoin. Nodes that
    have the file secrets/admin update it; a node that is down deletes the file when it restarts.

    If the token is lost, run this with --conf on any node's machine, as the user that runs the
    node.
    """
    if conf is None:
        _require_token(session)
    confirm("Replace the admin token? The old one will stop working.", yes)
    token = new_secret(os.urandom)
    click.echo(token)  # Print first, so that an interruption cannot lose the token.
    if conf is None:
        _send_token(session, token)
    else:
        _write_token_file(session, conf, token)
    click.echo("This is the new admin token. Store it, because it is shown only once.", err=True)
    _update_saved_login(session, token)


def _require_token(session: Session) -> None:
    try:
        session.client().call(api.keys.list_keys())
    except Failure as failure:
        if failure.exit_code != EXIT_DENIED:
            raise
        advice = "If the token is lost, run `dynamo token rotate --conf FILE` on any node."
        raise Failure(t"{failure.message:lines} {advice}", EXIT_DENIED) from None


def _send_token(session: Session, token: str) -> None:
    try:
        session.client().call(api.keys.replace_token(api.keys.NewTokenJson(token=token)))
    except Failure as failure:
        # The first attempt may have succeeded, so that the retry's old token was rejected.
        if not _is_token_accepted(
            session, session.login._replace(node=session.nodes.current_url), token
        ):
            advice = "Keep both tokens until you know which one works with `dynamo status`."
            raise Failure(t"{failure.message:lines} {advice}", failure.exit_code) from None


def _write_token_file(session: Session, conf: str, token: str) -> None:
    """Write the token to the node's `secrets/admin`, and wait until the node accepts it."""
    environ = add_service_variables(conf, os.environ)
    try:
        config = load(conf, host_name=socket.gethostname(), environ=environ)
        folder = SecretFolder(config.node.data_dir)
        if not is_dir(folder.data_dir):
            raise Failure(t"{folder.data_dir} does not exist, so the token was not replaced.")
        folder.write("admin", f"{token}\n")
    except ConfigError as error:
        raise Failure(t"The token was not replaced: {error:lines}") from None
    deadline = session.timing.now() + LOAD_TIMEOUT_S
    while not _is_token_accepted(session, _local_login(config, folder.path / "ca.pem"), token):
        if session.timing.now() > deadline:
            raise Failure(
                t"The token is in {folder.path / 'admin'}, but is not valid yet. It takes effect "
                t"once this node runs with `access: keys` and can reach a majority of the nodes."
            )
        session.timing.sleep(POLL_S)


def _local_login(config: Config, ca: Path) -> Login:
    if config.tls.cert is None and not exists(ca):
        return Login(f"http://{config.listen.api}")
    return Login(f"https://{config.advertise.api}", ca=read_ca(str(ca)) if exists(ca) else "")


def _is_token_accepted(session: Session, target: Login, token: str) -> bool:
    login = Login(target.node, admin_token=token, ca=target.ca or session.login.ca)
    try:
        response = NodeClient(NodeList(target.node, None), session.timing, login).call(
            api.access.get_access()
        )
    except Failure:
        return False
    return bool(response.value.client == "admin")


def _update_saved_login(session: Session, token: str) -> None:
    """Update the saved CLI login if it is for this cluster. Warn if the old token still works."""
    saved_login = read_login()
    old_token = session.login.admin_token
    if saved_login.admin_token and _is_token_accepted(session, saved_login, token):
        store_login(saved_login._replace(admin_token=token))
        click.echo("Your saved login now uses the new token.", err=True)
    if old_token and _is_token_accepted(session, session.login, old_token):
        click.echo(
            "The old token still works on nodes that have it as cluster.admin_token. Remove it "
            "from their configuration, and restart them.",
            err=True,
        )
