"""The subcommand `dynamo invite`."""

import os
from shlex import quote

import click

from dynamo.cli.setup.local_node import CONF_HELP, find_conf, load_conf, print_join_command
from dynamo.client.failure import Failure


@click.command()
@click.option("--conf", metavar="FILE", help=CONF_HELP)
def command(conf: str | None) -> None:
    """Print the command that joins another machine to the cluster.

    Run this on an existing node, as the node's user. The printed command contains this node's
    shared settings. They include its tokens and the cluster secret, which grants full access.
    """
    # Imported lazily to keep startup fast.
    import msgspec

    from dynamo.config.seed_inquiry import allows_anonymous_access, probe_seeds

    path = conf or find_conf()
    config = load_conf(path, os.environ)
    expand_command = f"dynamo expand --conf {quote(os.path.abspath(path))}"
    for address in (config.listen.cluster, config.advertise.cluster):
        if address.is_loopback:
            raise Failure(
                f"Other machines cannot reach {address}. This command opens the store to them, "
                "with TLS and keys, keeps all files, and prints how to add a node:\n"
                f"    {expand_command}"
            )
    if not config.cluster.secret:
        # The node may have got its secret from a variable that this shell does not have.
        if not probe_seeds([config.advertise.cluster], config.cluster.name).has_no_secret:
            raise Failure(
                f"Neither {path} nor {config.node.data_dir} has the secret of the cluster, and "
                "the node does not respond without one. Start the node, and run this command as "
                "its user, with its DYNAMO_ variables."
            )
        click.echo(
            "This cluster has no secret, so anybody who reaches its nodes can read and change all "
            f"files. This command gives it a secret, TLS and keys:\n    {expand_command}",
            err=True,
        )
    if (
        config.access is None
        and config.is_exposed
        and allows_anonymous_access(config.advertise.api)
    ):
        config = msgspec.structs.replace(config, access="open")
    print_join_command(config)
