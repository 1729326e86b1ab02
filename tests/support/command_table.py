"""The table of all verbs in docs/guides/cli.md, made from the command itself.

After a change of the command, bring it up to date with

    python -m tests.support.command_table
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import click

from dynamo.cli.root import root

PAGE = Path(__file__).parents[2] / "docs/guides/cli.md"
START = "<!-- The next lines are made by python -m tests.support.command_table -->\n"
END = "<!-- The end of these lines -->\n"
COMMON = frozenset(("--json", "--node", "--yes", "--help"))
"""Options that the page describes for all verbs."""


def verbs(group: click.Group, parent: click.Context) -> Iterator[tuple[str, click.Command]]:
    """Yield each verb with its usage, such as `dynamo where BUCKET/KEY`."""
    for name in group.list_commands(parent):
        verb = group.get_command(parent, name)
        assert verb is not None
        ctx = click.Context(verb, parent, name)
        if isinstance(verb, click.Group):
            yield from verbs(verb, ctx)
        elif not verb.hidden:
            pieces = verb.collect_usage_pieces(ctx)
            words = [piece for piece in pieces if piece != "[OPTIONS]"]
            yield " ".join((ctx.command_path, *words)), verb


def options(verb: click.Command) -> str:
    """Return a verb's own options, each under its long name."""
    found = []
    for option in verb.params:
        name = max(option.opts, key=len)
        if isinstance(option, click.Option) and name not in COMMON and not option.hidden:
            value = "" if option.is_flag else f" {_value(option, verb)}"
            found.append(f"`{name}{value}`")
    return ", ".join(found)


def _value(option: click.Option, verb: click.Command) -> str:
    if isinstance(option.type, click.Choice):
        return "/".join(option.type.choices)
    return option.make_metavar(click.Context(verb)).strip("<>").partition(" ")[0]


def table() -> str:
    """Return the table in Markdown."""
    rows = ["| verb | what it does | options |", "| --- | --- | --- |"]
    for usage, verb in verbs(root, click.Context(root, info_name="dynamo")):
        about = verb.get_short_help_str(limit=200).removesuffix(".")
        rows.append(f"| `{usage.replace('|', '/')}` | {about} | {options(verb)} |")
    return "\n".join(rows) + "\n"


def parts() -> tuple[str, str, str]:
    """Return the page in three parts: the text before the table, the table, and the rest."""
    before, _, rest = PAGE.read_text().partition(START)
    present, _, after = rest.partition(END)
    return before + START, present, END + after


if __name__ == "__main__":
    before, _, after = parts()
    PAGE.write_text(before + table() + after)
