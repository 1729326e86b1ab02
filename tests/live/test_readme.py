"""Tests that the commands of the README work as they are printed, with their ports."""

from __future__ import annotations

import re
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.machines import Machine
from tests.support.processes import ROOT
from tests.support.transcripts import Step, find_differences, make_script, read_steps

pytestmark = [
    pytest.mark.live,
    pytest.mark.long,
    pytest.mark.needs("linux", "unshare", "nsenter", "ip", "curl"),
]

BLOCK = re.compile(r"^```(sh|console)\n(.*?)^```$", re.MULTILINE | re.DOTALL)

SYSTEM_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
"""The path of a user who has installed nothing yet."""


def test_manual_three_node_setup_matches_the_readme(tmp_path: Path) -> None:
    steps = [
        step
        for kind, block in BLOCK.findall((ROOT / "README.md").read_text())
        for step in (read_steps(block) if kind == "console" else [Step(block, "…")])
    ]
    assert sum("-F " in step.command for step in steps) == 5
    with ExitStack() as closing:
        try:
            machine = Machine(tmp_path / "checkout", None, closing)
            machine.run("ip link set lo up")
        except (AssertionError, FileNotFoundError) as error:
            pytest.skip(f"this machine cannot have networks of its own: {error}")
        (machine.folder / ".venv").symlink_to(sys.prefix)
        (machine.folder / "typed").write_text(make_script(steps))
        machine.env |= {"PATH": SYSTEM_PATH, "TMPDIR": str(tmp_path), "HOME": str(tmp_path)}
        # With process ids of its own, no node outlives the script.
        printed = machine.run("exec unshare --pid --kill-child bash typed", seconds=120)
    assert find_differences(steps, printed) == []
    assert "milk eggs" in printed, "the Python client has updated the cart"
    assert "s3: 127.0.0.1:9001" in printed, "what boto3 has stored is read through another node"
