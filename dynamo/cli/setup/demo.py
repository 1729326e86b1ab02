"""The verb `dynamo demo`."""

from __future__ import annotations

import os
import sys

import click


@click.command(context_settings={"ignore_unknown_options": True, "help_option_names": []})
@click.argument("options", nargs=-1, type=click.UNPROCESSED, metavar="[OPTIONS]")
def command(options: tuple[str, ...]) -> None:
    """Run a small cluster on this machine, to try it out."""
    # The demo gets a process of its own kind, because it needs Twisted. `-P` keeps a folder named
    # dynamo in the current folder from being taken for the package.
    os.execv(sys.executable, [sys.executable, "-P", "-m", "dynamo.demo", *options])
