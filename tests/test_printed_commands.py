"""Tests that the commands in documents and messages exist, with their options."""

import re
from collections.abc import Iterator
from pathlib import Path

import click

from dynamo.cli.root import root

ROOT = Path(__file__).parent.parent
SOURCES = (
    "README.md",
    "docs/**/*.md",
    "conf/**/*.*",
    "examples/*.*",
    "dynamo/**/*.py",
    "dynamo/**/*.js",
)
COMMAND = re.compile(
    r"""(?m)(?:`|^ {4,}|^\$ |["'](?=dynamo [a-z ]+ --)|=\S+ )dynamo ([a-z][^`"'\n|#;&]*)"""
)


def find_mistakes(line: str) -> Iterator[str]:
    """Yield the verbs and options in a command line that the command lacks."""
    words, context = line.split(), click.Context(root)
    verb: click.Command = root
    while words and isinstance(verb, click.Group) and re.fullmatch("[a-z-]+", words[0]):
        found = verb.get_command(context, word := words.pop(0))
        if found is None:
            yield word
            return
        verb = found
    known = {name for option in verb.params for name in (*option.opts, *option.secondary_opts)}
    if verb.name != "demo" and not isinstance(verb, click.Group):
        yield from set(re.findall(r"(?<!\S)--[a-z0-9-]+", " ".join(words))) - known - {"--help"}


def test_each_printed_command_has_its_subcommands_and_options() -> None:
    paths = [path for pattern in SOURCES for path in ROOT.glob(pattern) if path.is_file()]
    lines = {
        (str(path.relative_to(ROOT)), line)
        for path in paths
        for line in COMMAND.findall(path.read_text(errors="replace"))
    }
    assert len(lines) > 100
    assert [(*each, mistake) for each in sorted(lines) for mistake in find_mistakes(each[1])] == []
