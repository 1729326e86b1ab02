"""The subcommand `dynamo login`."""

import sys
from contextlib import suppress

import click

from dynamo import api
from dynamo.cli.support.session import Session
from dynamo.cli.support.terminal import print_message
from dynamo.client.failure import EXIT_USAGE, Failure
from dynamo.client.login import (
    Login,
    back_up_login,
    check_credential,
    login_file,
    read_ca,
    read_env_credential,
    read_login,
    read_piped_line,
    store_login,
)
from dynamo.client.node_client import NodeClient
from dynamo.client.node_list import NodeList, node_url
from dynamo.text.keys import join_id_and_secret


@click.command()
@click.argument("url", required=False)
@click.option(
    "--ca",
    type=click.Path(exists=True, dir_okay=False),
    help="The cluster's CA certificate: secrets/ca.pem in a node's data directory. Not needed if "
    "this machine already trusts the node's certificate.",
)
@click.option("--forget", is_flag=True, help="Delete the stored credentials.")
@click.pass_context
def command(ctx: click.Context, url: str | None, ca: str | None, forget: bool) -> None:
    """Store an access key or the admin token for later commands.

    URL is any node of the cluster. The key is read from DYNAMO_KEY and the admin token from
    DYNAMO_ADMIN_TOKEN. If neither is set, the command prompts for one or reads it from standard
    input.
    """
    session = ctx.ensure_object(Session)
    stored_login = read_login()
    if forget:
        store_login(None)
        return
    node = node_url(url or session.node or stored_login.node or session.login.node)
    previous_login = stored_login
    if node != stored_login.node:
        stored_login = Login(node)
    authority = read_ca(ca) if ca else stored_login.ca
    new_login = Login(
        node,
        read_env_credential("DYNAMO_KEY"),
        read_env_credential("DYNAMO_ADMIN_TOKEN"),
        authority,
    )
    if not new_login.has_credentials:
        secret = check_credential(_prompt_for_credential(), "The input")
        is_key = "." in secret and _is_access_key(session, new_login._replace(key=secret))
        new_login = new_login._replace(**{"key" if is_key else "admin_token": secret})
    _verify_credentials(session, new_login)
    new_login = new_login._replace(key=_escape_key_id(session, new_login))
    login = Login(
        node,
        new_login.key or stored_login.key,
        new_login.admin_token or stored_login.admin_token,
        authority,
    )
    if {previous_login.key, previous_login.admin_token} - {"", login.key, login.admin_token}:
        print_message(t"The previous login for {previous_login.node} is now in {back_up_login()}.")
    store_login(login)
    print_message(t"Stored in {login_file()}. Commands now connect to {node}.")
    if login.admin_token and not new_login.admin_token and _is_observer(session, new_login):
        click.echo(
            "The admin token stays stored, and commands such as `dynamo status` prefer it. To use "
            "only the key, run `dynamo login --forget`, and log in again.",
            err=True,
        )


def _prompt_for_credential() -> str:
    """Prompt for a key or token, or read it from a pipe."""
    if sys.stdin.isatty():
        secret: str = click.prompt(
            "Access key (ID.SECRET) or admin token", hide_input=True, err=True
        )
        return secret
    line = read_piped_line()
    if not line:
        raise Failure("The standard input has no key. Pipe one in, or set DYNAMO_KEY.", EXIT_USAGE)
    return line


def _is_access_key(session: Session, login: Login) -> bool:
    """Return False if `login.key` is really the admin token, which may also contain a dot."""
    if login.key.startswith("DK"):
        return True
    client = NodeClient(NodeList(login.node, None), session.timing, login)
    return bool(client.call(api.access.get_access()).value.client != "admin")


def _is_observer(session: Session, login: Login) -> bool:
    client = NodeClient(NodeList(login.node, None), session.timing, login)
    with suppress(Failure):  # The login is stored in any case.
        return bool(client.call(api.access.get_access()).value.may_observe)
    return False


def _escape_key_id(session: Session, login: Login) -> str:
    """Escape dots in the key id as %2E. Only the node knows where the id ends."""
    if login.key.count(".") < 2:
        return login.key
    client = NodeClient(NodeList(login.node, None), session.timing, login._replace(admin_token=""))
    key = client.call(api.access.get_access()).value.key
    if key is None or not login.key.startswith(f"{key.id}."):
        return login.key
    return join_id_and_secret(key.id, login.key[len(key.id) + 1 :])


def _verify_credentials(session: Session, login: Login) -> None:
    """Raise `Failure` if the node does not accept one of the credentials."""
    for route, single_login in (
        (api.buckets.list_buckets, login._replace(admin_token="")),
        (api.cluster.get_cluster, login._replace(key="")),
    ):
        if not single_login.has_credentials:
            continue
        if not single_login.credentials(login.node, route.path):
            raise Failure(t"The secret would be sent unencrypted to {login.node}. Use https.")
        client = NodeClient(NodeList(login.node, None), session.timing, single_login)
        try:
            client.request(route.method, route.path)
        except Failure as failure:
            # The policy of a valid key may deny listing buckets.
            if not (single_login.key and failure.is_refusal and _is_known_key(client)):
                raise


def _is_known_key(client: NodeClient) -> bool:
    return bool(client.call(api.access.get_access()).value.client == "key")
