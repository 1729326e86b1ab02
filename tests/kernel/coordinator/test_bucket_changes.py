"""A bucket change is known to all live members when it is answered. Racing changes end in
one state."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Any
from unittest.mock import Mock

import pytest
from twisted.internet.defer import Deferred, fail
from twisted.internet.task import deferLater

from dynamo.errors import (
    BucketExists,
    DynamoError,
    FileExists,
    NoSuchBucket,
    NotReady,
    QuorumNotMet,
    ResultReplaced,
    StorageFull,
    TooLarge,
)
from dynamo.kernel.coordinator.buckets.bucket_closing import MARKER_EXPIRY_MS
from dynamo.kernel.coordinator.requests import (
    Attempt,
    PutRequest,
    RequestOptions,
    Upload,
    WriteResult,
)
from dynamo.kernel.coordinator.write_request import WriteRequest
from dynamo.kernel.coordinator.writes import WriteCoordinator
from dynamo.kernel.events import Notice
from dynamo.kernel.model.bucket import CLOSING, DOCUMENTS_BYTES_MAX, Bucket, BucketProperties
from dynamo.kernel.model.record import make_draft
from dynamo.kernel.wire import peer_messages
from dynamo.kernel.wire.peer_messages import BucketForward, BucketMerge
from tests.support.cluster import Body, TestCluster

PLAIN = BucketProperties()
STRICT = RequestOptions(quorum="strict")


def create(cluster: TestCluster, at: str, name: str = "new", **more: Any) -> Any:
    return cluster.run(cluster.nodes[at].coordinator.create_bucket(name, BucketProperties(**more)))


def delete(cluster: TestCluster, at: str, name: str = "new") -> Any:
    return cluster.run(cluster.nodes[at].coordinator.delete_bucket(name))


def known(cluster: TestCluster, name: str = "new") -> list[bool]:
    return [node.buckets.get(name).exists for node in cluster.nodes.values()]


def serializer(cluster: TestCluster, name: str = "new") -> str:
    ring = cluster.ring
    return ring.ranking(ring.partition(b"buckets!", name.encode()))[0]


def test_a_bucket_change_is_known_everywhere_when_it_is_answered() -> None:
    """This holds for creating and for deleting a bucket."""
    cluster = TestCluster(5)
    for at in cluster.names:
        coordinator, bucket = create(cluster, at)
        assert coordinator == serializer(cluster)
        assert bucket.exists
        assert known(cluster) == [True] * 5
        delete(cluster, at)
        assert known(cluster) == [False] * 5


def test_creating_an_existing_bucket_fails_on_every_node() -> None:
    """So does deleting or finding a missing one."""
    cluster = TestCluster(3)
    create(cluster, "n1")
    for at in cluster.names:
        with pytest.raises(BucketExists):
            create(cluster, at)
    delete(cluster, "n2")
    for at in cluster.names:
        with pytest.raises(NoSuchBucket):
            delete(cluster, at)
        with pytest.raises(NoSuchBucket):
            cluster.run(cluster.nodes[at].coordinator.find_bucket("new"))


def test_one_node_reports_bucket_creation_and_deletion() -> None:
    """The node that took the request tells them. A change of properties is not told."""
    cluster, told = TestCluster(3), list[Notice]()
    for node in cluster.nodes.values():
        node.coordinator.buckets.notify = told.append
    create(cluster, "n1")
    change = cluster.nodes["n2"].coordinator.put_bucket("new", BucketProperties(n=2))
    cluster.run(change)
    delete(cluster, "n3")
    assert [(each.node, each.kind) for each in told] == [
        ("n1", "bucket_made"),
        ("n3", "bucket_deleted"),
    ]


def test_put_bucket_creates_or_changes_a_bucket() -> None:
    """The result tells which. The new properties replace all old ones."""
    cluster = TestCluster(3)
    coordinator = cluster.nodes["n1"].coordinator
    assert cluster.run(coordinator.put_bucket("new", BucketProperties(n=2)))[2] is True
    assert cluster.run(coordinator.put_bucket("new", BucketProperties(n=1)))[2] is False
    assert cluster.run(
        cluster.nodes["n3"].coordinator.find_bucket("new")
    ).properties == BucketProperties(n=1)
    assert [b.name for b in cluster.run(coordinator.list_buckets())] == ["b", "new"]


def test_only_one_of_several_racing_creates_succeeds() -> None:
    """All changes of one bucket name go through the same node."""
    cluster = TestCluster(5)
    racing = [
        cluster.begin(cluster.nodes[at].coordinator.create_bucket("new", PLAIN))
        for at in cluster.names
    ]
    outcomes = []
    for race in racing:
        try:
            cluster.wait(race)
            outcomes.append("made")
        except BucketExists:
            outcomes.append("there")
    assert sorted(outcomes) == ["made"] + ["there"] * 4


def test_retrying_a_change_brings_it_to_the_members_that_missed_it() -> None:
    """The second request finds nothing to change, but is answered only when the other members have
    the change too."""
    cluster = TestCluster(3)
    first = serializer(cluster)
    other = next(name for name in cluster.names if name != first)
    made = Bucket("new").create(1, 1, PLAIN)
    for name in cluster.names:
        if name != other:
            cluster.wait(cluster.nodes[name].buckets.merge([made]))
    assert cluster.run(cluster.nodes[first].coordinator.put_bucket("new", PLAIN))[2] is False
    assert known(cluster) == [True] * 3


@pytest.mark.parametrize("seed", range(10))
def test_racing_changes_converge_if_nodes_disagree_on_who_is_up(
    seed: int,
) -> None:
    """Two nodes may then both order the changes of one name. All members still end in the
    same state."""
    cluster = TestCluster(5, seed=seed)
    first = serializer(cluster)
    for other in cluster.names[::2]:
        if other != first:
            cluster.told(other, first, "suspect")
    for here in cluster.names:
        for there in cluster.names:
            cluster.link(here, there).jitter = 0.05
    races = []
    for _ in range(6):
        at = cluster.rng.choice(cluster.names)
        coordinator = cluster.nodes[at].coordinator
        work = coordinator.create_bucket("new", PLAIN) if cluster.rng.random() < 0.6 else None
        races.append(cluster.begin(work if work is not None else coordinator.delete_bucket("new")))
        cluster.pass_time(cluster.rng.random() * 0.1)
    for race in races:
        with suppress(DynamoError):
            cluster.wait(race)
    cluster.pass_time(1)
    assert len({str(node.buckets.get("new")) for node in cluster.nodes.values()}) == 1


def test_a_recreated_bucket_is_empty() -> None:
    """Deleting a bucket deletes its files at once."""
    cluster = TestCluster(3)
    create(cluster, "n1")
    put(cluster, "n1", "new", b"old")
    delete(cluster, "n2")
    create(cluster, "n3")
    found = cluster.run(cluster.nodes["n1"].coordinator.get("new", "k", options=RequestOptions()))
    assert found.record.siblings() == ()


def put(cluster: TestCluster, at: str, bucket: str, body: bytes) -> None:
    upload = Upload(body=Body(body))
    cluster.run(
        cluster.nodes[at].coordinator.put(PutRequest(bucket, "k", upload, options=RequestOptions()))
    )
    cluster.pass_time(1)


def test_a_bucket_change_does_not_wait_for_a_dead_member() -> None:
    """The member learns of the change when it is back, before it serves requests."""
    cluster = TestCluster(3)
    cluster.cut("n3")
    before = cluster.clock.seconds()
    create(cluster, "n1")
    assert cluster.clock.seconds() - before < 0.5
    assert known(cluster) == [True, True, False]


def test_bucket_change_stops_waiting_when_unresponsive_member_is_declared_dead() -> None:
    cluster = TestCluster(3)
    silent = next(name for name in cluster.names if name != serializer(cluster))
    asker = next(name for name in cluster.names if name not in (silent, serializer(cluster)))
    for link in cluster.around(silent):
        link.hang = True
    making = cluster.begin(cluster.nodes[asker].coordinator.create_bucket("new", PLAIN))
    cluster.pass_time(2.0)
    cluster.believe(silent, "dead")
    before = cluster.clock.seconds()
    cluster.wait(making)
    assert cluster.clock.seconds() - before < 3.0


def test_a_bucket_change_without_a_quorum_fails() -> None:
    """One of three members is no quorum. Neither can such a member say that a bucket does
    not exist."""
    cluster = TestCluster(3)
    cluster.cut("n2")
    cluster.cut("n3")
    with pytest.raises(QuorumNotMet):
        create(cluster, "n1")
    with pytest.raises(QuorumNotMet):
        cluster.run(cluster.nodes["n1"].coordinator.find_bucket("new"))


def test_a_bucket_change_does_not_busy_loop_when_all_peers_have_died() -> None:
    """It checks the list of members at intervals until its time is over."""
    cluster = TestCluster(3)
    create(cluster, "n1")
    node = cluster.nodes["n1"]
    cluster.cut("n2")
    cluster.cut("n3")
    looks = Mock(side_effect=[node.view.members()] * 200)
    node.view.members = looks  # type: ignore[method-assign]
    register = node.coordinator.buckets.register
    bucket = register.table.get("new")
    began = cluster.clock.seconds()
    with pytest.raises(QuorumNotMet):
        cluster.run(register.publish(bucket.delete(bucket.stamp + 1), began + 10))
    assert cluster.clock.seconds() - began == pytest.approx(10, abs=0.2)
    assert looks.call_count > 10


@pytest.mark.parametrize("fault", ["down", "hang", "disk"])
def test_a_bucket_change_continues_without_a_live_member_that_fails(fault: str) -> None:
    """That member alone is reminded, so that it catches up before it serves again."""
    cluster = TestCluster(3)
    failing = serializer(cluster)
    at = next(name for name in cluster.names if name != failing)
    if fault == "disk":
        cluster.nodes[failing].drive.fault = StorageFull()
    for link in cluster.around(failing) if fault != "disk" else ():
        setattr(link, fault, True)
    before = cluster.clock.seconds()
    create(cluster, at)
    assert cluster.clock.seconds() - before < 0.7
    assert known(cluster) == [name != failing for name in cluster.names]
    assert cluster.nodes[at].view.reminded == [failing]


@pytest.mark.parametrize("fault", ["down", "hang", "deaf"])
@pytest.mark.parametrize("change", ["create", "delete"])
def test_a_bucket_change_whose_reply_is_lost_takes_effect_once(fault: str, change: str) -> None:
    """The second attempt finds the change done and reports success."""
    cluster = TestCluster(5)
    first = serializer(cluster)
    asker = next(name for name in cluster.names if name != first)
    if change == "delete":
        create(cluster, first)
    setattr(cluster.link(asker, first), fault, True)
    if change == "create":
        create(cluster, asker)
    else:
        delete(cluster, asker)
    cluster.pass_time(12)
    assert known(cluster) == [change == "create"] * 5
    assert {n.buckets.get("new").generation for n in cluster.nodes.values()} == {1}


def test_after_a_refused_connection_the_error_of_the_next_node_counts() -> None:
    """The first node cannot have made the change. So if the next node says that the bucket exists,
    it existed before."""
    cluster = TestCluster(5)
    first = serializer(cluster)
    asker = next(name for name in cluster.names if name != first)
    cluster.link(asker, first).down = True
    with pytest.raises(NoSuchBucket):
        delete(cluster, asker)
    create(cluster, first, n=1)
    with pytest.raises(BucketExists):
        create(cluster, asker, n=2)
    assert cluster.nodes[asker].buckets.get("new").properties == BucketProperties(n=1)


def test_node_queries_a_quorum_before_reporting_a_bucket_missing() -> None:
    """If it missed the creation, it learns of the bucket from the answers."""
    cluster = TestCluster(3)
    cluster.cut("n3")
    create(cluster, "n1")
    cluster.heal("n3")
    assert cluster.run(cluster.nodes["n3"].coordinator.find_bucket("new")).exists
    assert known(cluster) == [True] * 3


def test_a_bucket_deleted_while_a_node_is_down_stays_deleted() -> None:
    """Hints bring back none of its files, neither in the old bucket nor in a new one with
    the same name."""
    cluster = TestCluster(3)
    create(cluster, "n1")
    put(cluster, "n1", "new", b"old")
    cluster.cut("n3")
    put(cluster, "n1", "new", b"newer")
    delete(cluster, "n1")
    create(cluster, "n2")
    cluster.heal("n3")
    states = cluster.nodes["n1"].buckets.states.values()
    cluster.wait(cluster.nodes["n3"].buckets.merge(states))
    cluster.hand_off()
    for at in cluster.names:
        found = cluster.run(
            cluster.nodes[at].coordinator.get("new", "k", options=RequestOptions(r=3))
        )
        assert found.record.siblings() == ()


def test_bucket_cleanup_frees_the_data_of_deleted_buckets() -> None:
    """It removes records, chunks and their share of the totals in small steps."""
    cluster = TestCluster(3)
    create(cluster, "n1")
    cluster.put("n1", "kept")
    bucket_id = cluster.nodes["n1"].buckets.get("new").bucket_id
    draft = make_draft(write=b"w", size=1, etag="", body=b"x")
    for node in cluster.nodes.values():
        for i in range(300):
            node.records.store_client_write(
                bucket_id, b"%d" % i, draft, actor=node.actor, stamp=1, context=None
            )
    cluster.pass_time(1)
    put(cluster, "n1", "new", bytes(3_000_000))
    cluster.run(cluster.nodes["n2"].coordinator.delete_bucket("new", purge=True))
    for node in cluster.nodes.values():
        reaper = node.background.bucket_cleanup
        assert reaper.progress() == (0, 0)
        for _ in range(10):
            cluster.run(reaper.step())
        assert reaper.progress() == (1, 0)
        cluster.pass_time(1)
        assert list(node.records.scan(bucket_id, b"", b"")) == []
        assert node.chunks.stored == {}
        assert node.records.totals() == (1, 1)


def test_a_long_list_of_buckets_is_sent_in_pages() -> None:
    cluster = TestCluster(1)
    node = cluster.nodes["n1"]
    states = [node.buckets.get(f"name{i:04d}").create(1, 1, PLAIN) for i in range(2500)]
    cluster.wait(node.buckets.merge(states))
    found, after, done = [], "", False
    while not done:
        reply = cluster.wait(node.local.call(peer_messages.BucketList(after)))
        assert isinstance(reply, peer_messages.BucketsReply)
        found += [b.name for b in reply.buckets]
        after, done = found[-1], reply.done
    assert found == sorted(["b", *(b.name for b in states)])


def test_bucket_configuration_propagates_and_survives_other_changes() -> None:
    cluster = TestCluster(3)
    create(cluster, "n1")
    cluster.run(cluster.nodes["n2"].coordinator.change_documents("new", lambda _: {"tags": "a"}))
    cluster.run(cluster.nodes["n3"].coordinator.put_bucket("new", BucketProperties(n=1)))
    for node in cluster.nodes.values():
        properties = node.buckets.get("new").properties
        assert (properties.n, properties.document("tags")) == (1, "a")


def test_too_much_configuration_is_rejected() -> None:
    cluster = TestCluster(3)
    create(cluster, "n1")
    coordinator = cluster.nodes["n1"].coordinator
    with pytest.raises(TooLarge):
        cluster.run(
            coordinator.change_documents("new", lambda _: {"tags": "a" * DOCUMENTS_BYTES_MAX + "a"})
        )
    assert cluster.nodes["n1"].buckets.get("new").properties == BucketProperties()
    with pytest.raises(NoSuchBucket):
        cluster.run(coordinator.change_documents("gone", lambda _: {"tags": "a"}))


def test_a_node_that_was_paused_does_not_serve_the_deleted_bucket_of_that_name() -> None:
    """The bucket was deleted and made again meanwhile, and the node has not heard of it yet."""
    cluster = TestCluster(3)
    create(cluster, "n1")
    cluster.cut("n3")
    delete(cluster, "n1")
    _, made = create(cluster, "n1")
    cluster.heal("n3")
    sleeper = cluster.nodes["n3"]
    assert sleeper.buckets.get("new").generation == made.generation - 1
    sleeper.view.has_slept = True
    assert cluster.run(sleeper.coordinator.find_bucket("new")) == made


def test_node_that_was_paused_lists_the_buckets_that_the_others_made_meanwhile() -> None:
    cluster = TestCluster(3)
    cluster.cut("n3")
    create(cluster, "n1")
    cluster.heal("n3")
    sleeper = cluster.nodes["n3"]
    sleeper.view.has_slept = True
    assert "new" in [b.name for b in cluster.run(sleeper.coordinator.list_buckets())]


@pytest.mark.parametrize("again", [False, True], ids=["closing", "made again"])
def test_write_is_not_acked_if_the_bucket_was_deleted_during_a_pause(
    again: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The other node found no file, and the sleeping node has not heard that the bucket closes."""
    cluster = TestCluster(3)
    create(cluster, "n1")
    sleeper, other = cluster.nodes["n3"], cluster.nodes["n1"].coordinator
    write = WriteCoordinator.write

    async def write_and_sleep(writer: WriteCoordinator, order: WriteRequest) -> WriteResult:
        written = await write(writer, order)
        cluster.cut("n3")
        await other.change_documents("new", lambda _: {CLOSING: str(cluster.wall_ms())})
        if again:
            await other.buckets.delete("new")
            await other.create_bucket("new", BucketProperties())
        cluster.heal("n3")
        sleeper.view.has_slept = True
        return written

    monkeypatch.setattr(WriteCoordinator, "write", write_and_sleep)
    with pytest.raises(NoSuchBucket if again else NotReady):
        cluster.run(
            sleeper.coordinator.put(
                PutRequest("new", "k", Upload(body=Body(b"x")), options=RequestOptions())
            )
        )


