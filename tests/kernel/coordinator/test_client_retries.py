"""A client can repeat a request until it gets an answer. A try finds the earlier ones."""

from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest

from dynamo.errors import Overloaded, ResultReplaced, StorageFull
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.kernel.coordinator.dot_issuer import RENEWAL_S
from dynamo.kernel.coordinator.requests import Attempt, RequestOptions
from dynamo.kernel.model.record import REPLACED_MAX, RETRIED_MS
from dynamo.kernel.model.reservations import SLOTS_MAX
from dynamo.kernel.wire.peer_messages import Reserve
from tests.support.cluster import TestCluster, body_of

FIRST = Attempt(b"a write's own id")
SECOND = Attempt(b"another's own id")

LARGE = body_of(CHUNK_BYTES + 1)

MODES = pytest.mark.parametrize("conflicts", ["siblings", "latest"])


def live(cluster: TestCluster) -> list[list[bytes]]:
    """Return the bodies that each owner holds."""
    cluster.pass_time(5)
    cluster.hand_off()
    return [
        [version.body for version in cluster.nodes[name].owned("k").siblings()]
        for name in cluster.ranking("k")[:3]
    ]


def hide_hints(cluster: TestCluster, name: str) -> None:
    """Keep a node from knowing that it has missed writes."""
    replication = cluster.nodes[name].coordinator.replicas.replication
    replication.read_dependencies = SimpleNamespace(
        members_awaited=lambda *_: (),
        owners_with_missed_writes=lambda bucket_id, key: (),
        has_missed_writes=False,
    )


@MODES
@pytest.mark.parametrize("more", [{}, {"context": {}}], ids=["blind", "create"])
@pytest.mark.parametrize("again", [0, 1, 4])
@pytest.mark.parametrize("at", [0, 4])
def test_a_retried_put_gets_the_same_response(
    at: int, again: int, more: dict[str, Any], conflicts: str
) -> None:
    cluster = TestCluster(5, conflicts=conflicts)
    ranking = cluster.ranking("k")
    first = cluster.put(ranking[at], "k", attempt=FIRST, **more)
    second = cluster.put(ranking[again], "k", attempt=FIRST, **more)
    assert second.version == first.version
    assert second.context == first.context
    assert second.coordinator == first.coordinator
    assert live(cluster) == [[b"x"]] * 3


@MODES
@pytest.mark.parametrize("newer", [b"new", None], ids=["replaced", "deleted"])
@pytest.mark.parametrize("again", [0, 1, 4])
def test_a_put_retried_after_a_newer_write_changes_nothing(
    again: int, newer: bytes | None, conflicts: str
) -> None:
    cluster = TestCluster(5, conflicts=conflicts)
    ranking = cluster.ranking("k")
    cluster.put(ranking[0], "k", b"old", attempt=FIRST)
    if newer is None:
        cluster.delete(ranking[1], "k")
    else:
        cluster.put(ranking[1], "k", newer)
    with pytest.raises(ResultReplaced):
        cluster.put(ranking[again], "k", b"old", attempt=FIRST)
    assert live(cluster) == [[] if newer is None else [newer]] * 3


@MODES
@pytest.mark.parametrize("again", [0, 1, 4])
def test_a_delete_retried_after_a_newer_write_deletes_nothing(again: int, conflicts: str) -> None:
    cluster = TestCluster(5, conflicts=conflicts)
    ranking = cluster.ranking("k")
    cluster.put(ranking[0], "k", b"old")
    cluster.delete(ranking[0], "k", attempt=FIRST)
    cluster.delete(ranking[again], "k", attempt=FIRST)
    cluster.put(ranking[1], "k", b"new")
    with pytest.raises(ResultReplaced):
        cluster.delete(ranking[again], "k", attempt=FIRST)
    assert live(cluster) == [[b"new"]] * 3


def test_a_put_retried_through_a_stale_owner_with_slow_peers_changes_nothing() -> None:
    """Peers that have not responded in time do not prove that the write is new."""
    cluster = TestCluster(3, conflicts="latest", quorum="sloppy")
    first, second, stale = cluster.ranking("k")
    cluster.put_without(stale, first, "k", b"old", attempt=FIRST)
    cluster.put_without(stale, second, "k", b"new")
    cluster.heal()
    hide_hints(cluster, stale)
    for link in cluster.around(stale):
        link.delay = 0.4
    with pytest.raises(ResultReplaced):
        cluster.put(stale, "k", b"old", attempt=FIRST)
    assert cluster.bodies(first, "k", r=3) == [b"new"]


