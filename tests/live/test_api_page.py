"""Tests that the commands in docs/reference/api.md print what the page shows.

`tests/live/test_after_init.py` runs those about keys, and `tests/clients` the generator.
"""

import subprocess
from functools import partial
from pathlib import Path

import pytest
import pytest_twisted
from twisted.internet.threads import deferToThread

from tests.support.processes import ROOT, Cluster
from tests.support.transcripts import Step, find_differences, make_script, read_sections

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.needs("curl")]

ELSEWHERE = ("Authentication", "Generating a client")


@pytest_twisted.ensureDeferred
async def test_the_commands_print_what_the_page_shows(tmp_path: Path) -> None:
    sections = read_sections(ROOT / "docs/reference/api.md")
    assert next(iter(sections)) == "Form API"
    steps = [step for name in sections if name not in ELSEWHERE for step in sections[name]]
    cluster, script = Cluster(tmp_path), make_script(steps)
    for number, node in enumerate(cluster.nodes.values(), 1):
        script = script.replace(f"localhost:800{number}", f"127.0.0.1:{node.api}")
    run = partial(subprocess.run, cwd=tmp_path, capture_output=True, text=True, timeout=120)
    try:
        await cluster.start()
        await cluster.steady()
        done = await deferToThread(run, ["bash", "-c", script])
        assert done.returncode == 0, done.stdout + done.stderr
        assert find_differences(steps, done.stdout) == []
    finally:
        await cluster.close()


def test_transcripts_may_differ_only_in_nodes_and_elisions() -> None:
    shown = '{"id":"…","node":"n1","vector_clocks":{"n1":{"n1":1}},"size":4}'
    step, other_nodes = Step("", shown), shown.replace("n1", "n2").replace("…", "x")
    assert step.is_shown(other_nodes)
    assert not step.is_shown(other_nodes.replace("4", "5"))
    assert not step.is_shown(other_nodes.replace('{"n2":{"n2":1}}', "{}"))
    assert not Step("", "").is_shown("an error")
