"""Test the fire drill in `examples/`, with real nodes and the real command."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes import ROOT, free_ports

pytestmark = [pytest.mark.live, pytest.mark.long]


def test_destroyed_site_is_fully_restored_from_the_second(tmp_path: Path) -> None:
    ports = [str(port) for port in free_ports(6)]
    done = subprocess.run(
        ["sh", str(ROOT / "examples" / "second_site.sh")],
        env={
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
            "HOME": str(tmp_path),
            "FIRST": " ".join(ports[:3]),
            "SECOND": " ".join(ports[3:]),
        },
        capture_output=True,
        text=True,
        check=False,
        timeout=240,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "Compared 3 files. All are equal." in done.stderr
    during, _, rebuilt = done.stdout.partition("4. The first site")
    assert "the contract\n" in during
    assert "contract.txt" in rebuilt
    assert "insurance.txt" in rebuilt
    assert "draft.txt" not in rebuilt
    assert "deleted" in rebuilt