def test_a_superseded_delete_retried_through_a_stale_owner_with_r_1_is_refused() -> None:
    """A read from less than a majority does not prove that the delete is new."""
    cluster = TestCluster(3, conflicts="siblings")
    first, second, stale = cluster.ranking("k")
    cluster.put(first, "k", b"old", options={"w": 3})
    cluster.cut(stale)
    cluster.delete(first, "k", attempt=FIRST)
    cluster.put_without(stale, second, "k", b"new")
    cluster.heal()
    hide_hints(cluster, stale)
    for link in cluster.around(stale):
        link.delay = 0.4
    with pytest.raises(ResultReplaced):
        cluster.delete(stale, "k", attempt=FIRST, options={"r": 1})
    assert cluster.bodies(first, "k", r=3) == [b"new"]


@MODES
def test_retrying_a_put_that_reached_too_few_nodes_completes_it(conflicts: str) -> None:
    cluster = TestCluster(3, conflicts=conflicts)
    first, *others = cluster.ranking("k")
    for name in others:
        cluster.link(first, name).down = True
    with pytest.raises(Exception, match="replicas"):
        cluster.put(first, "k", attempt=FIRST)
    for name in others:
        cluster.link(first, name).down = False
    written = cluster.put(others[0], "k", attempt=FIRST)
    assert len(written.replicas) >= 2
    assert live(cluster) == [[b"x"]] * 3


def encrypted(number: int) -> dict[str, Any]:
    """Return the arguments of an upload that is encrypted with one of several keys.

    Each try of a request draws a new key. So the tries have no chunks in common.
    """
    return {"is_plain": True, "encrypt": lambda data: bytes(byte ^ number for byte in data)}


def chunks(cluster: TestCluster) -> list[int]:
    """Return the number of chunks on each node, after a while."""
    cluster.pass_time(30)
    return [len(node.chunks.stored) for node in cluster.nodes.values()]


@MODES
@pytest.mark.long
def test_retrying_an_encrypted_upload_leaves_the_chunks_of_one_attempt(conflicts: str) -> None:
    cluster = TestCluster(3, conflicts=conflicts)
    for number, name in enumerate(cluster.ranking("k"), 1):
        cluster.put(name, "k", LARGE, attempt=FIRST, upload=encrypted(number))
    assert chunks(cluster) == [2] * 3
    cluster.delete("n1", "k")
    assert chunks(cluster) == [0] * 3


@MODES
@pytest.mark.long
def test_retrying_an_encrypted_upload_that_one_node_has_completes_it(conflicts: str) -> None:
    """The other nodes have only the chunks of the later try."""
    cluster = TestCluster(3, conflicts=conflicts)
    first, *others = cluster.ranking("k")
    for name in others:
        cluster.nodes[name].engine.bytes_max = 0
    with pytest.raises(StorageFull):
        cluster.put(first, "k", LARGE, attempt=FIRST, upload=encrypted(1))
    for name in others:
        cluster.nodes[name].engine.bytes_max = None
    written = cluster.put(others[0], "k", LARGE, attempt=FIRST, upload=encrypted(2))
    assert len(written.replicas) >= 2


def test_a_retried_create_is_not_rejected_because_of_its_own_file() -> None:
    """Neither is a repeated delete refused because the file is already gone."""
    cluster = TestCluster(3)
    for _ in range(2):
        cluster.put("n1", "k", context={}, expect="absent", attempt=FIRST)
    for _ in range(2):
        cluster.delete("n2", "k", expect="present", attempt=SECOND)
    assert live(cluster) == [[]] * 3


def test_a_request_marked_as_the_first_attempt_needs_no_extra_read() -> None:
    cluster = TestCluster(3)
    before = len(cluster.sent)
    cluster.put("n1", "k", attempt=Attempt(FIRST.write, first=True))
    assert {type(op).__name__ for _, _, op in cluster.sent[before:]} == {"Merge"}


