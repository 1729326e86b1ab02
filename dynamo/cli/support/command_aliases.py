"""Subcommand aliases and suggestions for users of other S3 tools."""

from collections.abc import Container, Iterable
lazy from difflib import get_close_matches

import click

_SYNONYMS = {"ls": "list", "list": "ls", "rm": "remove", "remove": "rm"}
"""Names that are interchangeable in every group."""

_SUGGESTIONS = {
    "delete": "rm",
    "get": "cp",
    "mb": "bucket make",
    "move": "mv",
    "put": "cp",
    "rb": "bucket rm",
    "rename": "mv",
    "sync": "cp",
    "upload": "cp",
}
"""Subcommands of other S3 tools, and the closest equivalent to suggest."""


def resolve_synonym(name: str, command_names: Container[str]) -> str:
    """Return the name under which a group has the subcommand `name`."""
    return name if name in command_names else _SYNONYMS.get(name, name)


class AliasGroup(click.Group):
    """A click group that also accepts aliases, such as `list` for `ls`."""

    def get_command(self, ctx: click.Context, name: str) -> click.Command | None:
        return super().get_command(ctx, resolve_synonym(name, self.commands))


def unknown_command_message(name: str, command_names: Iterable[str]) -> str:
    """Return the error message for an unknown subcommand, with a suggestion."""
    suggestion = _SUGGESTIONS.get(name) or next(iter(get_close_matches(name, command_names, 1)), "")
    advice = (
        f"Did you mean `dynamo {suggestion}`?"
        if suggestion
        else ("`dynamo --help` lists all subcommands.")
    )
    return f"There is no subcommand {name!r}. {advice}"
