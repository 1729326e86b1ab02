"""A new node without `access` never opens a cluster that requires keys."""

import pytest
from msgspec.structs import replace

from dynamo.config.first_start import Preparation, with_inherited_access
from dynamo.config.inherited_access import AccessMarkerFiles
from dynamo.config.restart_request import is_restart_requested
from dynamo.config.secret_folder import SecretFolder
from dynamo.kernel.settings import Settings
from tests.support import cluster_node
from tests.support.cluster import API_PORT
from tests.support.s3 import WITH_KEYS, S3Cluster, request_of


@pytest.fixture
def markers(tmp_path, monkeypatch):
    """Return the markers of the one node without `access`, which counts as being on loopback."""

    def prepare(config):
        if config.access is not None:
            return Preparation(config)
        config = replace(config, node=replace(config.node, data_dir=tmp_path))
        return Preparation(with_inherited_access(config), folder=SecretFolder(tmp_path))

    monkeypatch.setattr(cluster_node, "Preparation", prepare)
    monkeypatch.setattr(Settings, "is_exposed", False)
    markers = AccessMarkerFiles(tmp_path)
    markers.write_undecided()
    return markers


def status_of(s3, name):
    return s3.ask("GET", "/v1/keys", at=name, port=API_PORT).status


def test_a_replacement_serves_nobody_before_it_requires_keys(markers):
    s3 = S3Cluster(2, **WITH_KEYS)
    s3.cluster.until(lambda: s3.cluster.nodes["n1"].features.access.keys.table.keys, "a key exists")
    node = s3.cluster.start("n2", "n1", wipe=True, access=None)
    s3.cluster.until(lambda: node.view.peers.by_name, "n2 has heard of n1")
    responses = []
    for _ in range(100):
        responses.append(s3.begin_sending(request_of("GET", "/"), at="n2"))
        responses.append(s3.begin_sending(request_of("GET", "/v1/keys"), at="n2", port=API_PORT))
        s3.cluster.pass_time(0.005)
    s3.cluster.pass_time(1)
    assert {response.status for (response,) in responses} == {503}
    assert s3.ask("GET", "/readyz", at="n2", port=API_PORT).status == 503
    assert is_restart_requested(markers.data_dir)
    s3.cluster.nodes["n1"].kill()
    assert s3.cluster.start("n2", "n1", access=None).features.access.requires_keys


def test_a_node_stays_open_in_an_open_cluster_that_has_keys(markers):
    s3 = S3Cluster(1)
    assert s3.ask("POST", "/v1/keys", b'{"name": "app"}', port=API_PORT).status == 201
    s3.cluster.start("n2", "n1", access=None)
    s3.cluster.until(lambda: s3.cluster.whole() and status_of(s3, "n2") == 200, "n2 serves")
    s3.cluster.pass_time(1)
    assert markers.read_undecided() is None
    s3.cluster.start("n1", "n2", **WITH_KEYS)
    s3.cluster.pass_time(5)
    assert (status_of(s3, "n2"), markers.needs_keys()) == (200, False)


def test_a_first_node_stays_open_when_one_with_keys_joins_it(markers):
    s3 = S3Cluster(1, access=None)
    s3.cluster.start("n1", access=None)
    s3.cluster.pass_time(1)
    s3.cluster.start("n2", "n1", **WITH_KEYS)
    s3.cluster.until(s3.cluster.whole, "n2 has joined")
    s3.cluster.pass_time(1)
    assert (status_of(s3, "n1"), markers.needs_keys()) == (200, False)
    assert markers.read_undecided() is None


def test_an_emptied_node_without_seeds_requires_keys_once_its_cluster_finds_it(markers):
    s3 = S3Cluster(3, **WITH_KEYS)
    s3.cluster.apart("n1")
    node = s3.cluster.start("n1", wipe=True, access=None)
    s3.cluster.until(markers.read_undecided, "n1 has bootstrapped a cluster")
    assert status_of(s3, "n1") == 200
    s3.cluster.heal()
    s3.cluster.until(lambda: node.features.access.keys.table.keys, "n1 has the cluster's keys")
    assert status_of(s3, "n1") == 503
    s3.cluster.until(markers.needs_keys, "n1 has recorded that it needs keys")
