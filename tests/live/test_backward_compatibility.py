"""The programs of the last release, and the configuration files of each, work with this one."""

import ast
import re
from inspect import signature
from pathlib import Path
from runpy import run_path
from tempfile import TemporaryDirectory

import pytest
import pytest_twisted
import yaml
from packaging.version import Version
from twisted.internet.threads import deferToThread

from dynamo import __version__
from dynamo.config import build, load
from dynamo.node import makeNode
from tests.support.processes import ROOT, Cluster, free_ports
from tests.support.releases import LAST, RELEASES, Release, each_release, run_python

pytestmark = [pytest.mark.live, pytest.mark.long]

LIST_COMMANDS = """
import click
from dynamo.cli.root import root

def walk(command, words):
    print(words)
    for each in command.params:
        if isinstance(each, click.Option):
            for flag in (*each.opts, *each.secondary_opts):
                print(words, flag, "is a switch" if each.is_flag else "has a value")
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            walk(command.get_command(context, name), f"{words} {name}")

walk(root, "dynamo")
"""


def test_pip_takes_this_release_for_a_newer_one() -> None:
    earlier = run_path(str(LAST.code / "dynamo" / "__init__.py"))["__version__"]
    assert Version(earlier) < Version(__version__)


@each_release(in_ci=RELEASES)
def test_configuration_files_still_load(release: Release) -> None:
    """conf/node.yaml has every key of its release."""
    for name in ("node", "n1", "n2", "n3"):
        path = release.code / "conf" / f"{name}.yaml"
        given = yaml.safe_load(path.read_text())
        assert str(load(path, host_name="host").listen.api) == given["listen"]["api"]


def test_the_demo_keeps_its_flags() -> None:
    def flags(folder: Path) -> set[str]:
        source = (folder / "dynamo/demo/__main__.py").read_text()
        source = re.sub(r".*help=argparse.SUPPRESS.*", "", source)  # No manual shows these.
        return set(re.findall(r'add_argument\(\s*"([\w-]+)"', source))

    assert set() < flags(LAST.code) <= flags(ROOT)


@pytest.mark.parametrize("function", [build, load, makeNode])
def test_the_public_functions_keep_their_arguments(function) -> None:
    sources = "".join(path.read_text() for path in (LAST.code / "dynamo").rglob("*.py"))
    pattern = rf"^def {function.__name__}\((.|\n(?!\n))*?\) -> (Config|Node|IService):"
    parts = ast.walk(ast.parse(f"{re.search(pattern, sources, re.M)[0]} ..."))
    earlier = [each.arg for each in parts if isinstance(each, ast.arg)]
    assert [name for name in signature(function).parameters if name in earlier] == earlier


def list_commands(code: Path) -> list[str]:
    return run_python(code, "-c", LIST_COMMANDS).splitlines()


def test_the_command_keeps_its_subcommands_and_flags() -> None:
    old = list_commands(LAST.code)
    new = list_commands(ROOT)
    assert "dynamo ring leave" in old
    assert set(old) - set(new) == set()


def run_embedded_node(source: str) -> str:
    """Return the output of an example."""
    for usual, free in zip((8001, 7001), free_ports(2), strict=True):
        source = source.replace(f"127.0.0.1:{usual}", f"127.0.0.1:{free}")
    with TemporaryDirectory() as folder:
        return run_python(ROOT, "-c", source, folder)


def test_the_embedded_node_still_runs() -> None:
    program = (LAST.code / "examples" / "embedded_node.py").read_text()
    # This is the changelog's step for a node without keys.
    printed = run_embedded_node(program.replace('"listen":', '"access": "open", "listen":'))
    assert printed.endswith("stored by a program that is its own server")


@pytest_twisted.ensureDeferred
async def test_the_clients_of_the_last_release_work_with_this_node(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, ["n1"], seeds=[])
    url, home = cluster["n1"].url, str(tmp_path)

    def run(*arguments: str) -> str:
        given = {"NODE": url, "DYNAMO_NODE": url, "HOME": home, "XDG_CONFIG_HOME": home}
        return run_python(LAST.code, *arguments, **given)

    try:
        await cluster.start()
        assert await deferToThread(run, "examples/shopping_cart.py", "add", "milk") == "milk"
        assert "alice" in await deferToThread(run, "-m", "dynamo.cli", "ls", "carts")
        assert "n1" in await deferToThread(run, "-m", "dynamo.cli", "status")
    finally:
        await cluster.close()
