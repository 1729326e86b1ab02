"""`cat`, `rm --dry-run`, paths with s3://, and the question before siblings are discarded."""

from pathlib import Path
from unittest.mock import patch

import pytest

from dynamo.client import Client
from tests.client.test_library import write_siblings
from tests.support.processes import free_ports
from tests.support.scripted_node import ScriptedNode, problem, run_command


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
        "cp ./dir/f photos/dir/",
        "cp - photos/dir/f",
        "cp -r ./dir photos/",
        "cp -r ./dir photos/dir",
        "cp -r . photos/",
    ],
)
def test_a_command_asks_before_it_discards_siblings(store: ScriptedNode, line: str) -> None:
    with patch("dynamo.cli.support.session.sys"):  # Its streams claim to be terminals.
        refused = run_command(*line.split(), url=store.url, input="n\n")
    assert (refused.exit_code, "siblings" in refused.stderr) == (1, True)
    assert "(2 siblings)" in run_command("ls", "-r", "photos", url=store.url).stdout
    script = run_command(*line.split(), url=store.url)
    assert (script.exit_code, "Warning: This " in script.stderr) == (0, True)
    assert "siblings" not in run_command("ls", "-r", "photos", url=store.url).stdout


@pytest.mark.usefixtures("conflict")
@pytest.mark.long
def test_a_copy_next_to_siblings_does_not_ask(store: ScriptedNode) -> None:
    Path("dir/f").rename("dir/g")
    result = run_command("cp", "-r", "./dir", "photos/", url=store.url)
    assert (result.exit_code, "siblings" in result.stderr) == (0, False)


@pytest.mark.usefixtures("conflict")
def test_the_question_about_a_folder_names_its_siblings(store: ScriptedNode) -> None:
    refused = run_command("rm", "-r", "photos/dir", url=store.url)
    assert (refused.exit_code, "1 file with siblings" in refused.stderr) == (2, True)


def test_a_dry_run_lists_each_file_once_and_deletes_none(store: ScriptedNode) -> None:
    store.fill({"a": b"", "d/b": b"", "d/c": b"", "e": b""})
    paths = "s3://photos/a", "photos/d", "photos/d/b"
    result = run_command("rm", "-r", "--dry-run", *paths, url=store.url)
    assert (result.exit_code, result.stdout) == (0, "photos/a\nphotos/d/b\nphotos/d/c\n")
    assert run_command("rm", "-r", "--dry-run", "photos/none", url=store.url).exit_code == 3
    assert store.requests("DELETE") == []


def test_a_script_can_list_print_and_choose_a_sibling(store: ScriptedNode, conflict: str) -> None:
    file = "photos/dir/f"
    assert conflict in run_command("versions", file, url=store.url).stdout
    refused = run_command("cat", file, url=store.url)
    assert (refused.exit_code, refused.stdout, conflict in refused.stderr) == (1, "", True)
    assert run_command("cat", file, "--version", conflict, url=store.url).stdout == "a"
    assert run_command("cp", file, file, "--version", conflict, url=store.url).exit_code == 0
    assert run_command("cat", file, f"s3://{file}", url=store.url).stdout == "aa"


def test_paths_may_begin_with_s3(store: ScriptedNode) -> None:
    Path("f").write_text("text")
    for line in (
        "bucket make s3://new",
        "cp f s3://new",
        "cp s3://new/f s3://photos/g",
        "ls s3://",
        "ls s3://new",
        "bucket show s3://new/",
        "rm s3://new/f",
        "bucket rm s3://new --yes",
    ):
        assert run_command(*line.split(), url=store.url).exit_code == 0, line
    assert run_command("rm", "-ry", "s3://", url=store.url).exit_code == 2
    assert store.files() == {"g": b"text"}


def test_wait_does_not_advise_starting_a_node_that_may_be_starting() -> None:
    result = run_command("wait", "--timeout", "1", url=f"127.0.0.1:{free_ports(1)[0]}")
    assert result.stderr.splitlines()[0].endswith("(connection refused). It may still be starting.")


def test_a_file_that_cannot_be_read_can_be_replaced(store: ScriptedNode) -> None:
    store.fill({"f": b"old"})
    copy, unreadable = ("cp", "-", "photos/f"), problem(503, "quorum_not_met", "No.")
    store.prepare("GET /v1/buckets/photos/objects/f", unreadable)
    assert run_command(*copy, url=store.url).exit_code == 0
    store.prepare("GET /v1/buckets/photos/objects", unreadable)
    assert "cannot be checked for siblings" in run_command(*copy, url=store.url).stderr
    assert run_command(*copy, "--yes", url=store.url, input="new").exit_code == 0
    assert store.files() == {"f": b"new"}


@pytest.mark.usefixtures("conflict")
@pytest.mark.parametrize("line", ["rm photos/dir/f", "rm -r photos/dir", "cp - photos/dir/f"])
def test_yes_does_not_hide_the_warning_about_siblings(store: ScriptedNode, line: str) -> None:
    result = run_command(*line.split(), "--yes", "--json", url=store.url, input="new")
    assert (result.exit_code, "siblings" in result.stderr) == (0, True)
