"""A node answers a batch of requests from a peer."""

import pytest
from twisted.internet.defer import CancelledError, Deferred, fail

from dynamo.errors import StorageFull
from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.disk.chunks import digest_of
from dynamo.kernel.storage.records.chunk_pins import IDLE_CHECKS_MAX
from dynamo.kernel.wire.peer_messages import ChunksDiscard, Merge, MergeReply, Read, ReadReply
from tests.support.cluster import TestCluster
from tests.support.disk import record


def merges(cluster: TestCluster) -> list[Merge]:
    bucket_id = cluster.nodes["n1"].buckets.get("b").bucket_id
    return [Merge(bucket_id, key, record(key.decode()), latest=False) for key in (b"a", b"b")]


def test_each_request_of_a_mixed_batch_gets_its_own_reply() -> None:
    cluster = TestCluster(3)
    first, second = merges(cluster)
    read = Read(first.bucket_id, b"none", True)
    replies = cluster.wait(cluster.nodes["n1"].local.handle_batch([first, read, second]))
    assert [type(reply) for reply in replies] == [MergeReply, ReadReply, MergeReply]
    assert replies[1] == ReadReply(Record())


@pytest.mark.parametrize("mixed", [False, True])
def test_merges_continue_if_the_peer_gives_up(mixed: bool) -> None:
    cluster = TestCluster(3)
    ops = merges(cluster)
    node = cluster.nodes["n1"]
    more = [Read(ops[0].bucket_id, b"none", True)] if mixed else []
    answer = node.local.handle_batch([*ops, *more])
    commits = node.records.committer.commits
    cancelled: list[object] = []
    answer.addErrback(lambda f: cancelled.append(f.type))
    answer.cancel()
    cluster.pass_time(1)
    assert cancelled == [CancelledError]
    assert [node.owned(op.key.decode()).versions[0].etag != "" for op in ops] == [True, True]
    assert node.records.committer.commits == commits + 1


def test_a_write_does_not_wait_until_the_chunks_of_a_failed_upload_are_deleted() -> None:
    """A node sends both in one batch, and an upload may have hundreds of thousands of chunks."""
    cluster = TestCluster(1)
    node = cluster.nodes["n1"]
    stored = {digest_of(b"%d" % number): b"%d" % number for number in range(2000)}
    node.chunks.stored.update(stored)
    cluster.wait(node.local.handle_batch([ChunksDiscard(tuple(stored)), merges(cluster)[0]]), 0.05)
    assert node.chunks.stored
    cluster.pass_time(5)
    assert not node.chunks.stored


@pytest.mark.parametrize("is_stored_first", [False, True])
def test_two_transfers_of_one_chunk_leave_no_orphan_on_a_full_disk(is_stored_first, monkeypatch):
    cluster = TestCluster(1)
    node = cluster.nodes["n1"]
    digest = digest_of(b"chunk")
    write = Deferred().addCallback(lambda _: node.chunks.stored.update({digest: b"chunk"}))
    writes = [write, fail(StorageFull())]
    monkeypatch.setattr(type(node.chunks), "write", lambda *_, **__: writes.pop(0))
    node.local.write_chunk(digest, b"chunk")
    if is_stored_first:
        write.callback(None)
    with pytest.raises(StorageFull):
        cluster.wait(node.local.write_chunk(digest, b"chunk"))
    cluster.pass_time(1)
    if not is_stored_first:
        write.callback(None)
    assert (digest in node.chunks.stored) == node.records.pins.is_pinned(digest)


def test_a_chunk_whose_sender_has_disconnected_is_freed_on_a_full_disk(monkeypatch):
    cluster = TestCluster(1)
    node = cluster.nodes["n1"]
    digest = digest_of(b"chunk")
    writes = [Deferred(), fail(StorageFull())]
    monkeypatch.setattr(type(node.chunks), "write", lambda *_, **__: writes.pop(0))
    request = node.local.write_chunk(digest, b"chunk", b"upload")
    request.cancel()
    with pytest.raises(CancelledError):
        cluster.wait(request)
    cluster.pass_time(1)
    node.chunks.stored[digest] = b"chunk"  # A thread cannot be cancelled.
    with pytest.raises(StorageFull):
        cluster.wait(node.local.write_chunk(digest_of(b"other"), b"other"))
    for _ in range(IDLE_CHECKS_MAX + 1):
        node.records.free_chunks(node.records.pins.expire(0))
    cluster.pass_time(1)
    assert digest not in node.chunks.stored
