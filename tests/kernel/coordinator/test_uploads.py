"""An upload of a large body is stored whole or not at all."""

import base64
import hashlib
from typing import Any

import pytest
from blake3 import blake3
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater

from dynamo.errors import BadRequest, QuorumNotMet, StorageFull, TooLarge
from dynamo.kernel.coordinator.bodies.chunk_fan_out import (
    BACKLOG_MIN,
    BUSY_BYTES,
    GATHER_S,
    SINGLE_CHUNKS,
    WARM_CHUNKS,
)
from dynamo.kernel.coordinator.bodies.send_window import (
    GROUP_CHUNKS,
)
from dynamo.kernel.coordinator.bodies.uploads import (
    CHUNK_BYTES,
    INLINE_MAX,
)
from dynamo.kernel.coordinator.requests import PutRequest, RequestOptions, Upload
from dynamo.kernel.replica.transfer import NOTIFY_RETRY_S, deliver_record
from dynamo.kernel.wire import peer_messages
from dynamo.kernel.wire.peer_messages import ChunksDiscard
from dynamo.rest.digests import with_digest_checks
from tests.kernel.coordinator.large_bodies import BIG, LARGE, stored
from tests.support.cluster import Body, TestCluster, body_of
from tests.support.disk import sweep_chunks

WINDOW = GROUP_CHUNKS - 1
"""Chunks in flight to a slow replica while the next one is read."""
LAG_MAX = GROUP_CHUNKS + BACKLOG_MIN