def test_paused_then_partitioned_node_serves_its_known_buckets() -> None:
    cluster = TestCluster(3)
    _, made = create(cluster, "n1")
    cluster.cut("n3")
    cluster.nodes["n3"].view.has_slept = True
    assert cluster.run(cluster.nodes["n3"].coordinator.find_bucket("new"), 1.1) == made


@pytest.mark.parametrize("again", [False, True], ids=["deleted", "made again"])
def test_no_file_is_acknowledged_in_a_bucket_that_other_nodes_know_as_deleted(again: bool) -> None:
    """Nobody would find the file. The node that takes the request has not heard of the deletion."""
    cluster = TestCluster(3)
    create(cluster, "n1")
    cluster.cut("n3")
    delete(cluster, "n1")
    if again:
        create(cluster, "n1")
    cluster.heal("n3")
    store = cluster.nodes["n3"].coordinator.put
    with pytest.raises(QuorumNotMet, match="the bucket was deleted"):
        cluster.run(
            store(PutRequest("new", "k", Upload(body=Body(b"x")), options=RequestOptions()))
        )


def delete_with(
    cluster: TestCluster, at: str, between: Callable[[], Awaitable[None]]
) -> Deferred[object]:
    """Delete the bucket if it is empty, and await `between` after the second look for files."""
    closing = cluster.nodes[at].coordinator.closer
    look, looks = closing.require_empty, count(1)

    async def require_empty(name: str, refusal: Exception) -> None:
        await look(name, refusal)
        if next(looks) == 2:
            await between()

    closing.require_empty = require_empty
    done = cluster.begin(closing.delete_if_empty("b", FileExists("b", "k")))
    return done.addErrback(lambda failure: failure.value)


