"""The number and size of a file's versions are limited, and a record that is too large
holds up no others."""

from collections.abc import Callable

import pytest

from dynamo.errors import DynamoError, PeerRefused, TooManyVersions
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.kernel.model.record import Record, make_draft
from dynamo.kernel.model.size_limits import (
    CHUNKS_MAX,
    RECORD_BYTES_MAX,
    VERSIONS_MAX,
    estimate_record_size,
)
from dynamo.kernel.peers.api import BATCH_BYTES_MAX
from dynamo.kernel.replica.local import REPLIES_BYTES_MAX, limit_reply_bytes
from dynamo.kernel.wire.batches import encode_batch
from dynamo.kernel.wire.error_codec import RETRY_REPLY
from dynamo.kernel.wire.peer_messages import Merge, MergeReply, ReadReply
from dynamo.rest.write_headers import META_BYTES_MAX
from tests.support.cluster import TestCluster


def siblings(count: int, size: int = 1, actor: str = "a") -> Record:
    """Return a record with this many concurrent versions, as other nodes could send it."""
    made = Record()
    for i in range(count):
        draft = make_draft(
            write=b"%s%d" % (actor.encode(), i), size=size, etag="", body=bytes(size)
        )
        made = made.put(draft, actor=actor, stamp=i + 1, context={})
    return made


@pytest.mark.parametrize("place", [0, 4])
def test_a_client_cannot_add_versions_without_limit(place: int) -> None:
    """Each write with an old context adds a version. The limit holds at an owner and at a node
    without a copy."""
    cluster = TestCluster(5)
    at = cluster.ranking("k")[place]
    for i in range(VERSIONS_MAX):
        cluster.put(at, "k", b"%d" % i, context={})
        cluster.pass_time(0.1)
    with pytest.raises(TooManyVersions):
        cluster.put(at, "k", b"one more", context={})
    found = cluster.get(at, "k").record
    assert len(found.siblings()) == VERSIONS_MAX
    cluster.put(at, "k", b"all in one", context=found.context)
    assert cluster.bodies(at, "k") == [b"all in one"]


def test_a_client_cannot_make_a_record_too_large_to_be_sent() -> None:
    cluster = TestCluster(3)
    body = bytes(60_000)

    def fill() -> None:
        for i in range(VERSIONS_MAX):
            cluster.put("n1", "k", body + b"%d" % i, context={})

    with pytest.raises(TooManyVersions):
        fill()
    assert estimate_record_size(cluster.nodes["n1"].owned("k")) <= RECORD_BYTES_MAX
    cluster.delete("n1", "k")
    assert not cluster.live("n2", "k")


def test_a_merge_may_exceed_the_limit_of_versions() -> None:
    """Versions that other nodes have acknowledged must be kept. A client can reduce their
    number by a write."""
    cluster = TestCluster(3)
    cluster.put("n1", "k")
    bucket_id = cluster.nodes["n1"].buckets.get("b").bucket_id
    for node in cluster.nodes.values():
        for actor in ("a", "b"):
            made = siblings(VERSIONS_MAX, actor=actor)
            cluster.wait(node.local.call(Merge(bucket_id, b"k", made)))
    found = cluster.get("n2", "k").record
    assert len(found.siblings()) == 2 * VERSIONS_MAX + 1
    some = {"a": VERSIONS_MAX}
    cluster.put("n1", "k", b"less", context=some)
    assert len(cluster.live("n1", "k")) == VERSIONS_MAX + 2


def refuses(key: bytes, error: DynamoError) -> Callable[[object], DynamoError | None]:
    return lambda op: error if isinstance(op, Merge) and op.key == key else None


def test_a_rejected_hint_does_not_block_the_others() -> None:
    cluster = TestCluster(3)
    cluster.cut("n3")
    for i in range(100):
        cluster.put("n1", f"k{i:03d}")
    cluster.pass_time(1)
    cluster.heal("n3")
    link, hinted_handoff = cluster.link("n1", "n3"), cluster.nodes["n1"].hinted_handoff
    link.refuse = refuses(b"k050", PeerRefused("n3", "answered 413"))
    cluster.hand_off()
    assert cluster.hints() == {"n1": {"n3": 1}}
    assert hinted_handoff.undeliverable_counts() == {"n3": 1}
    sent = len(cluster.sent)
    cluster.hand_off()
    assert len(cluster.sent) == sent, "it is not sent again without a change"
    cluster.put("n1", "k050", b"smaller")
    link.refuse = lambda op: None
    cluster.hand_off()
    assert cluster.hints() == {} == hinted_handoff.undeliverable_counts()


def test_a_rejected_hint_is_sent_again_after_the_owner_has_restarted() -> None:
    cluster = TestCluster(3)
    cluster.put_without("n3", "n1", "k")
    cluster.heal("n3")
    link, hinted_handoff = cluster.link("n1", "n3"), cluster.nodes["n1"].hinted_handoff
    link.refuse = refuses(b"k", PeerRefused("n3", "answered 413"))
    cluster.hand_off()
    link.refuse = lambda op: None
    cluster.hand_off()
    assert cluster.hints() == {"n1": {"n3": 1}}
    hinted_handoff.member_appeared("n3")
    cluster.hand_off()
    assert cluster.hints() == {}


def test_replies_that_do_not_fit_are_left_for_another_request() -> None:
    large = ReadReply(siblings(3, REPLIES_BYTES_MAX // 4))
    small = MergeReply({"a": 1})
    assert limit_reply_bytes([large, large, small, large]) == [
        large,
        RETRY_REPLY,
        small,
        RETRY_REPLY,
    ]
    assert (
        limit_reply_bytes([ReadReply(siblings(5, REPLIES_BYTES_MAX // 4)), large])[1] == RETRY_REPLY
    )
    assert len(encode_batch(limit_reply_bytes([large] * 9))) < 2 * REPLIES_BYTES_MAX


def test_the_record_of_the_largest_file_fits_into_a_request_between_nodes() -> None:
    """A file of parts also has the length of each chunk."""
    names, sizes = (bytes(32),) * CHUNKS_MAX, (CHUNK_BYTES,) * CHUNKS_MAX
    meta = {"a" * 100: "b" * META_BYTES_MAX}
    draft = make_draft(write=b"w", size=1, etag="e", meta=meta, chunks=names, sizes=sizes)
    merge = Merge(b"incarnat", b"k" * 1024, Record().put(draft, actor="n1", stamp=1 << 60))
    assert len(encode_batch([merge])) + 64 * 1024 < BATCH_BYTES_MAX
