"""The verb `dynamo invite`."""

from __future__ import annotations

import os
import socket

import click

from dynamo.cli.failure import WRONG_USE, Failure
from dynamo.cli.verbs.unit import DEFAULT_CONF

CONF = "node.yaml"


@click.command()
@click.option(
    "--conf",
    metavar="FILE",
    help=f"The configuration of the node on this machine. By default {CONF} or {DEFAULT_CONF}.",
)
def command(conf: str | None) -> None:
    """Print the command that adds a node, to be run on another machine.

    Run this on a machine with a node, as the user of that node. The command contains the secret of
    the cluster, if it has one. Anybody who knows this secret can do everything.
    """
    # These need packages that take long to import.
    import msgspec

    from dynamo.config import ConfigError, load
    from dynamo.config.commands import invitation
    from dynamo.config.first_start import with_secret
    from dynamo.config.seed_inquiry import ask_seeds, serves_everybody

    path = conf or next(filter(os.path.exists, (CONF, DEFAULT_CONF)), None)
    if path is None:
        raise Failure("Name the configuration of this machine's node with --conf.", WRONG_USE)
    try:
        config = with_secret(load(path, host_name=socket.gethostname(), environ=os.environ))
    except ConfigError as error:
        raise Failure(str(error)) from None
    if config.listen.cluster.is_loopback:
        raise Failure(
            f"Other machines cannot reach {config.listen.cluster}. Set listen.cluster in {path} to "
            "an address of this machine, and restart the node."
        )
    if not config.cluster.secret:
        # The node may have got its secret from a variable that this shell does not have.
        if not ask_seeds([config.advertise.cluster], config.cluster.name).has_no_secret:
            raise Failure(
                f"Neither {path} nor {config.node.data_dir} has the secret of the cluster, and the "
                "node does not answer without one. Start the node, and run this command as its "
                "user, with its DYNAMO_ variables."
            )
        click.echo(
            "This cluster has no secret, so anybody who reaches its nodes can read and change all "
            "files. docs/SECURITY.md says how to give it one.",
            err=True,
        )
    if config.access is None and config.is_exposed and serves_everybody(config.advertise.api):
        config = msgspec.structs.replace(config, access="open")
    click.echo(invitation(config))
