"""The keys under which the members encrypt secrets."""

import os

import pytest

from dynamo.errors import NotReady
from dynamo.features.access.keys import AccessKeyManager
from dynamo.features.encryption.rules.sealing import unseal, unwrap
from dynamo.features.encryption.sealing_keys import SealingKeyring
from dynamo.features.encryption.service import CLUSTER_KEY, Encryption
from dynamo.kernel.coordinator.buckets.bucket_changes import BucketCoordinator
from dynamo.kernel.model.formats.entries import SEALING
from dynamo.kernel.model.formats.metadata import KEY_META
from dynamo.kernel.model.record import make_draft
from tests.support.cluster import TestCluster


def keys_of(buckets: BucketCoordinator, secrets: list[str]) -> AccessKeyManager:
    return AccessKeyManager(buckets, SealingKeyring(buckets, secrets, os.urandom), os.urandom)


def test_secrets_stay_readable_if_two_nodes_make_a_sealing_key_at_once() -> None:
    """One of them cannot reach the node that decides who comes first."""
    cluster = TestCluster()
    decides, one, other = cluster.nodes["n1"].coordinator.buckets.register.ranking(SEALING)
    cluster.told(other, decides, "suspect")
    keys = {
        name: keys_of(cluster.nodes[name].coordinator.buckets, ["a secret"])
        for name in (one, other)
    }
    first = cluster.begin(keys[other].make("first", None, create_buckets=False))
    cluster.pass_time(0.004)
    second = cluster.run(keys[one].make("second", None, create_buckets=False))
    made = (cluster.wait(first), second)
    cluster.pass_time(5)
    for each in keys.values():
        assert [each.secrets_of(key.id, 0.0)[0] for key in made] == [key.secret for key in made]


def test_a_file_can_be_read_later_if_its_sealing_key_has_not_arrived_yet() -> None:
    """The client must not be told that its own key is wrong."""
    clusters = [TestCluster(), TestCluster()]
    one, other = (
        Encryption(SealingKeyring(each.nodes["n1"].coordinator.buckets, [], os.urandom), os.urandom)
        for each in clusters
    )
    text = clusters[0].run(one.wrap(bytes(32), CLUSTER_KEY))
    clusters[1].run(other.wrap(bytes(32), CLUSTER_KEY))
    file = make_draft(write=b"", size=0, etag="", meta={KEY_META: text}).with_dot("n1", 1, 1)
    assert one.content_key(file) == bytes(32)
    with pytest.raises(NotReady):
        other.content_key(file)


def test_the_active_sealing_key_has_a_fixed_name() -> None:
    cluster = TestCluster()
    keys = keys_of(cluster.nodes["n1"].coordinator.buckets, ["a secret"])
    made = [cluster.run(keys.make(name, None, create_buckets=False)) for name in ("a", "b")]
    for node in cluster.nodes.values():
        found = unwrap(node.buckets.get(SEALING).properties.entry, ["a secret"])
        assert found is not None
        for key in made:
            assert unseal(found[0], key.id, keys.table.keys[key.id].secret) == key.secret
