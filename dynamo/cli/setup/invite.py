"""The subcommand `dynamo invite`."""

import os
from shlex import quote

import click

from dynamo.cli.setup.local_node import CONF_HELP, find_conf, load_conf, print_join_command
from dynamo.cli.support.terminal import print_message
from dynamo.client.failure import Failure


@click.command()
@click.option("--conf", metavar="FILE", help=CONF_HELP)
def command(conf: str | None) -> None:
    """Print the command that joins another machine to the cluster.

    Run this on an existing node, as the node's user. The printed command contains this node's
    shared settings. They include its tokens and the cluster secret, which grants full access.
    """
    path = conf or find_conf()
    config = load_conf(path, os.environ)
    expand_command = f"dynamo expand --conf {quote(os.path.abspath(path))}"
    for address in (config.listen.cluster, config.advertise.cluster):
        if address.is_loopback:
            raise Failure(
                t"Other machines cannot reach {address}. This command opens the store to them, "
                t"with TLS and keys, keeps all files, and prints how to add a node:\n"
                t"    {expand_command}"
            )
    if not config.cluster.secret:
        raise Failure(
            t"Neither {path} nor {config.node.data_dir} has the secret of the cluster. Run this "
            t"command as the node's user, with its DYNAMO_ variables. If the cluster has no "
            t"secret, write `secret: [null]` under cluster, or give it one with:"
            t"\n    {expand_command}"
        )
    if not config.cluster.secrets:
        print_message(
            t"This cluster has no secret, so anybody who reaches its nodes can read and change all "
            t"files. This command gives it a secret, TLS and keys:\n    {expand_command}"
        )
    print_join_command(config)
