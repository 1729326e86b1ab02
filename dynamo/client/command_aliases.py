"""Names that other programs give to verbs of this command."""

from __future__ import annotations

from collections.abc import Iterable

import click

_SAME = {"create": "make", "list": "ls", "revoke": "rm", "delete": "rm"}
"""Other names of verbs in a group. They work as well."""

_SIMILAR = {
    "delete": "rm",
    "get": "cp",
    "list": "ls",
    "mb": "bucket make",
    "put": "cp",
    "rb": "bucket rm",
    "sync": "cp",
}
"""Verbs of other S3 commands, with those of this one that come closest."""


class GroupWithOtherNames(click.Group):
    """A group whose verbs also go by the names that other programs use."""

    def get_command(self, ctx: click.Context, name: str) -> click.Command | None:
        return super().get_command(ctx, _SAME.get(name, name))


def no_such_verb(name: str, known: Iterable[str]) -> str:
    """Return what to say to a user who asked for a verb that does not exist."""
    from difflib import get_close_matches

    close = _SIMILAR.get(name) or next(iter(get_close_matches(name, known, 1)), "")
    advice = (
        f"Did you mean `dynamo {close}`?" if close else ("`dynamo --help` lists all subcommands.")
    )
    return f"There is no subcommand {name!r}. {advice}"
