"""The list of subcommands in `dynamo --help`."""

import click
import pytest

from dynamo.cli.root import root
from dynamo.cli.summaries import SUMMARIES
from tests.support.scripted_node import run_command


def test_the_summaries_are_those_of_the_subcommands() -> None:
    ctx = click.Context(root)
    subcommands = {name: root.get_command(ctx, name) for name in root.list_commands(ctx)}
    summaries = {name: each and each.get_short_help_str(70) for name, each in subcommands.items()}
    assert summaries == SUMMARIES


def test_the_help_imports_no_subcommand(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(type(root), "get_command")
    assert SUMMARIES["ls"] in run_command("--help").stdout


def test_the_help_begins_with_the_first_steps() -> None:
    text = run_command("--help").stdout
    landmarks = ["dynamo demo", "dynamo cp", "Getting started:", "Files:", "Monitoring:"]
    assert sorted(landmarks, key=text.index) == landmarks
