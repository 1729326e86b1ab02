"""A new script of the console is checked without being listed, and CI cannot skip that."""

import subprocess
import sys

import pytest

from tests.support.sources import ROOT
from tools.javascript.__main__ import STATIC, Unavailable, check, install, list_unchecked

pytestmark = pytest.mark.long

FAULTY = "export const twice = number => 2 * numbr;\n"


@pytest.mark.parametrize("checker", ["eslint", "tsc"])
def test_only_a_new_script_is_checked(checker, tmp_path, capsys):
    try:
        install()
    except Unavailable as error:
        pytest.skip(f"{checker} is not installed: {error}")
    (tmp_path / list_unchecked()[0]).write_text(FAULTY)
    (tmp_path / "new.js").write_text(f'import "./{list_unchecked()[0]}";\n{FAULTY}')
    assert check(checker, tmp_path) != 0
    report = capsys.readouterr().out
    assert [name for name in ("new.js", list_unchecked()[0]) if name in report] == ["new.js"]


def test_a_new_script_cannot_take_the_name_of_a_deleted_one():
    assert [name for name in list_unchecked() if not (ROOT / STATIC / name).exists()] == []


@pytest.mark.parametrize(("ci", "status"), [("", 0), ("true", 1)])
def test_without_node_the_check_is_skipped_except_in_ci(ci, status, tmp_path):
    done = subprocess.run(
        [sys.executable, "-m", "tools.javascript", "tsc"],
        cwd=ROOT,
        env={"PATH": str(tmp_path), "CI": ci},
        capture_output=True,
        text=True,
    )
    assert (done.returncode, "needs Node.js 26" in done.stderr) == (status, True)
