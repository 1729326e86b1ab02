"""Generates the manual's command reference from the `--help` of every subcommand."""

from __future__ import annotations

from collections.abc import Iterator

import click

from dynamo.cli.root import root


def render_commands() -> str:
    """Return one Markdown section for each command."""
    return "".join(_sections(click.Context(root, info_name="dynamo", terminal_width=88)))


def _sections(context: click.Context) -> Iterator[str]:
    level = "#" * max(2, len(context.command_path.split()))
    yield f"\n{level} {context.command_path}\n\n```text\n{context.get_help()}\n```\n"
    if isinstance(group := context.command, click.Group):
        for name in group.list_commands(context):
            command = group.get_command(context, name)
            if command is not None and not command.hidden:
                yield from _sections(click.Context(command, context, name))