def begin_to_delete(cluster: TestCluster, at: str, seconds: float) -> Deferred[object]:
    """Delete the bucket if it is empty, with a second look that takes so many seconds."""
    return delete_with(cluster, at, lambda: deferLater(cluster.clock, seconds))


def test_bucket_state_is_certain_if_a_file_prevented_its_deletion() -> None:
    """No member was told that the bucket is deleted. The file came between the two looks."""
    cluster = TestCluster(3)
    done = delete_with(cluster, "n1", lambda: fail(FileExists("b", "k")))
    assert isinstance(cluster.wait(done), FileExists)
    assert [node.buckets.in_doubt_ids for node in cluster.nodes.values()] == [set()] * 3
    cluster.put("n2", "k")


def test_two_requests_that_delete_an_empty_bucket_lose_no_file() -> None:
    """The first one gives up and opens the bucket again, while the second one still looks."""
    cluster = TestCluster(5, conflicts="latest", quorum="strict")
    first = begin_to_delete(cluster, "n1", 1.0)
    cluster.pass_time(0.5)
    second = begin_to_delete(cluster, "n2", 1.0)
    cluster.pass_time(0.8)
    with suppress(DynamoError):
        cluster.put("n3", "k", b"x")
        assert cluster.live("n4", "k")
    cluster.pass_time(5)
    assert isinstance(cluster.wait(first), NotReady)
    assert not isinstance(cluster.wait(second), DynamoError)


