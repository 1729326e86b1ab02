"""Tests that the pytest fixture of the guide works in a project of its own."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes import ROOT

pytestmark = [pytest.mark.live, pytest.mark.long]

GUIDE = ROOT / "docs/guides/test-fixture.md"
HANG_S = 300
FURTHER_TEST = """

def test_only_the_key_has_access(s3, tmp_path_factory):
    import json, urllib3

    (conf,) = tmp_path_factory.getbasetemp().glob("dynamo0/node.yaml")
    listen = json.loads(conf.read_text())["listen"]
    s3_url = f"http://{listen['s3']}/uploads/a.txt"
    rest_url = f"http://{listen['api']}/v1/buckets/uploads/objects/a.txt"
    key = {"Authorization": "Bearer test.test-secret"}
    assert urllib3.request("GET", rest_url, headers=key).data == b"hello"
    assert [urllib3.request("GET", url).status for url in (s3_url, rest_url)] == [403, 403]
"""


def run_project(folder: Path, programs: Path) -> subprocess.CompletedProcess[str]:
    """Run the page's tests, with the `dynamo` in `programs`."""
    fixture, test = re.findall(r"^```python\n(.*?)^```$", GUIDE.read_text(), re.M | re.DOTALL)
    (folder / "conftest.py").write_text(fixture)
    (folder / "test_application.py").write_text(test + FURTHER_TEST)
    variables = {
        "PATH": f"{programs}:{os.environ['PATH']}",
        "HOME": str(folder),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "AWS_EC2_METADATA_DISABLED": "true",
        "DYNAMO_BOOTSTRAP_KEY_SECRET": "the secret of another store",
    }
    return subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "--basetemp", folder / "temporary"],
        cwd=folder,
        env=variables,
        capture_output=True,
        text=True,
        check=False,
        timeout=HANG_S,
    )


def write_program(folder: Path, script: str) -> Path:
    (folder / "bin").mkdir()
    (folder / "bin/dynamo").write_text(f"#!/bin/sh\n{script}\n")
    (folder / "bin/dynamo").chmod(0o755)
    return folder / "bin"


def test_the_fixture_starts_a_node_and_stops_it(tmp_path: Path) -> None:
    dynamo = Path(sys.executable).with_name("dynamo")
    programs = write_program(tmp_path, f"echo $$ > '{tmp_path}/pid'; exec '{dynamo}' \"$@\"")
    result = run_project(tmp_path, programs)
    assert (result.returncode, "2 passed" in result.stdout) == (0, True), result.stdout
    assert (tmp_path / "temporary/dynamo0/data/store").is_dir()
    with pytest.raises(ProcessLookupError):
        os.kill(int((tmp_path / "pid").read_text()), 0)


def test_the_fixture_shows_why_a_node_did_not_start(tmp_path: Path) -> None:
    result = run_project(tmp_path, write_program(tmp_path, "echo The port is in use. >&2; exit 1"))
    assert result.returncode == 1
    assert "The node did not become ready." in result.stdout
    assert "The port is in use." in result.stdout
