"""The root command: global options and the table of subcommands."""

import os
from importlib import import_module
from typing import IO, Any

import click

from dynamo import __version__
from dynamo.cli.summaries import SUMMARIES
from dynamo.cli.support.command_aliases import resolve_synonym, unknown_command_message
from dynamo.client.failure import Failure
lazy from dynamo.cli.support.session import Session

SECTIONS = {
    "Getting started": ("demo", "init", "login", "bucket", "connect"),
    "Files": ("ls", "cat", "cp", "mv", "rm", "du", "versions", "restore", "link", "uploads"),
    "Monitoring": ("status", "doctor", "watch", "top", "trace", "audit", "where"),
    "Object lock": ("retention", "legal-hold"),
    "Configuration": ("apply",),
    "Backup and replication": ("backup", "snapshot", "mirror", "remote", "aside", "migrate"),
    "Events": ("webhook",),
    "Access": ("key", "issuer", "token", "secret"),
    "Nodes": ("start", "invite", "expand", "merge", "unit"),
    "Maintenance": ("ring", "disk", "rebuild", "scrub", "orphans", "wait"),
    "Shell": ("completion",),
}
"""The subcommands by help section. `ls` is `dynamo.cli.commands.ls.command`."""

SETUP = ("init", "start", "invite", "expand", "unit", "demo")
"""The subcommands that are in `dynamo.cli.setup` instead."""

EXTENSIONS = {
    "bucket": "dynamo.cli.commands.bucket_protection",
    "key": "dynamo.cli.keys.trust",
    "ring": "dynamo.cli.commands.ring_replace",
}
"""The modules whose `SUBCOMMANDS` join the group of another module."""


class CommandFailed(click.ClickException):
    """A `Failure` in the form that click prints and exits with."""

    def __init__(self, failure: Failure) -> None:
        super().__init__(failure.message)
        self.failure = failure
        self.exit_code = failure.exit_code  # type: ignore[misc]  # Click reads it from the instance.

    def show(self, file: IO[Any] | None = None) -> None:
        if self.failure.document:
            click.echo(self.failure.document)
        click.echo(self.message, file=file, err=file is None)


class MainCommand(click.Command):
    """The outermost command of a program, which hands each `Failure` to click."""

    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except Failure as failure:
            raise CommandFailed(failure) from failure


class LazyGroup(MainCommand, click.Group):
    """A click group that imports its subcommands lazily."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return [name for names in SECTIONS.values() for name in names]

    def get_command(self, ctx: click.Context, name: str) -> click.Command | None:
        name = resolve_synonym(name, self.list_commands(ctx))
        if name not in self.list_commands(ctx):
            return None
        package = "dynamo.cli.setup" if name in SETUP else "dynamo.cli.commands"
        subcommand: click.Command = import_module(f"{package}.{name.replace('-', '_')}").command
        if name in EXTENSIONS and isinstance(subcommand, click.Group):
            for extension in import_module(EXTENSIONS[name]).SUBCOMMANDS:
                subcommand.add_command(extension)
        return subcommand

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        command_names = self.list_commands(ctx)
        if (
            resolve_synonym(args[0], command_names) not in command_names
            and not args[0].startswith("-")
            and not ctx.resilient_parsing
        ):
            raise click.UsageError(unknown_command_message(args[0], command_names), ctx)
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        for section, names in SECTIONS.items():
            with formatter.section(section):
                formatter.write_dl([(name.ljust(10), SUMMARIES[name]) for name in names])


@click.group(cls=LazyGroup, context_settings={"help_option_names": ["-h", "--help"]})
@click.option(
    "--node",
    metavar="URL",
    help="The node to connect to. Every subcommand also accepts this option.",
)
@click.version_option(__version__, message="%(version)s")
@click.pass_context
def root(ctx: click.Context, node: str | None) -> None:
    """Use and administer a dynamo cluster.

    \b
        dynamo demo                      try a cluster on this machine
        dynamo login URL                 or use an existing one
        dynamo bucket make photos --s3   create a bucket
        dynamo cp cat.jpg photos/        store a file
        dynamo ls photos                 list the files
        dynamo cp --help                 learn more about a command

    Files are named BUCKET/KEY, such as photos/2026/cat.jpg. The command connects to the node given
    by --node, DYNAMO_NODE or `dynamo login`, or else to the local node. If that node is down, it
    fails over to another member.
    """
    if os.environ.get("NO_COLOR"):
        ctx.color = False
    session = ctx.ensure_object(Session)
    session.node = node or session.node