def test_a_bucket_that_was_closed_for_too_long_is_not_deleted() -> None:
    """Other nodes open it after a minute, whatever their clocks say."""
    cluster = TestCluster(5, conflicts="latest", quorum="strict")
    done = begin_to_delete(cluster, "n1", 70.0)
    cluster.pass_time(1)
    with pytest.raises(NotReady):
        cluster.put("n2", "k", b"x")
    cluster.pass_time(62)
    cluster.put("n2", "k", b"x")
    cluster.pass_time(20)
    assert isinstance(cluster.wait(done), NotReady)
    assert cluster.bodies("n3", "k") == [b"x"]


def test_a_node_that_fails_while_it_deletes_a_bucket_deletes_no_later_file() -> None:
    """It has told nobody, so the others go on to use the bucket."""
    cluster = TestCluster(5)
    for link in cluster.around("n1"):
        link.refuse = lambda op: (
            NotReady("no") if isinstance(op, BucketMerge | BucketForward) else None
        )
    done = cluster.begin(cluster.nodes["n1"].coordinator.delete_bucket("b"))
    done.addErrback(lambda failure: failure.trap(QuorumNotMet))
    cluster.pass_time(0.5)
    restarted = cluster.restart("n1")
    assert restarted.buckets.get("b").exists


def test_deleted_files_stay_deleted_after_switching_to_lww() -> None:
    """A node that missed the delete has the file with a time stamp, and the others have none."""
    cluster = TestCluster(3)
    cluster.put("n1", "k", b"x")
    cluster.cut("n3")
    cluster.delete("n1", "k")
    cluster.heal()  # The scripted members report no hints, so the change is not refused.
    cluster.run(
        cluster.nodes["n1"].coordinator.put_bucket("b", BucketProperties(conflicts="latest"))
    )
    cluster.hand_off()
    cluster.compare_all()
    assert [cluster.live(at, "k", r=3) for at in cluster.names] == [()] * 3


