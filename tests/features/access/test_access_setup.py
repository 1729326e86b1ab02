"""The preparations of a cluster for access keys."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import attrs
import msgspec
import pytest
from twisted.logger import LogEvent, formatEvent

from dynamo.config.first_start import Preparation
from dynamo.config.secret_folder import SecretFolder
from dynamo.features.access.keys import token_digest
from dynamo.features.access.setup import RECHECK_S, AccessBootstrapTask
from dynamo.features.access.token_delivery import deliver_token
from dynamo.kernel.model.formats.entries import ADMIN, FIRST_KEY_ENTRY
from tests.support.cluster import API_PORT, GossipCluster, TestCluster
from tests.support.logs import hearing
from tests.support.s3 import S3Cluster


def offer_tokens(cluster: TestCluster, folder: Path) -> list[AccessBootstrapTask]:
    """Give each node a token for a cluster without one, and a folder of its own."""
    setups = [node.access_setup for node in cluster.nodes.values()]
    for setup in setups:
        config = setup.preparation.config
        place = msgspec.structs.replace(config.node, data_dir=folder / config.node.name)
        setup.preparation = attrs.evolve(
            setup.preparation,
            config=msgspec.structs.replace(config, node=place),
            spare_admin_token=f"the token of {config.node.name}",
        )
    return setups


def test_enabling_key_auth_creates_one_admin_token(tmp_path: Path) -> None:
    """Each node offers one, and a single one is used."""
    cluster = S3Cluster(2, access="keys").cluster
    setups = offer_tokens(cluster, tmp_path)
    cluster.pass_time(RECHECK_S + 1)
    (file,) = tmp_path.glob("*/secrets/*")
    token = file.read_text().strip()
    assert token == f"the token of {file.parts[-3]}"
    assert all(setup.keys.is_admin_token(token) for setup in setups)


def test_a_node_that_was_partitioned_keeps_no_other_admin_token(tmp_path: Path) -> None:
    """At its next start, it would replace the token that the operators know."""
    cluster = S3Cluster(3, access="keys").cluster
    setups = offer_tokens(cluster, tmp_path)
    cluster.apart("n1")
    cluster.pass_time(10)
    assert (tmp_path / "n1/secrets/admin").exists(), "n1 has tried to give its own"
    heard = cluster.nodes["n2"].buckets.states.values()
    cluster.wait(cluster.nodes["n1"].buckets.merge(list(heard)))
    cluster.heal()
    cluster.pass_time(10)
    (file,) = tmp_path.glob("*/secrets/*")
    assert file.parts[-3] != "n1"
    assert all(setup.keys.is_admin_token(file.read_text().strip()) for setup in setups)


def test_node_withdraws_its_admin_token_if_another_one_wins(tmp_path: Path) -> None:
    """Two nodes gave one at the same moment, and both have shown it."""
    cluster = S3Cluster(2, access="keys").cluster
    offer_tokens(cluster, tmp_path)
    cluster.pass_time(RECHECK_S + 1)
    assert len(list(tmp_path.glob("*/secrets/*"))) == 1
    given = cluster.nodes["n1"].buckets.get(ADMIN)
    properties = msgspec.structs.replace(given.properties, entry=token_digest("another"))
    other = msgspec.structs.replace(given, made=given.made + 1, properties=properties)
    with hearing_lines("is no longer valid") as lines:
        for node in cluster.nodes.values():
            cluster.wait(node.buckets.merge([other]))
        cluster.pass_time(RECHECK_S + 1)
    assert len(lines) == 1
    assert list(tmp_path.glob("*/secrets/*")) == []


@contextmanager
def hearing_lines(about: str) -> Iterator[list[str]]:
    """Return a list that gets the lines of the log that contain a text."""
    lines = list[str]()

    def hear(event: LogEvent) -> None:
        line = formatEvent(event)
        if about in line:
            lines.append(line)

    with hearing(hear):
        yield lines


@pytest.mark.parametrize("is_named", [False, True])
def test_the_first_key_is_shown_though_the_first_attempt_to_make_it_failed(is_named: bool) -> None:
    """The link broke when both nodes knew the key, or when one knew that it is the first."""
    cluster = GossipCluster(serves=True)
    with hearing_lines("This is the first access key") as lines:
        for name in ("n1", "n2"):
            cluster.start(name, "n1", access="keys")
        tables = [node.access_setup.keys.table for node in cluster.up]

        def is_half_made() -> bool:
            return any(t.first_key for t in tables) if is_named else all(t.keys for t in tables)

        assert cluster.schedule.run_while(lambda: not is_half_made(), cluster.schedule.now + 30)
        cluster.apart("n1")
        cluster.link("n1", "n2").deaf = True  # An answer that n2 is about to give is lost too.
        cluster.pass_time(30)
        assert lines == []
        cluster.link("n1", "n2").deaf = False
        cluster.heal()
        cluster.pass_time(RECHECK_S)
    first = cluster.nodes["n1"].access_setup.keys.table.first_key
    assert [first in line for line in lines] == [True]


def test_node_reports_if_its_first_key_lost_the_race() -> None:
    """Two nodes made one at the same moment."""
    with hearing_lines("first access key") as lines:
        cluster = S3Cluster(2, access="keys").cluster
        cluster.pass_time(1)
        node = cluster.nodes["n1"]
        shown = node.buckets.get(FIRST_KEY_ENTRY)
        properties = msgspec.structs.replace(shown.properties, entry=b"DKOTHER")
        other = msgspec.structs.replace(shown, made=shown.made + 1, properties=properties)
        for each in cluster.nodes.values():
            cluster.wait(each.buckets.merge([other]))
        cluster.pass_time(RECHECK_S)
    told, corrected = lines
    assert shown.properties.entry.decode() in told
    assert "The first access key of the cluster is DKOTHER" in corrected


def give_folder(cluster: TestCluster, name: str, folder: Path) -> Path:
    """Let a node run with a folder of secrets. Return its file for the admin token."""
    before = cluster.nodes[name].access_setup
    before.stop()
    place = SecretFolder(folder / name)
    token = str(place.read("admin") or "")
    preparation = attrs.evolve(before.preparation, folder=place, shared_admin_token=token)
    AccessBootstrapTask(
        preparation, before.keys, before.view, before.clock, requires_keys=True
    ).start()
    place.path.mkdir(parents=True, exist_ok=True)
    return place.path / "admin"


def test_token_set_on_any_node_applies_immediately_and_is_never_reverted(
    tmp_path: Path,
) -> None:
    cluster = S3Cluster(2, access="keys").cluster
    first, other = (give_folder(cluster, name, tmp_path) for name in ("n1", "n2"))
    keys = cluster.nodes["n1"].access_setup.keys
    for file, text in ((first, "the token of the first node"), (other, "a token written by hand")):
        file.write_text(text)
        cluster.pass_time(2)
        assert keys.is_admin_token(text)
    give_folder(cluster, "n1", tmp_path)  # It starts again, with its file.
    other.write_text("short")
    cluster.pass_time(2)
    assert (keys.is_admin_token("a token written by hand"), first.exists()) == (True, False)


def test_a_new_token_replaces_the_file_only_on_nodes_that_have_one(tmp_path: Path) -> None:
    cluster = S3Cluster(2, access="keys").cluster
    for name, node in cluster.nodes.items():
        setup = node.access_setup
        setup.preparation = attrs.evolve(setup.preparation, folder=SecretFolder(tmp_path / name))
    SecretFolder(tmp_path / "n1").write("admin", "the token of the first node")
    sender = cluster.nodes["n2"].access_setup
    cluster.run(sender.keys.set_admin_token("the token after the rotation"))
    for token in ("the token after the rotation", "an older token that arrives late"):
        cluster.run(deliver_token(sender.view, sender.clock, token))
    cluster.pass_time(RECHECK_S + 1)
    found = [SecretFolder(tmp_path / name).read("admin") for name in ("n1", "n2")]
    assert found == ["the token after the rotation", None]


def test_a_token_that_an_empty_node_generated_does_not_replace_the_clusters(tmp_path: Path) -> None:
    cluster = S3Cluster(1, access="keys").cluster
    setup = cluster.nodes["n1"].access_setup
    setup.stop()
    cluster.run(setup.keys.set_admin_token("the token of the operators"))
    folder = SecretFolder(tmp_path)
    token = "the token of an empty node"
    folder.write("admin", token)
    preparation = attrs.evolve(
        setup.preparation, folder=folder, shared_admin_token=token, spare_admin_token=token
    )
    AccessBootstrapTask(
        preparation, setup.keys, setup.view, setup.clock, requires_keys=True
    ).start()
    cluster.pass_time(2)
    assert setup.keys.is_admin_token("the token of the operators")
    assert folder.read("admin") is None


@pytest.mark.parametrize("starts_cluster", [True, False])
def test_the_token_of_a_new_cluster_works_until_the_cluster_has_another(
    monkeypatch: pytest.MonkeyPatch, starts_cluster: bool
) -> None:
    """A joining node's file may hold a token that its cluster has retired."""
    token = "the token of the first start"
    prepare = partial(Preparation, starts_cluster=starts_cluster, shared_admin_token=token)
    monkeypatch.setattr("tests.support.cluster_node.Preparation", prepare)
    monkeypatch.setattr(AccessBootstrapTask, "start", lambda self: None)
    s3 = S3Cluster(1, access="keys")

    def is_accepted() -> bool:
        headers = {"Authorization": f"Bearer {token}"}
        return s3.ask("GET", "/v1/cluster", headers=headers, port=API_PORT).status == 200

    assert is_accepted() == starts_cluster
    s3.cluster.run(s3.cluster.nodes["n1"].access_setup.keys.set_admin_token("the next token"))
    assert not is_accepted()
