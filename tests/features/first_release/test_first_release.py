"""Rings with members of the first release. Here such a member is a node of this release that the
others take for an old one. tests/live/test_upgrade.py has real ones."""

from __future__ import annotations

from unittest.mock import patch

import pytest
from msgspec.structs import replace

from dynamo.errors import BadRequest, NotReady
from dynamo.features.first_release.messages import BucketMake, Coordinate
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.wire import peer_messages
from dynamo.kernel.wire.batches import encode_batch
from dynamo.kernel.wire.protocol import FORWARDED_WRITES, RESERVED_DOTS, SPEAKS
from tests.support.cluster import TestCluster
from tests.support.messages import decode_ops

TOKEN = "AYy7v7xeSPeSgaJuMQc"
"""A token of commit 8391103 for the key "k" in the bucket with the id b"12345678"."""


def with_old(cluster: TestCluster, *names: str) -> None:
    for node in cluster.nodes.values():
        if node.name not in names:
            node.view.protocol.older = dict.fromkeys(names, FORWARDED_WRITES)


def test_both_meanings_of_a_tag_are_distinguished() -> None:
    for op in (
        Coordinate(b"bucket", b"k", None, None, 3, 2, False, False, 1.0),
        peer_messages.Reserve(b"bucket", b"k", b"", None),
        BucketMake("b", "create"),
        peer_messages.BucketClaim("b", 1, "n1/1"),
    ):
        assert decode_ops(encode_batch([op])) == [op]


@pytest.mark.parametrize("second_is_old", [True, False])
def test_a_write_goes_to_the_next_owner_if_an_old_one_is_unresponsive(second_is_old: bool) -> None:
    cluster = TestCluster(5)
    first, second, *_, entry = cluster.ranking("k")
    with_old(cluster, first, *([second] if second_is_old else []))
    assert cluster.put(entry, "k", b"one").coordinator == first
    cluster.pass_time(1)
    cluster.cut(first, known=False)
    assert cluster.put(entry, "k", b"two").coordinator == second
    assert cluster.bodies(entry, "k") == [b"two"]


def test_a_node_that_stalled_rejects_a_write_that_was_handed_to_it_before() -> None:
    cluster = TestCluster(3)
    node = cluster.nodes["n1"]
    bucket_id, stamp = node.buckets.get("b").bucket_id, node.hybrid.tick(cluster.wall_ms())
    late = Coordinate(bucket_id, b"k", None, None, 3, 2, False, False, 10.0, stamp)
    cluster.put("n2", "k", b"newer")
    cluster.pass_time(3)
    node.view.has_slept = True
    with pytest.raises(NotReady):
        cluster.wait(node.local.call(late))
    assert cluster.bodies("n2", "k") == [b"newer"]


def test_data_an_old_member_would_drop_awaits_upgrade_and_bars_downgrade() -> None:
    cluster = TestCluster(3)
    n1, public = cluster.nodes["n1"], BucketProperties(public="read")
    with_old(cluster, "n3")
    with pytest.raises(NotReady, match="The release on n3 does not support this kind of file"):
        cluster.put("n1", "k", upload={"notes": {"tags": "a=b"}})
    with pytest.raises(NotReady, match="does not support this setting of a bucket"):
        cluster.run(n1.coordinator.put_bucket("b", public))
    assert (n1.buckets.get("b").properties.public, n1.view.protocol.raised) == (None, 0)

    with_old(cluster)
    cluster.run(n1.coordinator.put_bucket("b", public))
    assert (n1.buckets.get("b").properties.public, n1.view.protocol.raised) == (
        "read",
        RESERVED_DOTS,
    )


def test_unsigned_tokens_are_issued_until_upgrade_ends_and_stay_valid() -> None:
    cluster = TestCluster(3)
    n1, place = cluster.nodes["n1"], (b"12345678", "k")
    tokens = n1.coordinator.tokens
    with pytest.raises(BadRequest):  # In other clusters, such a token is forged.
        tokens.decode(TOKEN, *place)
    n1.view.protocol.has_had_first_release = True
    with_old(cluster, "n3")
    assert tokens.encode({"n1": 7}, *place) == TOKEN
    with_old(cluster)
    signed = tokens.encode({"n1": 7}, *place)
    assert signed != TOKEN
    assert tokens.decode(signed, *place) == tokens.decode(TOKEN, *place) == {"n1": 7}
    with pytest.raises(BadRequest):
        tokens.decode(TOKEN, b"12345678", "other")


def test_a_kernel_without_this_feature_rejects_the_first_release() -> None:
    with patch("dynamo.node.features.FirstRelease", None):
        n1 = TestCluster(1).nodes["n1"]
    first = replace(n1.identity.info(), speaks=(FORWARDED_WRITES, FORWARDED_WRITES), version="")
    assert n1.protocol.release == (RESERVED_DOTS, SPEAKS[1])
    assert "which is too old" in n1.protocol.incompatibility_reason(first, "0.4.0")