@pytest.mark.parametrize("announced", [True, False])
@pytest.mark.parametrize(
    "size",
    [0, 1, INLINE_MAX, INLINE_MAX + 1, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, len(BIG)],
)
def test_a_body_of_any_size_can_be_read_through_every_node(size: int, announced: bool) -> None:
    """Small bodies make no chunks."""
    cluster = TestCluster(3)
    body = body_of(size)
    work = cluster.nodes["n1"].coordinator.put(
        PutRequest("b", "k", Upload(body=Body(body, announced=announced)), options=RequestOptions())
    )
    written = cluster.run(work)
    cluster.pass_time(2)
    assert written.version is not None
    assert written.version.etag == blake3(body).hexdigest()
    for name in cluster.names:
        assert cluster.stream(name, "k") == body
    assert stored(cluster) == [0 if size <= INLINE_MAX else -(-size // CHUNK_BYTES)] * 3


def test_chunks_are_sent_to_other_nodes_while_the_body_arrives() -> None:
    cluster = TestCluster(3)
    seen: list[list[int]] = []

    class Slow(Body):
        async def read(self, size: int) -> bytes:
            await deferLater(cluster.clock, 0.05)
            seen.append(stored(cluster))
            return await super().read(size)

    work = cluster.nodes["n1"].coordinator.put(
        PutRequest("b", "k", Upload(body=Slow(BIG)), options=RequestOptions())
    )
    cluster.run(work)
    assert seen[-2] == [5, 5, 5]
    assert seen[4] == [3, 3, 3]


def test_an_upload_does_not_wait_for_a_slow_replica() -> None:
    """The replica gets its copy later, by hinted handoff."""
    cluster = TestCluster(3)
    cluster.link("n1", "n3").delay = 3.0
    body = body_of((LAG_MAX + 5) * CHUNK_BYTES)
    before = cluster.clock.seconds()
    written = cluster.put("n1", "k", body)
    assert cluster.clock.seconds() - before < 2
    assert set(written.replicas) == {"n1", "n2"}
    cluster.pass_time(20)
    assert cluster.hints() == {"n1": {"n3": 1}}
    cluster.link("n1", "n3").delay = 0.001
    cluster.hand_off()
    assert cluster.nodes["n3"].owned("k") == cluster.nodes["n1"].owned("k")
    assert stored(cluster) == [LAG_MAX + 5] * 3


@pytest.mark.long
def test_an_upload_slows_down_if_fewer_than_w_replicas_keep_up() -> None:
    """So only a few chunks are in memory for a slow replica."""
    cluster = TestCluster(3)
    for name in ("n2", "n3"):
        cluster.link("n1", name).delay = 0.2
    under_way: list[int] = []
    taken = 0

    class Counting(Body):
        async def read(self, size: int) -> bytes:
            nonlocal taken
            piece = await super().read(size)
            taken += 1 if len(piece) == CHUNK_BYTES else 0
            under_way.append(taken - stored(cluster)[1])
            return piece

    body = body_of(20 * CHUNK_BYTES)
    work = cluster.nodes["n1"].coordinator.put(
        PutRequest("b", "k", Upload(body=Counting(body)), options=RequestOptions())
    )
    cluster.run(work)
    assert max(under_way) <= LAG_MAX
    assert cluster.stream("n2", "k") == body


def count_stored_at_each_read(
    cluster: TestCluster, pause_s: float, breaks_at: int | None = None
) -> list[int]:
    """Upload 18 small chunks with pauses. Return how many of them n2 has after each pause."""
    bodies, seen = cluster.nodes["n1"].coordinator.bodies, list[int]()
    bodies.inline_max, bodies.chunk_bytes = 99, 100

    class Slow(Body):
        async def read(self, size: int) -> bytes:
            await deferLater(cluster.clock, pause_s if size else 0)
            if len(seen) == breaks_at:
                raise BadRequest("incomplete_body", "The client went.")
            seen.extend(stored(cluster)[1:2] if size else ())
            return await super().read(size)

    body = b"".join(b"%100d" % number for number in range(18))
    upload = Upload(body=Slow(body))
    cluster.run(
        cluster.nodes["n1"].coordinator.put(PutRequest("b", "k", upload, options=RequestOptions()))
    )
    assert cluster.stream("n2", "k") == body
    return seen


def test_chunks_of_a_large_fast_upload_are_batched() -> None:
    seen = count_stored_at_each_read(TestCluster(3), 0.01)
    assert seen == [*range(SINGLE_CHUNKS), *[8] * 4, *[12] * 4, *[16] * 3]


def test_no_chunk_waits_long_for_its_batch() -> None:
    assert count_stored_at_each_read(TestCluster(3), 2 * GATHER_S) == [*range(19)]


def test_chunks_skip_batching_under_memory_pressure() -> None:
    cluster = TestCluster(3)
    budget = cluster.nodes["n1"].coordinator.bodies.budget
    room = budget.hold(CHUNK_BYTES)
    waiting = Deferred.fromCoroutine(budget.take(budget.limit))
    assert count_stored_at_each_read(cluster, 0.01) == [*range(19)]
    room.free()
    cluster.wait(waiting).free()


def test_upload_failing_with_a_partial_batch_leaves_nothing() -> None:
    cluster = TestCluster(3)
    with pytest.raises(BadRequest):
        count_stored_at_each_read(cluster, 0.01, breaks_at=SINGLE_CHUNKS + 2)
    cluster.pass_time(5)
    assert (stored(cluster), cluster.nodes["n1"].coordinator.bodies.budget.used) == ([0] * 3, 0)


def count_chunks_in_flight(cluster: TestCluster, chunks: int) -> list[int]:
    """Upload a body to slow replicas. Return how many chunks they lack at each of its reads."""
    for name in ("n2", "n3"):
        cluster.link("n1", name).delay = 0.1
    under_way: list[int] = []

    class Counting(Body):
        async def read(self, size: int) -> bytes:
            piece = await super().read(size)
            if len(piece) == CHUNK_BYTES:
                under_way.append(1 + len(under_way) - stored(cluster)[1])
            return piece

    body = body_of(chunks * CHUNK_BYTES)
    work = cluster.nodes["n1"].coordinator.put(
        PutRequest("b", "k", Upload(body=Counting(body)), options=RequestOptions())
    )
    cluster.run(work)
    # The first chunk is read in two pieces, so the list begins with the second piece.
    return under_way


def test_idle_node_reads_ahead_while_the_first_chunks_are_in_flight() -> None:
    assert count_chunks_in_flight(TestCluster(3), WINDOW + 1) == [*range(1, WINDOW + 1)]


def test_on_a_busy_node_the_number_of_chunks_in_flight_grows_with_the_body() -> None:
    """A short body would gain nothing by more chunks in flight, and other requests would wait
    longer."""
    cluster = TestCluster(3)
    cluster.nodes["n1"].coordinator.bodies.budget.hold(BUSY_BYTES)
    under_way = count_chunks_in_flight(cluster, 24)
    assert max(under_way[: WARM_CHUNKS - 1]) == 0
    assert max(under_way[: 2 * WARM_CHUNKS - 1]) == 1
    assert max(under_way) == WINDOW


def test_upload_that_ends_during_chunk_hashing_frees_its_memory() -> None:
    cluster = TestCluster(3)
    bodies = cluster.nodes["n1"].coordinator.bodies
    bodies.in_thread = lambda call: Deferred()
    work = Deferred.fromCoroutine(
        cluster.nodes["n1"].coordinator.put(
            PutRequest("b", "k", Upload(body=Body(BIG)), options=RequestOptions())
        )
    )
    cluster.pass_time(1)
    assert bodies.budget.used == CHUNK_BYTES
    work.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    assert bodies.budget.used == 0


def test_an_upload_whose_metadata_is_rejected_leaves_no_chunks() -> None:
    def describe() -> dict[str, str]:
        raise BadRequest("bad_digest", "The checksum is wrong.")

    cluster = TestCluster(3)
    with pytest.raises(BadRequest):
        cluster.put("n1", "k", LARGE, upload={"describe": describe})
    cluster.pass_time(5)
    assert stored(cluster) == [0] * 3


def checked(body: bytes, algorithm: str, claimed: bytes) -> dict[str, Any]:
    """Return the fields of an upload whose client has sent the digest of `claimed`."""
    header = {"md5": b"content-md5", "sha256": b"x-amz-checksum-sha256"}[algorithm]
    digest = base64.b64encode(hashlib.new(algorithm, claimed).digest())
    return {"body": with_digest_checks(Body(body), {header: digest})}


@pytest.mark.parametrize("claim", ["md5", "sha256"])
@pytest.mark.parametrize("size", [3, len(BIG)])
def test_a_body_with_correct_digests_is_accepted(size: int, claim: str) -> None:
    cluster = TestCluster(3)
    body = BIG[:size]
    cluster.put("n1", "k", body, upload=checked(body, claim, body))
    assert cluster.stream("n2", "k") == body


@pytest.mark.parametrize("delay", [0.0, 0.5])
@pytest.mark.parametrize("claim", ["md5", "sha256"])
@pytest.mark.parametrize("size", [3, len(BIG)])
def test_a_body_with_a_wrong_digest_leaves_nothing_on_any_node(
    size: int, claim: str, delay: float
) -> None:
    """Chunks that were still on their way are deleted too."""
    cluster = TestCluster(4)
    for name in cluster.names:
        cluster.link(cluster.ranking("k")[0], name).chunk_delay = delay
    wrong = checked(BIG[:size], claim, BIG[:size] + b"!")
    with pytest.raises(BadRequest) as caught:
        cluster.put(cluster.ranking("k")[0], "k", BIG[:size], upload=wrong)
    assert caught.value.code == "digest_mismatch"
    cluster.pass_time(30)
    assert stored(cluster) == [0] * 4
    assert cluster.live("n2", "k") == ()


@pytest.mark.parametrize("delay", [0.0, 0.5])
def test_a_client_that_disconnects_leaves_no_chunks(delay: float) -> None:
    cluster = TestCluster(3)
    for name in ("n2", "n3"):
        cluster.link("n1", name).chunk_delay = delay
    upload = Upload(body=Body(BIG, breaks_at=4 * CHUNK_BYTES))
    with pytest.raises(BadRequest):
        cluster.run(
            cluster.nodes["n1"].coordinator.put(
                PutRequest("b", "k", upload, options=RequestOptions())
            )
        )
    cluster.pass_time(30)
    assert stored(cluster) == [0] * 3


def test_late_chunks_are_deleted_with_their_file() -> None:
    """A slow node got the file from another node meanwhile."""
    cluster = TestCluster(3)
    first, other, slow = cluster.ranking("k")
    cluster.link(first, slow).chunk_delay = 6.0
    cluster.put(first, "k", BIG[: 3 * CHUNK_BYTES])
    cluster.run(deliver(cluster, other, slow, "k"))
    cluster.pass_time(10)
    cluster.put(first, "k", b"small")
    cluster.pass_time(60)
    assert stored(cluster) == [0] * 3


@pytest.mark.parametrize("conflicts", ["siblings", "latest"])
@pytest.mark.parametrize("newer", [b"small", None], ids=["replaced", "deleted"])
def test_no_chunk_stays_for_a_version_that_arrives_after_a_newer_one(
    conflicts: str, newer: bytes | None
) -> None:
    cluster = TestCluster(3, conflicts=conflicts)
    first, other, slow = cluster.ranking("k")
    cluster.link(first, slow).delay = 0.2
    cluster.put(first, "k", BIG)
    if newer is None:
        cluster.delete(other, "k")
    else:
        cluster.put(other, "k", newer)
    cluster.pass_time(30)
    assert stored(cluster) == [0] * 3


def test_a_fallback_keeps_no_chunks_if_the_record_goes_to_other_nodes() -> None:
    cluster = TestCluster(4)
    first, second, third, fallback = cluster.ranking("k")
    cluster.cut(third)
    cluster.link(first, second).delay = 0.2
    written = cluster.begin(cluster.put_later(first, "k", BIG))
    cluster.until(lambda: bool(cluster.nodes[fallback].chunks.stored), "the first chunk")
    cluster.believe(fallback, "dead")
    cluster.wait(written)
    cluster.heal(fallback)
    cluster.pass_time(30)
    assert not cluster.nodes[fallback].chunks.stored
    assert cluster.stream(fallback, "k") == BIG


def test_no_chunk_of_a_stored_file_is_discarded() -> None:
    """A slow node may still wait for the record that names them."""
    cluster = TestCluster(3)
    cluster.put("n1", "k", BIG)
    cluster.pass_time(30)
    assert not [what for _, _, what in cluster.sent if isinstance(what, ChunksDiscard)]


async def deliver(cluster: TestCluster, here: str, there: str, key: str) -> None:
    """Bring a record with its chunks from one node to another, as hinted handoff does."""
    node, bucket_id = cluster.nodes[here], cluster.nodes[here].buckets.get("b").bucket_id
    record = node.records.read(bucket_id, key.encode())
    merge = peer_messages.Merge(bucket_id, key.encode(), record)
    await deliver_record(node.view, node.view.replica(there), merge)


def test_a_body_is_deleted_if_its_record_finds_no_quorum() -> None:
    """The other nodes have taken the chunks, but not the record."""
    cluster = TestCluster(3)
    for name in ("n2", "n3"):
        cluster.nodes[name].engine.bytes_max = 0
    with pytest.raises(StorageFull):
        cluster.put("n1", "k", BIG)
    cluster.pass_time(30)
    assert stored(cluster)[1:] == [0, 0]


def test_a_body_that_is_too_large_for_the_disks_leaves_no_chunks() -> None:
    """The client gets the answer while it still sends."""
    cluster = TestCluster(3)
    for node in cluster.nodes.values():
        node.chunks.bytes_max = 3 * CHUNK_BYTES
    with pytest.raises(StorageFull):
        cluster.put("n1", "k", BIG)
    cluster.pass_time(30)
    assert stored(cluster) == [0] * 3


def test_an_upload_succeeds_though_one_of_three_disks_is_full() -> None:
    """The third node gets its copy when it has space."""
    cluster = TestCluster(3)
    cluster.nodes["n3"].chunks.bytes_max = 3 * CHUNK_BYTES
    cluster.put("n1", "k", BIG)
    cluster.pass_time(2)
    cluster.nodes["n3"].chunks.bytes_max = None
    cluster.hand_off()
    assert cluster.nodes["n3"].owned("k") == cluster.nodes["n1"].owned("k")
    assert stored(cluster) == [6] * 3


@pytest.mark.parametrize("announced", [True, False])
def test_a_body_over_the_limit_is_rejected(announced: bool) -> None:
    """It is refused at once if its length was announced, and otherwise when it crosses the
    limit."""
    cluster = TestCluster(3)
    cluster.nodes["n1"].coordinator.bodies.max_bytes = 3 * CHUNK_BYTES
    upload = Upload(body=Body(BIG, announced=announced))
    with pytest.raises(TooLarge):
        cluster.run(
            cluster.nodes["n1"].coordinator.put(
                PutRequest("b", "k", upload, options=RequestOptions())
            )
        )
    cluster.pass_time(5)
    assert stored(cluster) == [0] * 3


def test_an_upload_fails_in_time_if_all_other_replicas_hang() -> None:
    cluster = TestCluster(3)
    for name in ("n2", "n3"):
        cluster.link("n1", name).hang = True
    with pytest.raises(QuorumNotMet):
        cluster.run(cluster.put_later("n1", "k", body_of(20 * CHUNK_BYTES)), seconds=25)
    cluster.pass_time(30)
    assert stored(cluster)[0] == 0


def test_replica_that_was_partitioned_when_upload_failed_frees_its_chunks_later() -> None:
    cluster = TestCluster(3)
    for link in cluster.around("n3"):
        link.deaf = True
    body = Body(body_of(3 * CHUNK_BYTES), breaks_at=CHUNK_BYTES + 1)
    with pytest.raises(BadRequest):
        cluster.put("n1", "k", upload={"body": body})
    cluster.pass_time(1)
    cluster.cut("n3")
    cluster.pass_time(60)
    assert stored(cluster) == [0, 0, 1]
    cluster.heal()
    cluster.pass_time(NOTIFY_RETRY_S + 1)
    assert stored(cluster) == [0, 0, 0]


def test_stalled_uploads_do_not_delay_others() -> None:
    """While a node waits for a client, it holds no memory that other requests need."""
    cluster = TestCluster(3)
    coordinator = cluster.nodes["n1"].coordinator
    uploads = []

    class Stalled(Body):
        async def read(self, size: int) -> bytes:
            if self._at:
                await Deferred()
            return await super().read(size)

    for number in range(200):
        upload = Upload(body=Stalled(BIG))
        work = coordinator.put(PutRequest("b", f"slow {number}", upload, options=RequestOptions()))
        uploads.append(Deferred.fromCoroutine(work))
        uploads[-1].addErrback(lambda failure: failure.trap(CancelledError))
    cluster.pass_time(1)
    before = cluster.clock.seconds()
    cluster.put("n1", "k", BIG)
    assert cluster.clock.seconds() - before < 1
    for waiting in uploads:
        waiting.cancel()


def test_chunks_in_flight_to_slow_nodes_count_in_the_memory_budget() -> None:
    cluster = TestCluster(3)
    for other in ("n2", "n3"):
        cluster.link("n1", other).delay = 0.2
    budget = cluster.nodes["n1"].coordinator.bodies.budget
    used: list[int] = []

    class Looking(Body):
        async def read(self, size: int) -> bytes:
            used.append(budget.used)
            return await super().read(size)

    upload = Upload(body=Looking(body_of(8 * CHUNK_BYTES)))
    cluster.run(
        cluster.nodes["n1"].coordinator.put(PutRequest("b", "k", upload, options=RequestOptions()))
    )
    assert max(used) >= 2 * CHUNK_BYTES
    cluster.pass_time(5)
    assert budget.used == 0


def test_two_equal_objects_share_their_chunks_until_both_are_deleted() -> None:
    cluster = TestCluster(1)
    cluster.put("n1", "k", BIG)
    cluster.put("n1", "l", BIG)
    assert stored(cluster) == [6]
    cluster.delete("n1", "k")
    cluster.pass_time(1)
    assert cluster.stream("n1", "l") == BIG
    cluster.delete("n1", "l")
    cluster.pass_time(1)
    assert stored(cluster) == [0]


@pytest.mark.parametrize("dies", [False, True])
def test_an_upload_keeps_the_chunk_of_a_deleted_file_as_long_as_its_node_runs(dies: bool) -> None:
    cluster, data = TestCluster(3), body_of(CHUNK_BYTES)
    goes_on: Deferred[None] = Deferred()

    class Slow(Body):
        async def read(self, size: int) -> bytes:
            if self._at == CHUNK_BYTES and not goes_on.called:
                await goes_on
            return await super().read(size)

    cluster.put("n2", "equal", data)
    uploading = cluster.begin(cluster.put_later("n1", "k", upload={"body": Slow(data + b"end")}))
    cluster.pass_time(1)
    cluster.delete("n2", "equal")
    cluster.pass_time(1)
    if dies:
        cluster.restart("n1")
    cluster.pass_time(200)
    assert stored(cluster)[1:] == [0 if dies else 1] * 2
    if not dies:
        goes_on.callback(None)
        cluster.wait(uploading)
        assert cluster.stream("n3", "k") == data + b"end"


@pytest.mark.long
def test_a_restart_deletes_the_chunks_of_an_unfinished_upload() -> None:
    cluster = TestCluster(3)
    cluster.put("n1", "kept", BIG)
    uploading = cluster.begin(cluster.put_later("n1", "k", body_of(30 * CHUNK_BYTES)[::-1]))
    cluster.pass_time(0.01)
    assert stored(cluster)[0] > 6
    cluster.restart("n1")
    cluster.run(sweep_chunks(cluster.nodes["n1"].records))
    assert stored(cluster)[0] == 6
    uploading.addErrback(lambda _: None)


@pytest.mark.parametrize("size", [3, 5])
def test_a_long_upload_succeeds_although_the_other_replicas_were_restarted(size: int) -> None:
    """They have forgotten what they need the first chunks for, and delete them."""
    cluster = TestCluster(size)
    first, *others = cluster.ranking("k")

    class Slow(Body):
        async def read(self, size: int) -> bytes:
            await deferLater(cluster.clock, 10)  # type: ignore[arg-type]
            return await super().read(size)

    work = cluster.put_later(first, "k", upload={"body": Slow(BIG)})
    uploading = cluster.begin(work)
    cluster.pass_time(35)
    for name in others:
        cluster.restart(name)
        cluster.run(sweep_chunks(cluster.nodes[name].records))
    assert len(cluster.wait(uploading, 100).replicas) >= 2
    assert cluster.stream(others[0], "k") == BIG


@pytest.mark.parametrize(("body", "requests"), [(LARGE, 0), (BIG, 1)], ids=["short", "long"])
def test_a_long_upload_makes_all_replicas_sync_early(body: bytes, requests: int) -> None:
    cluster, asked = TestCluster(3), list[str]()
    for name, node in cluster.nodes.items():
        node.local.handlers[peer_messages.ChunksMissing] = lambda op, name=name: (
            asked.append(name) or peer_messages.ChunksReply(())
        )
    cluster.put("n1", "k", body)
    assert sorted(asked) == sorted(cluster.names) * requests


@pytest.mark.parametrize("other", ["loses chunks", "fails later", "hangs"])
@pytest.mark.parametrize("losses", [1, 3])
def test_chunks_that_a_restarted_replica_has_lost_are_sent_again(other: str, losses: int) -> None:
    """Staged chunks are lost in the restart, and the sweep deletes others during the resend."""
    cluster = TestCluster(3)
    body = b"".join(bytes([number]) * CHUNK_BYTES for number in range(3))

    def lose_chunks(name: str) -> None:
        node, lost = cluster.nodes[name], list(range(losses))
        merge = node.local.handlers[peer_messages.Merge]

        def lose_and_merge(op: peer_messages.Merge) -> object:
            if lost and not op.hint_for:
                node.chunks.delete(op.record.versions[0].chunks[lost.pop()])
            return merge(op)

        node.local.handlers[peer_messages.Merge] = lose_and_merge

    def reject() -> None:
        raise StorageFull

    lose_chunks("n2")
    if other == "loses chunks":
        lose_chunks("n3")
    else:
        delay_s = 0.1 if other == "fails later" else 1000
        handlers = cluster.nodes["n3"].local.handlers
        handlers[peer_messages.Merge] = lambda op: deferLater(cluster.clock, delay_s, reject)
    cluster.put("n1", "k", body)
    assert stored(cluster).count(3) >= 2
    assert cluster.stream("n1", "k") == body
