"""The subcommand `dynamo start`."""

import os

import click

from dynamo.cli.setup.local_node import CONF_HELP, find_conf
from dynamo.cli.setup.programs import run_node
from dynamo.cli.support.terminal import print_message
from dynamo.client.failure import EXIT_USAGE, Failure
from dynamo.runtime.systemd_service import UNIT_FILE, is_run_by


@click.command()
@click.option("--conf", metavar="FILE", help=CONF_HELP)
def command(conf: str | None) -> None:
    """Start the node that is configured on this machine.

    The node runs until you press Ctrl-C, like `twistd -n dynamo --conf FILE`. No file is needed if
    DYNAMO_LISTEN_API and other environment variables provide all settings.
    """
    if conf is None:
        try:
            conf = find_conf()
        except Failure:
            if not os.environ.get("DYNAMO_LISTEN_API"):
                raise
            run_node(None)
        _refuse_if_systemd_managed(conf)
        print_message(t"Starting the node of {conf}. Ctrl-C stops it.")
    run_node(conf)


def _refuse_if_systemd_managed(conf: str) -> None:
    """Raise `Failure` if systemd manages this node, which could not use another user's files."""
    if is_run_by(UNIT_FILE, conf):
        raise Failure(
            t"The node of {conf} is a systemd service. Start it with:\n    systemctl start "
            t"dynamo\nTo run it in the foreground anyway, specify the file with --conf.",
            EXIT_USAGE,
        )
