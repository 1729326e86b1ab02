"""`cat`, `rm --dry-run`, paths with s3://, and the question before siblings are discarded."""

from __future__ import annotations

from pathlib import Path

import pytest

from dynamo.client import Client
from tests.client.test_library import write_siblings
from tests.support.scripted_node import ScriptedNode, run_command


@pytest.fixture
def conflict(store: ScriptedNode) -> str:
    """Give photos/dir/f two siblings, and return the id of one. Create ./dir/f."""
    Path("dir").mkdir()
    Path("dir/f").write_text("new")
    with Client(store.url) as client:
        write_siblings(client, "dir/f", b"a", b"b")
        return client.get("photos", "dir/f").siblings[1].version


@pytest.mark.usefixtures("conflict")
@pytest.mark.parametrize(
    "line",
    [
        "rm photos/dir/f",
        "rm -r photos/dir",
        "cp ./dir/f photos/dir/",
        "cp - photos/dir/f",
        "cp -r ./dir photos/",
        "cp -r ./dir photos/dir",
        "cp -r . photos/",
    ],
)
def test_a_command_asks_before_it_discards_siblings(store: ScriptedNode, line: str) -> None:
    refused = run_command(*line.split(), url=store.url)
    assert (refused.exit_code, "siblings" in refused.stderr) == (2, True)
    assert "(2 siblings)" in run_command("ls", "-r", "photos", url=store.url).stdout
    assert run_command(*line.split(), "--yes", url=store.url).exit_code == 0
    assert "siblings" not in run_command("ls", "-r", "photos", url=store.url).stdout


@pytest.mark.usefixtures("conflict")
def test_a_copy_next_to_siblings_does_not_ask(store: ScriptedNode) -> None:
    Path("dir/f").rename("dir/g")
    assert run_command("cp", "-r", "./dir", "photos/", url=store.url).exit_code == 0


def test_a_dry_run_lists_each_file_once_and_deletes_none(store: ScriptedNode) -> None:
    store.fill({"a": b"", "d/b": b"", "d/c": b"", "e": b""})
    paths = "s3://photos/a", "photos/d", "photos/d/b"
    result = run_command("rm", "-r", "--dry-run", *paths, url=store.url)
    assert (result.exit_code, result.stdout) == (0, "photos/a\nphotos/d/b\nphotos/d/c\n")
    assert run_command("rm", "-r", "--dry-run", "photos/none", url=store.url).exit_code == 3
    assert store.requests("DELETE") == []