@MODES
@pytest.mark.parametrize("deletes", [False, True], ids=["put", "delete"])
@pytest.mark.parametrize("entry", [0, 3], ids=["owner", "other node"])
@pytest.mark.parametrize("wiped", [0, 1], ids=["issuer wiped", "other owner wiped"])
def test_a_wiped_owner_does_not_make_a_retry_look_new(
    wiped: int, entry: int, deletes: bool, conflicts: str
) -> None:
    """The first two owners to respond lack the write: one has missed it, and one has lost it."""
    cluster = TestCluster(4, conflicts=conflicts, quorum="strict")
    ranking = cluster.ranking("k")
    intact = ranking[2]
    write = cluster.delete if deletes else partial(cluster.put, context={})
    cluster.cut(ranking[1 - wiped])
    write(ranking[wiped], "k", attempt=FIRST)
    cluster.put(ranking[wiped], "k", b"new")
    cluster.heal()
    cluster.wipe(ranking[wiped]).refills = False
    for name in ranking:
        cluster.nodes[name].view.hint_holders = lambda: ()
        cluster.link(name, intact).delay = 1.0
    with pytest.raises(ResultReplaced):
        write(ranking[entry], "k", attempt=FIRST)


@MODES
@pytest.mark.parametrize("entry", [0, 3], ids=["owner", "other node"])
@pytest.mark.parametrize("absent", range(3))
def test_a_retry_finds_an_attempt_on_any_majority(absent: int, entry: int, conflicts: str) -> None:
    cluster = TestCluster(4, conflicts=conflicts, quorum="strict")
    ranking = cluster.ranking("k")
    cluster.cut(ranking[absent])
    first = cluster.put(ranking[3], "k", attempt=FIRST)
    cluster.heal()
    cluster.nodes[ranking[absent]].view.hint_holders = lambda: ()
    retry = cluster.put(ranking[entry], "k", attempt=FIRST)
    assert (retry.is_repeated, retry.version) == (True, first.version)


def test_a_tombstone_is_kept_as_long_as_a_request_may_be_retried() -> None:
    cluster = TestCluster(3)
    cluster.put("n1", "k", attempt=FIRST)
    cluster.delete("n1", "k")
    cluster.pass_time(5)
    assert cluster.reap() == 3
    with pytest.raises(ResultReplaced):
        cluster.put("n2", "k", attempt=FIRST)
    cluster.pass_time(RETRIED_MS / 1000)
    assert cluster.reap() == 0


def test_a_retried_delete_of_an_absent_file_deletes_nothing_newer() -> None:
    cluster = TestCluster(3)
    cluster.delete("n1", "k", attempt=FIRST)
    cluster.put("n2", "k", b"new")
    with pytest.raises(ResultReplaced):
        cluster.delete("n3", "k", attempt=FIRST)
    assert live(cluster) == [[b"new"]] * 3


@MODES
@pytest.mark.parametrize("deletes", [False, True], ids=["put", "delete"])
def test_a_first_attempt_that_waited_for_long_does_not_undo_a_newer_write(
    deletes: bool, conflicts: str
) -> None:
    """The client gave up and repeated the request, and then wrote the file anew."""
    cluster = TestCluster(4, n=1, conflicts=conflicts)
    owner, slow, other, _ = cluster.ranking("k")
    cluster.put(other, "k", b"before")
    cluster.link(slow, owner).delay = 3.0
    coordinator = cluster.nodes[slow].coordinator
    first = Attempt(FIRST.write, first=True)
    if deletes:
        late = cluster.begin(coordinator.delete("b", "k", options=RequestOptions(), attempt=first))
    else:
        late = cluster.begin(cluster.put_later(slow, "k", b"old", attempt=first))
    cluster.pass_time(0.5)
    cluster.link(slow, owner).delay = 0.001
    if deletes:
        cluster.delete(other, "k", attempt=FIRST)
    else:
        cluster.put(other, "k", b"old", attempt=FIRST)
    cluster.put(other, "k", b"new")
    late.addErrback(lambda failure: failure.trap(ResultReplaced))
    cluster.pass_time(20)
    assert late.called
    assert [v.body for v in cluster.nodes[owner].owned("k").siblings()] == [b"new"]


def test_a_first_attempt_that_waited_for_long_does_not_replace_a_newer_sibling() -> None:
    cluster = TestCluster(4, n=1)
    owner, slow, other, _ = cluster.ranking("k")
    cluster.link(slow, owner).delay = 3.0
    late = cluster.begin(
        cluster.put_later(slow, "k", b"one", attempt=Attempt(FIRST.write, first=True))
    )
    cluster.pass_time(0.5)
    cluster.link(slow, owner).delay = 0.001
    cluster.put(other, "k", b"one", attempt=FIRST)
    cluster.put(other, "k", b"two", context={})
    cluster.pass_time(20)
    assert late.called
    assert sorted(v.body for v in cluster.nodes[owner].owned("k").siblings()) == [b"one", b"two"]


