"""The subcommand `dynamo demo`."""

import os
import sys

import click


@click.command(context_settings={"ignore_unknown_options": True, "help_option_names": []})
@click.argument("options", nargs=-1, type=click.UNPROCESSED, metavar="[OPTIONS]")
def command(options: tuple[str, ...]) -> None:
    """Run a small cluster on this machine, to try it out."""
    # The demo needs Twisted, so it runs as a separate program. `-P` keeps a local directory named
    # dynamo from shadowing the package.
    os.execv(sys.executable, [sys.executable, "-P", "-m", "dynamo.demo", *options])
