"""Tests of the verbs for new nodes: init and invite."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from dynamo.config import Address, load, seed_inquiry
from tests.support.fake_store import run_command

SECRET = "wJalrXUtnFEMI7MDENGbPxRfiCYEXAMPLEKEY1234567"


@pytest.fixture(autouse=True)
def answers(monkeypatch: pytest.MonkeyPatch) -> dict[str, tuple[int, bytes]]:
    """Return the answers of nodes to a stranger, by path. No request leaves this process."""
    told: dict[str, tuple[int, bytes]] = {}
    monkeypatch.setattr(seed_inquiry, "_get", lambda _, path: told.get(path, (None, b"")))
    return told


def init(*args: str) -> str:
    """Configure a node without starting it. Return what went wrong."""
    result = run_command("init", "--no-start", "--address", "192.0.2.1", *args)
    return "" if result.exit_code == 0 else result.stderr


def test_the_first_node_is_configured_for_other_machines() -> None:
    assert init("--name", "n1", "--set", "node.zone=rack 2", "--set", "replication.n=2") == ""
    config = load("node.yaml", host_name="host")
    assert (config.node.name, config.node.zone, config.replication.n) == ("n1", "rack 2", 2)
    assert config.listen.api == Address("0.0.0.0", 8001)
    assert config.advertise.cluster == Address("192.0.2.1", 7001)
    assert config.cluster.seeds == ()


def test_a_setting_may_be_in_no_section_or_in_an_inner_one() -> None:
    """It may also come from the environment."""
    assert init("--set", "access=open", "--set", "cluster.tls.ca=ca.pem") == ""
    config = load("node.yaml", host_name="host")
    assert (config.access, config.cluster.tls.ca) == ("open", Path("ca.pem").absolute())
    environ = {"DYNAMO_CLUSTER_TLS_CA": "/other.pem"}
    files = load("node.yaml", host_name="host", environ=environ).cluster.tls
    assert files.ca == Path("/other.pem")


def test_a_machine_without_a_network_keeps_to_itself() -> None:
    result = run_command("init", "--no-start", "--address", "127.0.0.1")
    assert result.exit_code == 0
    config = load("node.yaml", host_name="host")
    assert (config.is_exposed, config.listen.cluster.is_loopback) == (False, True)


def test_a_node_that_joins_keeps_the_secret_in_its_data(monkeypatch: pytest.MonkeyPatch) -> None:
    """It is not in the configuration, which others may read."""
    result = run_command("init", "--address", "192.0.2.1", "--join", "192.0.2.2:7001")
    assert result.stderr.startswith("To join, a node needs the secret of the cluster.")
    monkeypatch.setenv("DYNAMO_CLUSTER_SECRET", SECRET)
    assert init("--join", "192.0.2.2:7001", "--name", "n2") == ""
    assert SECRET not in Path("node.yaml").read_text()
    monkeypatch.delenv("DYNAMO_CLUSTER_SECRET")
    invited = shlex.split(run_command("invite").stdout)
    assert invited == [
        f"DYNAMO_CLUSTER_SECRET={SECRET}",
        *("dynamo", "init", "--join", "192.0.2.1:7001"),
    ]


def test_a_secret_is_only_asked_for_if_other_machines_take_part() -> None:
    assert init("--address", "127.0.0.2", "--join", "127.0.0.1:7001") == ""


def test_the_first_node_takes_the_secret_that_it_is_given(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DYNAMO_CLUSTER_SECRET", SECRET)
    assert init() == ""
    monkeypatch.delenv("DYNAMO_CLUSTER_SECRET")
    assert SECRET in run_command("invite").stdout


def test_the_configuration_can_be_in_a_new_folder() -> None:
    assert init("--name", "n1", "--conf", "etc/dynamo/node.yaml") == ""
    assert load("etc/dynamo/node.yaml", host_name="host").node.name == "n1"


def test_a_configuration_is_never_replaced() -> None:
    assert init() == ""
    assert "node.yaml exists already. This command starts its node:" in init("--name", "other")


@pytest.mark.parametrize(
    ("args", "why"),
    [
        (("--set", "zone=z"), "is no setting. Write it like node.zone=rack2"),
        (("--set", "node.zone="), "node.zone"),
        (("--set", "node.name.first=a"), "name has no keys"),
        (("--set", "node.data_dir=/dev/null/data"), "is not a folder"),
        (("--set", "node.colour=red"), "node.colour: is not a key"),
    ],
)
def test_a_wrong_setting_writes_nothing(args: tuple[str, ...], why: str) -> None:
    assert why in init(*args)
    assert not Path("node.yaml").exists()


def test_only_a_node_that_others_can_reach_invites_them() -> None:
    assert "--conf" in run_command("invite").stderr
    run_command("init", "--no-start", "--address", "127.0.0.1")
    assert "Other machines cannot reach 127.0.0.1:7001" in run_command("invite").stderr


def test_a_cluster_without_a_secret_is_joined_without_one(answers) -> None:
    answers["/peer/hello"] = 200, b'{"cluster_name": "demo", "api": "192.0.2.2:8001"}'
    assert "needs the secret" in init("--join", "192.0.2.2:7001", "--set", "cluster.name=other")
    assert init("--join", "192.0.2.2:7001") == ""
    assert run_command("invite").stdout == "dynamo init --join 192.0.2.1:7001\n"
    answers["/peer/hello"] = 401, b"{}"
    assert "with its DYNAMO_ variables" in run_command("invite").stderr


def test_a_former_secret_is_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without it, nobody could read the files that are encrypted."""
    for conf, secret in (("a.yaml", SECRET), ("b.yaml", SECRET[::-1])):
        monkeypatch.setenv("DYNAMO_CLUSTER_SECRET", secret)
        assert init("--name", "n1", "--conf", conf) == ""
    assert Path("data/n1/secrets/cluster.1").read_text() == f"{SECRET}\n"


def test_names_stay_as_typed_and_a_file_with_a_secret_is_private() -> None:
    assert init("--set", "node.zone=007", "--set", f"cluster.secret={SECRET}") == ""
    assert load("node.yaml", host_name="host").node.zone == "007"
    assert Path("node.yaml").stat().st_mode & 0o077 == 0
