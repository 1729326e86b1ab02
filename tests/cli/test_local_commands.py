"""Tests of the local subcommands: unit, completion, demo, and parts of doctor."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from dynamo.cli.setup.unit import quote_for_systemd
from tests.support.scripted_node import Reply, ScriptedNode, problem, run_command

PATIENT = """
from dynamo.cli import main
from dynamo.cli.support import completion
completion.READ_TIMEOUT_S = 60
main()
"""
"""The command, without the short timeout of completion, which a busy machine would exceed."""

LIGHT = """
import sys
from dynamo.cli.root import root
from dynamo.cli.commands import status
heavy = {"twisted", "rich", "blake3", "yaml", "lmdb"} & set(sys.modules)
light = ("dynamo.cli", "dynamo.client", "dynamo.text", "dynamo.features")
light += ("dynamo.api", "dynamo.common")
others = {m for m in sys.modules if m.startswith("dynamo.") and not m.startswith(light)}
sys.exit(" ".join(heavy | others) or None)
"""


def test_the_command_imports_neither_twisted_nor_the_node() -> None:
    """It has to start quickly, also on a busy machine."""
    done = subprocess.run(
        [sys.executable, "-c", LIGHT], capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")


def test_the_unit_names_this_installation() -> None:
    result = run_command("unit", "--conf", "/srv/node.yaml")
    twistd = Path(sys.executable).with_name("twistd")
    line = f"ExecStart={twistd} -n --pidfile= dynamo --conf /srv/node.yaml"
    assert line in result.stdout.splitlines()
    assert "Type=notify" in result.stdout.splitlines()


def test_the_unit_keeps_trying_after_a_failed_start() -> None:
    unit_section, service_section = run_command("unit").stdout.split("[Service]")
    assert "StartLimitIntervalSec=0" in unit_section.splitlines()
    assert {"Restart=on-failure", "RestartSec=5"} <= set(service_section.splitlines())


@pytest.mark.parametrize(
    ("path", "word"),
    [("/a/b", "/a/b"), ("/a b", '"/a b"'), ("/50%$x", "/50%%$$x"), ('/a"b\\c', '"/a\\"b\\\\c"')],
)
def test_paths_in_the_unit_are_quoted(path: str, word: str) -> None:
    assert quote_for_systemd(path) == word


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_there_is_a_script_for_each_shell(shell: str) -> None:
    result = run_command("completion", shell)
    assert result.exit_code == 0
    assert "_DYNAMO_COMPLETE" in result.stdout
    assert ("compopt -o nospace" in result.stdout) == (shell == "bash")


def complete(store: ScriptedNode, words: str) -> list[str]:
    """Return what a shell gets to complete the last word."""
    env = {
        **os.environ,
        "DYNAMO_NODE": store.url,
        "_DYNAMO_COMPLETE": "bash_complete",
        "COMP_WORDS": words,
        "COMP_CWORD": str(words.count(" ")),
    }
    command = [sys.executable, "-c", PATIENT]
    told = subprocess.run(command, env=env, capture_output=True, text=True, check=True).stdout
    return [line.removeprefix("plain,") for line in told.splitlines() if line]


@pytest.mark.long
def test_names_from_the_cluster_complete_a_line(store: ScriptedNode) -> None:
    store.fill({}, "music")
    store.fill({"2026/cat": b"", "2027": b"", "2026/$(reboot)": b"", "2026/a b": b""})
    assert complete(store, "dynamo where ph") == ["photos/"]
    assert complete(store, "dynamo where photos/20") == ["photos/2027", "photos/2026/"]
    # A shell would run the command in the name of a file.
    assert complete(store, "dynamo rm photos/2026/") == ["photos/2026/cat"]
    assert complete(store, "dynamo ring leave n") == ["n1"]
    assert complete(store, "dynamo ring leave x") == []


@pytest.mark.long
def test_files_on_this_machine_complete_a_copy(store: ScriptedNode) -> None:
    """The shell itself looks for them."""
    assert complete(store, "dynamo cp ph") == ["file,ph", "photos/"]
    assert complete(store, "dynamo cp ./ph") == ["file,./ph"]


def test_a_missing_login_is_no_fault_of_the_configuration(store: ScriptedNode) -> None:
    port = store.url.rpartition(":")[2]
    listen = f"listen: {{api: '127.0.0.1:{port}', cluster: '127.0.0.1:1'}}"
    Path("node.yaml").write_text(f"{listen}\nnode: {{name: n1}}")
    refusal = problem(403, "no_credentials", "You need the admin token to do this.")
    store.prepare("GET /v1/cluster", refusal)
    result = run_command("doctor", "--conf", "node.yaml", url=store.url)
    assert result.exit_code == 4
    assert result.stdout.startswith("note  Only this machine was checked, not the cluster.")
    assert "ok    node.yaml is valid." in result.stdout


def test_a_node_that_hides_its_name_counts_as_running(store: ScriptedNode) -> None:
    port = store.url.rpartition(":")[2]
    listen = f"listen: {{api: '127.0.0.1:{port}', cluster: '127.0.0.1:1'}}"
    Path("node.yaml").write_text(f"{listen}\nnode: {{name: n1}}")
    store.prepare("GET /healthz", Reply(200, {"status": "up"}))
    result = run_command("doctor", "--conf", "node.yaml", url=store.url)
    assert f"ok    n1 is running on 127.0.0.1:{port}." in result.stdout


def test_the_doctor_checks_a_configuration(store: ScriptedNode) -> None:
    conf, port = Path("node.yaml"), store.url.rpartition(":")[2]
    conf.write_text(
        f"listen: {{api: '127.0.0.1:{port}', cluster: '127.0.0.1:1'}}\nnode: {{name: n1}}"
    )
    result = run_command("doctor", "--conf", "node.yaml", url=store.url)
    assert result.exit_code == 0
    assert f"ok    n1 is running on 127.0.0.1:{port}." in result.stdout
    conf.write_text("listen: {api: 8001, cluster: '127.0.0.1:1'}")
    result = run_command("doctor", "--conf", "node.yaml", url=store.url)
    assert result.exit_code == 11
    assert "bad   node.yaml, line 1: listen.api" in result.stdout
    conf.write_text(
        f"listen: {{api: '127.0.0.1:{port}', cluster: '127.0.0.1:1'}}\n"
        "node: {name: other}\ncluster: {seeds: ['127.0.0.1:2']}"
    )
    result = run_command("doctor", "--conf", "node.yaml", url=store.url)
    assert "is in use by another process" in result.stdout