@MODES
def test_a_node_that_missed_the_first_attempt_completes_it(conflicts: str) -> None:
    """It gives the dot, and gets the content from the node that has the file."""
    cluster = TestCluster(3, n=2, conflicts=conflicts)
    owner, other, entry = cluster.ranking("k")
    cluster.cut(owner)
    cluster.cut(entry)
    cluster.put(other, "k", b"x", attempt=FIRST, options={"w": 1})
    cluster.pass_time(12)
    cluster.heal()
    cluster.nodes[owner].view.has_slept = True
    cluster.put(entry, "k", b"x", attempt=Attempt(FIRST.write, first=True))
    cluster.pass_time(5)
    assert [v.body for v in cluster.nodes[owner].owned("k").siblings()] == [b"x"]


@MODES
@pytest.mark.parametrize("is_first", [False, True], ids=["any try", "first try"])
@pytest.mark.parametrize("is_stored", [False, True], ids=["on its way", "stored"])
@pytest.mark.parametrize("keys", [(FIRST, None), (FIRST, SECOND)], ids=["one key", "two keys"])
def test_a_late_attempt_and_a_newer_write_leave_a_file(
    keys: tuple[Attempt, Attempt | None], is_stored: bool, is_first: bool, conflicts: str
) -> None:
    """Both are under way at the same time, so either may replace the other."""
    cluster = TestCluster(4, n=1, conflicts=conflicts)
    owner, slow, other, _ = cluster.ranking("k")
    cluster.put(owner, "k", b"oldest")
    cluster.link(slow, owner).delay = 0.7
    attempt = Attempt(keys[0].write, first=is_first)
    late = cluster.begin(cluster.put_later(slow, "k", b"old", attempt=attempt))
    cluster.pass_time(0.1)
    cluster.link(other, owner).delay = 0.01
    newer = cluster.begin(cluster.put_later(other, "k", b"new", attempt=keys[1]))
    cluster.until(
        lambda: len(cluster.nodes[owner].coordinator.replicas.writer.reserver.reservations), "dot"
    )
    if not is_stored:
        cluster.link(other, owner).delay = 3.0
    cluster.pass_time(20)
    cluster.wait(late)
    cluster.wait(newer)
    cluster.heal()
    cluster.hand_off()
    assert cluster.bodies(owner, "k") in ([b"old"], [b"new"])


@MODES
def test_a_late_attempt_that_the_record_still_remembers_changes_nothing(conflicts: str) -> None:
    cluster = TestCluster(4, n=1, conflicts=conflicts)
    owner, slow, other, _ = cluster.ranking("k")
    cluster.link(slow, owner).delay = 3.0
    late = cluster.begin(
        cluster.put_later(slow, "k", b"old", attempt=Attempt(FIRST.write, first=True))
    )
    cluster.pass_time(0.5)
    cluster.link(slow, owner).delay = 0.001
    cluster.put(other, "k", b"old", attempt=FIRST)
    for i in range(REPLACED_MAX):
        cluster.put(other, "k", b"%d" % i, attempt=Attempt(b"%16d" % i))
    with pytest.raises(ResultReplaced):
        cluster.wait(late)
    assert cluster.bodies(other, "k") == [b"%d" % (REPLACED_MAX - 1)]


@MODES
@pytest.mark.parametrize("between", [False, True], ids=["alone", "after another write"])
@pytest.mark.parametrize("at", [0, 2], ids=["owner", "other node"])
def test_an_attempt_that_arrives_last_does_not_delete_the_stored_one(
    at: int, between: bool, conflicts: str
) -> None:
    """The first try has its dot, and its version is still on the way when the second is stored."""
    cluster = TestCluster(4, n=1, conflicts=conflicts)
    ranking = cluster.ranking("k")
    owner, slow = ranking[:2]
    cluster.link(slow, owner).delay = 0.05
    late = cluster.begin(
        cluster.put_later(slow, "k", b"one", attempt=Attempt(FIRST.write, first=True))
    )
    cluster.until(
        lambda: len(cluster.nodes[owner].coordinator.replicas.writer.reserver.reservations) > 0,
        "a reserved dot",
    )
    cluster.link(slow, owner).delay = 3.0
    if between:
        cluster.put(ranking[3], "k", b"two")
    try:
        cluster.put(ranking[at], "k", b"one", attempt=FIRST)
        newest = b"one"
    except ResultReplaced:
        newest = b"two"
    late.addErrback(lambda failure: failure.trap(ResultReplaced))
    cluster.pass_time(20)
    assert late.called
    assert [v.body for v in cluster.nodes[owner].owned("k").siblings()] == [newest]


