"""The key and the buckets of the section `bootstrap`."""

import os
from pathlib import Path
from typing import Any

import pytest
import yaml

from dynamo.config import ConfigError, load
from dynamo.features.access.rules.entries import ALL_BUCKETS, Right
from tests.support.cluster import GossipCluster

ROOT = Path(__file__).parents[3]
SECRET = "minio admin"
SETTINGS: dict[str, Any] = {
    "access": "keys",
    "bootstrap": {"key_id": "a.b/c", "key_secret": SECRET, "buckets": ["photos", "logs"]},
}


def start(cluster: GossipCluster, *names: str) -> None:
    """Start nodes at once. Each must have the buckets from the moment that it is ready."""
    nodes = [cluster.start(name, "n1", **SETTINGS) for name in names]

    def are_ready() -> bool:
        ready = [node for node in nodes if node.self_check.readiness_problem() is None]
        assert all(n.buckets.get(b).exists for n in ready for b in ("photos", "logs"))
        return len(ready) == len(nodes)

    for _ in range(1000):
        if are_ready():
            return
        cluster.pass_time(0.02)
    pytest.fail("The nodes do not become ready.")


def codes(cluster: GossipCluster, name: str) -> list[str]:
    return [problem.code for problem in cluster.nodes[name].features.bootstrap.problems()]


@pytest.mark.long
def test_nodes_that_start_together_make_one_key_and_a_second_start_changes_nothing() -> None:
    cluster = GossipCluster(serves=True)
    start(cluster, "n1", "n2", "n3")
    cluster.pass_time(3)
    for node in cluster.up:
        keys = node.access_setup.keys
        assert (list(keys.table.keys), keys.secrets_of("a.b/c", 0)[0]) == (["a.b/c"], SECRET)
        assert keys.table.rights() == [Right(ALL_BUCKETS, "a.b/c", "owner")]
        assert node.buckets.get("photos").properties.owner == "a.b/c"
    before = cluster.nodes["n1"].buckets.digest()
    start(cluster, "n2")
    cluster.pass_time(3)
    assert {node.buckets.digest() for node in cluster.up} == {before}
    assert codes(cluster, "n2") == []


def test_a_start_undoes_neither_a_rotation_nor_a_revocation() -> None:
    cluster = GossipCluster(serves=True)
    start(cluster, "n1")
    keys = cluster.nodes["n1"].access_setup.keys
    cluster.run(keys.disallow(Right(ALL_BUCKETS, "a.b/c", "owner")))
    start(cluster, "n1")
    keys = cluster.nodes["n1"].access_setup.keys
    assert keys.table.rights() == []
    new = cluster.run(keys.rotate("a.b/c", None, 0))
    start(cluster, "n1")
    keys = cluster.nodes["n1"].access_setup.keys
    assert (keys.secrets_of("a.b/c", 0)[0], codes(cluster, "n1")) == (new.secret, ["bootstrap_key"])
    cluster.run(keys.revoke("a.b/c"))
    start(cluster, "n1")
    assert (cluster.nodes["n1"].access_setup.keys.table.keys, codes(cluster, "n1")) == (
        {},
        ["bootstrap_key"],
    )


def test_a_former_bootstrap_key_is_reported_until_it_is_rotated() -> None:
    cluster = GossipCluster(serves=True)
    start(cluster, "n1")
    cluster.pass_time(1)
    node = cluster.start("n1", "n1", bootstrap={"key_id": "next", "key_secret": "next secret"})
    cluster.until(lambda: codes(cluster, "n1") == ["bootstrap_former_key"], "it is reported")
    cluster.run(node.access_setup.keys.rotate("a.b/c", None, 0))
    assert codes(cluster, "n1") == []


def test_a_name_with_a_colon_is_created_with_a_warning(tmp_path) -> None:
    cluster = GossipCluster(serves=True)
    node = cluster.start("n1", "n1", bootstrap={"buckets": ["photos:public"]})
    cluster.until(lambda: node.self_check.readiness_problem() is None, "it is ready")
    assert node.buckets.get("photos:public").exists
    assert "NAME:POLICY" in configure(tmp_path, BUCKETS="photos:public").doubts[0]


def configure(folder: Path, **given: str) -> Any:
    environ = {"DYNAMO_LISTEN_API": "127.0.0.1:8001", "DYNAMO_LISTEN_CLUSTER": "127.0.0.1:7001"}
    environ |= {f"DYNAMO_BOOTSTRAP_{name}": text for name, text in given.items()}
    return load(
        os.devnull, host_name="n1", environ={**environ, "DYNAMO_NODE_DATA_DIR": str(folder)}
    )


@pytest.mark.parametrize("secret", ["12345678", "a: [b #c, d", "[minioadmin]", "pä$$wörd"])
def test_variables_are_taken_as_they_are_written(tmp_path: Path, secret: str) -> None:
    config = configure(tmp_path, KEY_ID="007", KEY_SECRET=secret, BUCKETS="2027, logs")
    assert (config.bootstrap.key_id, config.bootstrap.key_secret) == ("007", secret)
    assert (config.bootstrap.buckets, config.access) == (("2027", "logs"), "keys")
    assert secret not in repr(config)


def test_the_secret_may_be_in_a_file(tmp_path: Path) -> None:
    (tmp_path / "secret").write_text(f"{SECRET}\n")
    config = configure(tmp_path, KEY_ID="app", KEY_SECRET_FILE=str(tmp_path / "secret"))
    assert config.bootstrap.key_secret == SECRET


@pytest.mark.parametrize(
    ("given", "says"),
    [
        ({"KEY_ID": "app"}, "DYNAMO_BOOTSTRAP_KEY_SECRET: is missing"),
        ({"KEY_SECRET": SECRET}, "DYNAMO_BOOTSTRAP_KEY_ID: is missing"),
        ({"KEY_ID": "app", "KEY_SECRET": "short"}, "the value is not one line of 8 to"),
        ({"KEY_ID": "a,b", "KEY_SECRET": SECRET}, "without commas"),
        ({"BUCKETS": "photos/2027"}, "without slashes"),
    ],
)
def test_a_section_that_cannot_work_is_rejected(tmp_path: Path, given: Any, says: str) -> None:
    with pytest.raises(ConfigError, match=says):
        configure(tmp_path, **given)


def test_the_compose_service_of_the_manual_is_a_valid_node(tmp_path: Path) -> None:
    page = (ROOT / "docs/guides/minio.md").read_text()
    service = yaml.safe_load(page.split("```yaml")[1].split("```")[0])["services"]["minio"]
    environ = {**service["environment"], "DYNAMO_NODE_DATA_DIR": str(tmp_path)}
    environ |= {"DYNAMO_ADVERTISE_API": "minio:8001", "DYNAMO_ADVERTISE_CLUSTER": "minio:7001"}
    config = load(str(ROOT / "conf/container.yaml"), host_name="minio", environ=environ)
    assert (config.access, config.tls.required, str(config.advertise.s3)) == (
        "keys",
        False,
        "minio:9000",
    )
