"""`make test` tries the same examples everywhere, and `make explore` new ones."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
PROBE = """
import importlib, os
from hypothesis import given, settings, strategies as st

importlib.import_module(os.environ["IMPORTED"])

@settings(max_examples=200)
@given(st.integers(), st.text())
def test_probe(number, text):
    print("example", number, ascii(text))
"""


def draw(folder, *options, **variables):
    """Return the examples that a property test gets in a process of its own."""
    (folder / "test_probe.py").write_text(PROBE)
    environ = {name: value for name, value in os.environ.items() if name != "CI"}
    environ |= {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "IMPORTED": "os"}
    plugins = ["-p", "_hypothesis_pytestplugin", "-p", "tests.conftest"]
    command = [sys.executable, "-m", "pytest", "-s", *plugins, *options]
    output = subprocess.check_output(command, cwd=folder, env=environ | variables, text=True)
    return [line for line in output.splitlines() if "example " in line]


@pytest.mark.long
def test_only_exploration_draws_new_examples(tmp_path):
    usual = draw(tmp_path)
    assert len(usual) == 200
    assert draw(tmp_path, CI="1", PYTHONHASHSEED="7", IMPORTED="dynamo.errors") == usual
    assert draw(tmp_path, "--hypothesis-profile=all", CI="1") != usual
