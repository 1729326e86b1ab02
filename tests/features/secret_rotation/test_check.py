"""A cluster secret that does not decrypt the stored keys."""

from pathlib import Path

import pytest

from dynamo.errors import NotReady
from dynamo.features.encryption.rules.sealing import wrap
from dynamo.features.secret_rotation.rules import DROP
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.entries import SEALING
from dynamo.ops.problems.rules.snapshot import Problem
from sim.shell import Cluster
from tests.features.secret_rotation.test_secret_rotation import NAMES, OLD, Rotating
from tests.support.cluster import GossipCluster
from tests.support.commanded_cluster import SECRET, CommandedCluster
from tests.support.simulated import finish

NEW = "a secret that was generated later"
REMEDY = "Restart it with the secret that the cluster had before"
BOOTSTRAP = {"key_id": "root", "key_secret": "the secret of the key"}


def start_alone(cluster: GossipCluster, secret: object, **settings: object) -> Problem | None:
    """Start n1, and return what keeps it from being ready some seconds later."""
    node = cluster.start("n1", "n1", cluster={"secret": secret}, **settings)
    cluster.pass_time(12)
    return node.self_check.host_readiness_problem()


def list_problems(cluster: GossipCluster) -> dict[str, Problem]:
    return {problem.code: problem for problem, _ in cluster.nodes["n1"].self_check.problems()}


@pytest.fixture
def single() -> GossipCluster:
    cluster = GossipCluster(serves=True)
    assert start_alone(cluster, OLD, access="keys", bootstrap=BOOTSTRAP) is None
    return cluster


@pytest.mark.parametrize(
    ("secret", "bootstrap"), [(NEW, {}), (NEW, BOOTSTRAP), (None, {})], ids=str
)
def test_a_wrong_secret_is_an_error_and_the_right_one_heals_it(
    single: GossipCluster, secret: str | None, bootstrap: dict[str, str]
) -> None:
    digest = single.nodes["n1"].buckets.digest()
    problem = start_alone(single, secret, access="keys", bootstrap=bootstrap)
    assert problem is not None
    assert (problem.code, problem.severity) == ("cluster_secret_wrong", "bad")
    assert REMEDY in problem.says
    keys = single.nodes["n1"].access_setup.keys
    with pytest.raises(NotReady, match=REMEDY):
        keys.secrets_of("root", 0)
    with pytest.raises(NotReady, match=REMEDY):
        single.run(keys.make("other", None, create_buckets=False))
    assert single.nodes["n1"].buckets.digest() == digest

    assert start_alone(single, OLD, access="keys") is None
    assert "cluster_secret_wrong" not in list_problems(single)
    assert single.nodes["n1"].access_setup.keys.secrets_of("root", 0)[0] == BOOTSTRAP["key_secret"]


def test_a_node_that_needs_no_keys_reports_the_error_and_stays_ready(single: GossipCluster) -> None:
    assert start_alone(single, NEW, access="open") is None
    assert list_problems(single)["cluster_secret_wrong"].severity == "bad"


def test_no_key_is_encrypted_under_a_wrong_secret(single: GossipCluster) -> None:
    """A key from before the cluster had a secret is readable with any secret."""
    content = BucketProperties(entry=wrap(bytes(32), None, b""))
    buckets = single.nodes["n1"].coordinator.buckets
    single.run(buckets.create_or_update(f"{SEALING}/z", content, change=False))
    assert start_alone(single, NEW, access="keys") is not None
    assert start_alone(single, OLD, access="keys") is None


def test_the_old_secret_can_go_as_soon_as_the_node_is_ready_with_both(
    single: GossipCluster,
) -> None:
    node = single.start("n1", "n1", cluster={"secret": [NEW, OLD]}, access="keys")
    for _ in range(2000):
        if node.self_check.host_readiness_problem() is None:
            break
        single.pass_time(0.01)
    assert node.self_check.host_readiness_problem() is None
    assert start_alone(single, NEW, access="keys") is None


def start_with_secret(cluster: Cluster, name: str, secret: object) -> None:
    cluster.world.settings["cluster"]["secret"] = secret
    cluster.world.set_weight(name, 1.0)  # This builds the node's configuration again.
    cluster.world.start(name)


def restart(cluster: Cluster, name: str, secret: object) -> None:
    """Restart a node until it is ready. Meanwhile no node may blame its secret."""
    world = cluster.world
    cluster.kill(name)
    start_with_secret(cluster, name, secret)

    def is_ready() -> bool:
        checks = [world.node(member).features.secret_check for member in world.running()]
        assert "cluster_secret_wrong" not in [p.code for check in checks for p in check.problems()]
        return world.node(name).self_check.host_readiness_problem() is None

    assert world.run_until(is_ready, 0.005, 20)


def test_the_commands_name_the_remedy() -> None:
    cluster = CommandedCluster(1)
    keys = cluster.world.node("n1").access_setup.keys
    finish(cluster.world, keys.make("k", None, create_buckets=False))
    cluster.kill("n1")
    start_with_secret(cluster, "n1", NEW)
    cluster.run(12)
    for line, exit_code in (("status", 11), ("doctor", 11), ("secret rotate --yes", 75)):
        outcome = cluster.dynamo(line)
        assert outcome.exit_code == exit_code, cluster.transcript
        assert REMEDY in " ".join(outcome.output.split())
    assert "wrong secret" in cluster.dynamo("status").output
    assert "may have been carried out" not in cluster.transcript
    restart(cluster, "n1", SECRET)
    assert cluster.dynamo("status").exit_code == 0


@pytest.mark.long
def test_a_manual_rotation_raises_no_alarm(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Rotating(tmp_path, monkeypatch)
    for secrets in ([OLD, NEW], [NEW, OLD], [NEW]):
        for name in NAMES:
            restart(cluster, name, secrets)
    for name in NAMES:
        keys = cluster.world.node(name).access_setup.keys
        assert list(keys.sealing.cluster_secrets) == [NEW]
        assert keys.secrets_of(cluster.key.id, 0)[0] == cluster.key.secret
    assert list(tmp_path.iterdir()) == []


@pytest.mark.long
def test_an_excluded_node_that_returns_with_the_new_secret_raises_no_alarm(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its own copy of the keys is still under the old secret."""
    cluster = Rotating(tmp_path, monkeypatch)
    cluster.kill("n1")
    cluster.run(10)
    cluster.begin("n1")
    cluster.reach(DROP)
    new_secret = cluster.check_end("n2", "n3")
    cluster.world.start("n1")
    restart(cluster, "n1", new_secret)
    cluster.check_end(*NAMES)


@pytest.mark.long
def test_a_wrong_secret_does_not_replace_the_stored_result_of_a_rotation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = Rotating(tmp_path, monkeypatch)
    cluster.begin()
    cluster.reach(DROP)
    cluster.check_end(*NAMES)
    files = {path: path.read_bytes() for path in tmp_path.glob("*/secrets/*")}
    for name in NAMES:
        cluster.kill(name)
    for name in NAMES:
        start_with_secret(cluster, name, NEW)
    cluster.run(10)
    problems = cluster.ask("/v1/cluster/health")["problems"]
    assert [(p["code"], p["about"]) for p in problems if "secret" in p["code"]] == [
        ("cluster_secret_wrong", name) for name in NAMES
    ]
    finish(cluster.world, cluster.part("n1").retire_former_ca())
    cluster.run(2)
    assert {path: path.read_bytes() for path in files} == files