REPEATED = Attempt(b"0123456789abcdef")


@pytest.mark.parametrize("at", ["n1", "n3"])
def test_a_retried_delete_of_a_bucket_does_not_delete_the_next_one(at: str) -> None:
    """The client got no answer to its first try. Meanwhile somebody made the bucket again."""
    cluster = TestCluster(3)
    delete = partial(cluster.nodes[at].coordinator.delete_bucket, "b", attempt=REPEATED)
    for _ in range(2):
        cluster.run(delete())
    create(cluster, "n2", "b")
    cluster.put("n2", "k", b"x")
    with pytest.raises(ResultReplaced):
        cluster.run(delete())
    assert cluster.bodies("n1", "k") == [b"x"]


def test_a_retried_delete_of_an_empty_bucket_gets_the_same_response() -> None:
    cluster = TestCluster(3)
    for at in ("n1", "n3"):
        coordinator = cluster.nodes[at].coordinator
        refusal = FileExists("b", "k")
        _, bucket = cluster.run(coordinator.delete_empty_bucket("b", refusal, attempt=REPEATED))
        assert bucket.deleted
    with pytest.raises(NoSuchBucket):
        cluster.run(cluster.nodes["n2"].coordinator.delete_empty_bucket("b", refusal))


def test_a_retried_create_of_a_bucket_gets_the_same_response() -> None:
    """If the bucket was deleted since, it does not come back."""
    cluster = TestCluster(3)
    for at in cluster.names:
        coordinator = cluster.nodes[at].coordinator
        made = cluster.run(coordinator.put_bucket("new", PLAIN, attempt=REPEATED))
        assert made[2]
        cluster.run(coordinator.create_bucket("new", PLAIN, attempt=REPEATED))
    delete(cluster, "n1")
    with pytest.raises(ResultReplaced):
        cluster.run(cluster.nodes["n2"].coordinator.put_bucket("new", PLAIN, attempt=REPEATED))
    assert known(cluster) == [False] * 3


def test_a_retried_change_of_a_bucket_does_not_undo_a_newer_one() -> None:
    cluster = TestCluster(3)
    put = cluster.nodes["n1"].coordinator.put_bucket
    cluster.run(put("b", BucketProperties(n=1), attempt=REPEATED))
    cluster.run(put("b", BucketProperties(n=2)))
    cluster.run(put("b", BucketProperties(n=1), attempt=REPEATED))
    assert [node.buckets.get("b").properties.n for node in cluster.nodes.values()] == [2] * 3


def test_a_node_forgets_that_a_deleted_bucket_was_closing() -> None:
    cluster = TestCluster(1)
    coordinator = cluster.nodes["n1"].coordinator

    def write_while_closing(name: str) -> None:
        bucket, text = create(cluster, "n1", name)[1], str(cluster.wall_ms())
        cluster.run(coordinator.change_documents(name, lambda _: {CLOSING: text}))
        with pytest.raises(NotReady):
            cluster.run(coordinator.closer.require_open(bucket))
        delete(cluster, "n1", name)
        cluster.pass_time(MARKER_EXPIRY_MS / 1000 + 1)

    write_while_closing("one")
    write_while_closing("two")
    assert coordinator.closer.blocked_buckets == ["two"]
