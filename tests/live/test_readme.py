"""Tests that the commands of the README work as they are printed, with their ports."""

import re
import shutil
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.processes import ROOT
from tests.support.terminals import Network, Terminal
from tests.support.transcripts import Step, find_differences, make_script, read_steps

pytestmark = [
    pytest.mark.live,
    pytest.mark.long,
    pytest.mark.needs("linux", "unshare", "nsenter", "ip", "curl", "make"),
]

BLOCK = re.compile(r"^```(sh|console)\n(.*?)^```$", re.MULTILINE | re.DOTALL)

SYSTEM_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
"""The path of a user who has installed nothing yet."""


def check_out(folder: Path) -> None:
    """Make a checkout in which `make` finds the program installed."""
    shutil.copytree(ROOT / "conf", folder / "conf")
    for name in ("Makefile", "setup.py", "constraints.txt"):
        shutil.copy(ROOT / name, folder)
    # With one link to the whole environment, `make` could reinstall that of the tests.
    (folder / ".venv").mkdir()
    for path in Path(sys.prefix).glob("[!.]*"):
        (folder / ".venv" / path.name).symlink_to(path)
    (folder / ".venv/.installed-node").touch()


def find_steps(text: str) -> list[Step]:
    return [
        step
        for kind, block in BLOCK.findall(text)
        for step in (read_steps(block) if kind == "console" else [Step(block, "…")])
    ]


def follow(terminal: Terminal, steps: list[Step]) -> None:
    (terminal.folder / "home/typed").write_text(make_script(steps))
    assert find_differences(steps, terminal.run("bash typed")) == []


def test_the_commands_of_the_readme_pass_twice_in_a_row(tmp_path: Path) -> None:
    with_demo, with_own_nodes = (ROOT / "README.md").read_text().split("### Start your own nodes")
    start, *requests = find_steps(with_demo)
    assert start.command == "make run\n"
    with ExitStack() as closing:
        terminal = Network(tmp_path, closing).add_machine("laptop", "192.0.2.1")
        check_out(terminal.folder / "home")
        terminal.run(f"export PATH={SYSTEM_PATH} TMPDIR=$HOME")
        for _ in range(2):
            # As in a terminal of its own, the demo is a process group that accepts Ctrl-C.
            terminal.run(": > demo.log; setsid env --default-signal=INT make run > demo.log 2>&1 &")
            terminal.run_until("grep -q 'nodes are up' demo.log || ! kill -0 $!")
            assert "3 nodes are up" in terminal.run("cat demo.log")
            follow(terminal, requests)
            assert "all nodes have stopped" in terminal.run("kill -INT -$!; wait; cat demo.log")

            follow(terminal, find_steps(with_own_nodes))
            terminal.run_until("! ls tmp.*/*.pid")
