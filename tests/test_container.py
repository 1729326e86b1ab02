"""Tests that the files for containers fit together. tests/deploy starts them."""

import os
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from dynamo.config import Address, Config, load
from dynamo.config.container import MARKER_VARIABLE
from dynamo.features.multicore.supervisor import STOP_S

ROOT = Path(__file__).parent.parent
DOCKERFILE = (ROOT / "Dockerfile").read_text()
ALL: dict[str, dict[str, Any]] = yaml.safe_load((ROOT / "compose.yaml").read_text())["services"]
SERVICES = {name: service for name, service in ALL.items() if "hostname" in service}


def config_of(service: dict[str, Any], folder: Path) -> Config:
    """Return the configuration of a node in compose.yaml, with the defaults of the Dockerfile."""
    host = service["hostname"]
    assert f" {MARKER_VARIABLE}=1" in DOCKERFILE
    secret = folder / "cluster"
    secret.write_text("the content of /secrets/cluster")
    environ = {
        "DYNAMO_NODE_DATA_DIR": str(folder),
        MARKER_VARIABLE: "1",
        **service["environment"],
    }
    assert environ["DYNAMO_CLUSTER_SECRET_FILE"] == "/secrets/cluster"
    environ["DYNAMO_CLUSTER_SECRET_FILE"] = str(secret)
    return load(ROOT / "conf" / "container.yaml", host_name=host, environ=environ)


def test_the_nodes_in_compose_yaml_find_each_other(tmp_path: Path) -> None:
    """Other containers reach a node by the name of its service."""
    configs = [config_of(service, tmp_path) for service in SERVICES.values()]
    assert len(configs) == 3
    assert [config.node.name for config in configs] == list(SERVICES)
    for name, config in zip(SERVICES, configs, strict=True):
        assert config.advertise.cluster == Address(name, config.listen.cluster.port)
        assert config.advertise.s3 == Address(name, 9001)
        assert config.cluster.seeds == tuple(c.advertise.cluster for c in configs)
        assert config.access == "open"


def test_the_nodes_in_compose_yaml_find_the_secret_that_was_made_for_them() -> None:
    made = ALL["secret"]
    assert "> /secrets/cluster" in made["command"][-1]
    for service in SERVICES.values():
        assert "secrets:/secrets:ro" in service["volumes"]
        assert service["depends_on"] == {"secret": {"condition": "service_completed_successfully"}}
    assert made["volumes"] == ["secrets:/secrets", {"type": "tmpfs", "target": "/data"}]


def test_one_service_builds_the_image_and_none_pulls_it() -> None:
    """Builds of one tag collide, and a registry's image of that name is a stranger's."""
    assert [name for name, service in ALL.items() if "build" in service] == ["secret"]
    assert {(s["image"], s["pull_policy"]) for s in ALL.values()} == {("dynamo-node", "never")}


def test_a_container_has_the_time_that_its_node_needs_to_stop(tmp_path: Path) -> None:
    limits = config_of(SERVICES["n1"], tmp_path).limits
    assert limits.shutdown_delay >= 5
    several = yaml.safe_load((ROOT / "conf/compose/compose.yaml").read_text())["services"]
    disks = yaml.safe_load((ROOT / "conf/compose/disks/compose.yaml").read_text())
    for service in (*SERVICES.values(), *several.values(), disks["x-node"]):
        minutes = int(service["stop_grace_period"].removesuffix("m"))
        assert 60 * minutes > limits.shutdown_delay + limits.shutdown_grace + STOP_S


DOCKER = """#!/bin/sh
case "$2" in
    config) printf '%s\\n' n2 secret n1 balancer n3 ;;
    ps) printf '%s\\n' $RUNNING ;;
    up) echo "up $6" ;;
    exec) echo wait; test "$4" != "$NOT_WELL" ;;
esac
"""


@pytest.mark.parametrize(
    ("running", "not_well", "steps"),
    [
        ("n1 n2 n3", "", "wait, up n1, wait, wait, up n2, wait, wait, up n3, wait"),
        ("n1 n2 n3", "n2", "wait, up n1, wait, wait"),
        ("n1 n2", "", "up n3, wait, up n1, wait, wait, up n2, wait, wait"),
        ("n1 n2", "n1", "up n3, wait"),
    ],
)
def test_the_upgrade_of_compose_stops_a_node_only_while_all_are_healthy(
    tmp_path: Path, running: str, not_well: str, steps: str
) -> None:
    (tmp_path / "docker").write_text(DOCKER)
    (tmp_path / "docker").chmod(0o755)
    environ = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "RUNNING": running, "NOT_WELL": not_well}
    script = ROOT / "conf/compose/upgrade.sh"
    done = subprocess.run([script], env=environ, capture_output=True, text=True, check=False)
    assert (done.stdout.splitlines(), done.returncode) == (steps.split(", "), bool(not_well))


def test_only_this_machine_reaches_the_nodes_in_compose_yaml() -> None:
    """Clients need no key."""
    ports = [port for service in SERVICES.values() for port in service["ports"]]
    assert len(ports) == 6
    assert all(re.fullmatch(r"127\.0\.0\.1:\d+:(8001|9001)", port) for port in ports)


@pytest.mark.parametrize("line", re.findall(r"^COPY (?!--from)(.*) \S+$", DOCKERFILE, re.M))
def test_the_files_in_the_dockerfile_exist_and_are_sent_to_the_builder(line: str) -> None:
    sent = (ROOT / ".dockerignore").read_text().splitlines()
    for name in line.split():
        assert (ROOT / name).exists()
        assert f"!{name.partition('/')[0]}" in sent


@pytest.mark.parametrize(
    "folder", [".", "conf/compose", "conf/compose/disks", "examples/application"]
)
def test_services_can_read_the_files_that_they_mount_from_the_clone(folder: str) -> None:
    """With umask 077, only the owner of the clone and root can."""
    for service in yaml.safe_load((ROOT / folder / "compose.yaml").read_text())[
        "services"
    ].values():
        if any(str(volume).startswith(".") for volume in service["volumes"]):
            assert (service["user"], service["cap_drop"]) == ("0:0", ["ALL"])
            assert "DAC_OVERRIDE" in service["cap_add"]
