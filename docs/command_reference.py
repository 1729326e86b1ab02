"""Writes the manual's command reference from each subcommand's `--help`: `make reference`."""

from collections.abc import Iterator
from pathlib import Path

import click

from dynamo.cli.root import root

PAGE = Path(__file__).parent / "reference/commands.md"
INTRODUCTION = """\
# Command reference

<!-- `make reference` generates this page. To change it, edit the help texts of the commands. -->

This page has the `--help` of every subcommand. [Command line](../guides/cli.md) has examples, and
[Command behavior](cli.md) the exit statuses.
"""


def render_commands() -> str:
    """Return the page, which has one section for each command."""
    context = click.Context(root, info_name="dynamo", terminal_width=88, **root.context_settings)
    return INTRODUCTION + "".join(_sections(context))


def _sections(context: click.Context) -> Iterator[str]:
    level = "#" * max(2, len(context.command_path.split()))
    yield f"\n{level} {context.command_path}\n\n```text\n{context.get_help()}\n```\n"
    if isinstance(group := context.command, click.Group):
        for name in group.list_commands(context):
            command = group.get_command(context, name)
            if command is not None and not command.hidden:
                yield from _sections(click.Context(command, context, name))


if __name__ == "__main__":
    PAGE.write_text(render_commands(), encoding="utf-8")
