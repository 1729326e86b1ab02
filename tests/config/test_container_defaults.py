"""Tests of the addresses and the name that a node has in the container image."""

import pytest

from dynamo.config import Address, ConfigError, load
from dynamo.config.container import MARKER_VARIABLE, record_host
from dynamo.kernel.gossip.swim.member import MemberRecord
from dynamo.kernel.storage.disk.label import MEMBERS_FILE, ChunkDirectoryLabel, write_label
from dynamo.kernel.storage.row_codec import MEMBER_LIST
from tests.support.sources import ROOT

FIRST = "0123456789ab"
SECOND = "ba9876543210"
THIRD = "aaaaaaaaaaaa"


@pytest.fixture
def volume(tmp_path):
    (tmp_path / "chunks").mkdir()
    return tmp_path


def store_members(volume, owner, *peers):
    members = [MemberRecord(name, 1, "host:7001", 1) for name in (owner, *peers)]
    write_label(volume, ChunkDirectoryLabel(owner, "store", "run", 1), MEMBER_LIST.encode(members))


def configure(volume, host_name, **variables):
    environ = {MARKER_VARIABLE: "1", "DYNAMO_NODE_DATA_DIR": str(volume), **variables}
    return load(ROOT / "conf/container.yaml", host_name=host_name, environ=environ)


@pytest.mark.parametrize(
    ("variables", "address"),
    [
        ({}, "store:9001"),
        ({"DYNAMO_ADVERTISE_S3": ""}, "store:9001"),
        ({"DYNAMO_ADVERTISE_S3": "s3.example.com:443"}, "s3.example.com:443"),
        ({"DYNAMO_LISTEN_S3": "[::]:9000"}, "store:9000"),
        ({"DYNAMO_LISTEN_S3": "127.0.0.1:9000"}, "127.0.0.1:9000"),
    ],
)
def test_a_wildcard_address_is_advertised_with_the_host_name(volume, variables, address):
    assert configure(volume, "store", **variables).advertise.s3 == Address.parse(address)


def test_outside_a_container_nothing_is_guessed(volume):
    with pytest.raises(ConfigError, match=r"advertise\.api.* is needed"):
        configure(volume, "store", **{MARKER_VARIABLE: ""})


@pytest.mark.parametrize("processes", [(), (f"{FIRST}/2",)])
def test_a_single_node_keeps_the_name_in_its_volume(volume, processes):
    store_members(volume, FIRST, *processes)
    config = configure(volume, SECOND)
    assert (config.node.name, config.advertise.api.host, config.doubts) == (FIRST, SECOND, ())
    assert configure(volume, SECOND, DYNAMO_NAME="other").node.name == "other"


def test_a_member_of_a_cluster_never_takes_the_name_in_a_volume(volume):
    store_members(volume, FIRST)
    assert configure(volume, SECOND, DYNAMO_JOIN="n2:7001").node.name == SECOND
    store_members(volume, FIRST, "n2")
    assert configure(volume, SECOND).node.name == SECOND
    (volume / MEMBERS_FILE).write_bytes(b"corrupt")
    assert configure(volume, SECOND).node.name == SECOND


def test_a_container_keeps_an_adopted_name_after_others_have_joined_but_its_clone_does_not(volume):
    store_members(volume, FIRST)
    record_host(configure(volume, SECOND), SECOND)
    store_members(volume, FIRST, "n2")
    record_host(configure(volume, THIRD, DYNAMO_NAME=FIRST), THIRD)
    assert configure(volume, SECOND).node.name == FIRST
    assert configure(volume, THIRD).node.name == THIRD


@pytest.mark.parametrize(
    ("host_name", "name", "warns"), [(FIRST, "", True), (FIRST, "n1", False), ("n1", "", False)]
)
def test_a_member_that_is_named_after_its_container_is_warned(volume, host_name, name, warns):
    config = configure(volume, host_name, DYNAMO_JOIN="n2:7001", DYNAMO_NAME=name)
    assert any(f"DYNAMO_NAME={FIRST}" in warning for warning in config.doubts) == warns


@pytest.mark.parametrize(
    ("name", "setting", "join_only"),
    [
        ("store-1", "", False),
        ("store-2", "", True),
        ("store-10", "", True),
        ("store-2", "false", False),
        ("store-0", "true", True),
        ("store-apply-x7k2p", "", False),
    ],
)
def test_pods_beyond_the_initial_ones_only_join(volume, name, setting, join_only):
    variables = {"DYNAMO_NAME": name, "DYNAMO_CLUSTER_JOIN_ONLY": setting}
    config = configure(volume, name, _DYNAMO_INITIAL_NODES="2", **variables)
    assert config.cluster.join_only == join_only


def test_the_number_of_initial_pods_is_validated(volume):
    with pytest.raises(ConfigError, match="_DYNAMO_INITIAL_NODES"):
        configure(volume, "store-0", _DYNAMO_INITIAL_NODES="two")