def test_dots_that_nobody_used_do_not_block_a_file_for_longer_than_a_minute() -> None:
    """Their writers failed before they sent a version, and a file has a limited number of them."""
    cluster = TestCluster(3)
    replica = cluster.nodes["n1"].local
    bucket_id = cluster.nodes["n1"].buckets.get("b").bucket_id

    def fill(first: int) -> None:
        for number in range(first, first + 2 * SLOTS_MAX):
            cluster.wait(replica.call(Reserve(bucket_id, b"k", b"%16d" % number, {}, False)))

    for _ in range(2):
        with pytest.raises(Overloaded):
            fill(0)
        cluster.pass_time(RENEWAL_S)
    cluster.wait(replica.call(Reserve(bucket_id, b"k", b"last", {}, False)))


@MODES
def test_an_owner_with_an_empty_disk_does_not_hide_that_a_file_was_replaced(conflicts: str) -> None:
    """Another owner missed both writes, and the only one that has them answers late."""
    cluster = TestCluster(4, conflicts=conflicts)
    whole, away, wiped, entry = cluster.ranking("k")
    cluster.cut(away)
    options = {"quorum": "strict"}
    cluster.put(whole, "k", b"old", attempt=FIRST, options=options)
    cluster.put(whole, "k", b"new", options=options)
    cluster.heal(away)
    cluster.nodes[wiped].refills = False
    cluster.wipe(wiped).refills = False
    for name in (away, wiped, entry):
        cluster.link(name, whole).delay = 0.4
    with pytest.raises(ResultReplaced):
        cluster.put(entry, "k", b"old", attempt=FIRST)


@MODES
@pytest.mark.parametrize("newer", [False, True], ids=["alone", "with a newer write"])
def test_a_first_attempt_that_waited_at_a_paused_owner_changes_nothing(
    newer: bool, conflicts: str
) -> None:
    """When the owner wakes, it asks the others for what it missed, and then finds its own write."""
    cluster = TestCluster(3, conflicts=conflicts)
    cluster.cut("n1")
    cluster.put("n2", "k", b"one", attempt=FIRST)
    if newer:
        cluster.put("n2", "k", b"two")
    cluster.heal()
    cluster.nodes["n1"].view.has_slept = True
    first = cluster.put_later("n1", "k", b"one", attempt=Attempt(FIRST.write, first=True))
    if newer:
        with pytest.raises(ResultReplaced):
            cluster.run(first)
    else:
        cluster.run(first)
    assert live(cluster) == [[b"two" if newer else b"one"]] * 3


@MODES
def test_a_delete_is_remembered_as_long_as_it_may_be_retried(conflicts: str) -> None:
    """Its tombstone must stay, although no other write needs it."""
    cluster = TestCluster(3, conflicts=conflicts)
    cluster.put("n1", "k", b"old")
    cluster.delete("n1", "k", attempt=FIRST)
    cluster.pass_time(5)
    cluster.reap()
    cluster.put("n2", "k", b"new")
    with pytest.raises(ResultReplaced):
        cluster.delete("n3", "k", attempt=FIRST)
    assert live(cluster) == [[b"new"]] * 3


@pytest.mark.parametrize(("conflicts", "is_first"), [("siblings", False), ("latest", True)])
def test_an_attempt_learns_of_another_that_its_node_has_missed(
    conflicts: str, is_first: bool
) -> None:
    """A retry asks the owners. A first try hears of it when it asks them for their stamps."""
    cluster = TestCluster(3, conflicts=conflicts, quorum="strict")
    cluster.cut("n1")
    cluster.put("n2", "k", b"one", attempt=FIRST)
    cluster.put("n2", "k", b"two")
    cluster.heal()
    hide_hints(cluster, "n1")
    with pytest.raises(ResultReplaced):
        cluster.put("n1", "k", b"one", attempt=Attempt(FIRST.write, first=is_first))
    assert live(cluster) == [[b"two"]] * 3
