"""Files that clients store through nodes which do not know that their bucket was made again."""

from collections.abc import Iterable
from functools import partialmethod
from typing import Any

import pytest

from dynamo.errors import NotReady, QuorumNotMet
from dynamo.features.access.rules.entries import Right, key_entry_name
from dynamo.kernel.background.snapshot_hold import SnapshotHold
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.kernel.coordinator.buckets.operations import BucketOperations
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.documents import make_documents
from dynamo.kernel.model.formats.versions import VERSIONING
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.wire.peer_messages import BucketForward, BucketMerge, Merge
from tests.kernel.model.test_isolated_writes import written
from tests.support.cluster import TestCluster
from tests.support.logs import hearing

ALONE = ("n1", "n3", "n5")
OTHERS = ("n2", "n4", "n6", "n7")


@pytest.fixture(autouse=True, params=[False, True], ids=["retained", "purged"])
def purges(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> bool:
    """Run each test with both kinds of deletion."""
    deletion = partialmethod(BucketOperations.delete_bucket, purge=request.param)
    monkeypatch.setattr(BucketOperations, "delete_bucket", deletion)
    return bool(request.param)


def link(cluster: TestCluster, here: Iterable[str], there: Iterable[str], *, up: bool) -> None:
    """Cut or repair the links between two groups. Both sides know it."""
    for one in here:
        for other in there:
            cluster.link(one, other).down = cluster.link(other, one).down = not up
            cluster.told(one, other, "alive" if up else "dead")
            cluster.told(other, one, "alive" if up else "dead")


def made_again(**more: Any) -> TestCluster:
    """Return a cluster whose nodes `ALONE` are cut off while the others recreate the bucket."""
    cluster = TestCluster(7, **more)
    link(cluster, ALONE, OTHERS, up=False)
    make_again(cluster)
    cluster.pass_time(1)
    return cluster


def make_again(cluster: TestCluster) -> None:
    delete(cluster)
    recreate(cluster)


def recreate(cluster: TestCluster, name: str = "b") -> None:
    """Bring a deleted bucket back, as for the isolated writes of yet another node."""
    cluster.run(cluster.nodes["n2"].coordinator.buckets.restore(name, lambda _: True))


def delete(cluster: TestCluster) -> None:
    cluster.run(cluster.nodes["n2"].coordinator.delete_bucket("b"))


def hear(cluster: TestCluster) -> None:
    """Let the nodes `ALONE` hear of the new bucket."""
    present = cluster.nodes["n2"].buckets.get("b")
    for name in ALONE:
        cluster.wait(cluster.nodes[name].buckets.merge([present]))


def clean_up(cluster: TestCluster, *names: str) -> None:
    """Free what deleted buckets have left on these nodes, or on all."""
    for name in names or cluster.names:
        while cluster.run(cluster.nodes[name].background.bucket_cleanup.step()):
            pass


def meet(cluster: TestCluster, *, hints_first: bool = True) -> None:
    """Repair the links, and do the work that follows."""
    cluster.heal()
    hear(cluster)
    if hints_first:
        cluster.hand_off()
    clean_up(cluster)
    cluster.hand_off()


def key_of(cluster: TestCluster, *owners: str) -> str:
    """Return a key of the old bucket that these nodes own."""
    return next(f"k{i}" for i in range(999) if {*owners} <= {*cluster.ranking(f"k{i}")[:3]})


def deleted(**more: Any) -> TestCluster:
    """Return a cluster whose nodes `ALONE` are cut off while the others delete the bucket."""
    cluster = TestCluster(7, **more)
    cluster.put("n1", "before")
    link(cluster, ALONE, OTHERS, up=False)
    cluster.pass_time(1)
    delete(cluster)
    cluster.pass_time(1)
    return cluster


HINTS_FIRST = pytest.mark.parametrize("hints_first", [True, False])


@HINTS_FIRST
@pytest.mark.parametrize(("size", "copies"), [(1, 3), (200_000, 3), (1, 1)])
def test_isolated_writes_move_to_the_new_bucket_when_nodes_return(
    size: int, copies: int, hints_first: bool
) -> None:
    """This holds whether their nodes own the files or keep them for others."""
    cluster = made_again(n=copies)
    keys = [f"k{i}" for i in range(12)]
    for i, key in enumerate(keys):
        cluster.put(ALONE[i % 3], key, key.encode().ljust(size, b"."))
    cluster.pass_time(2)
    meet(cluster, hints_first=hints_first)
    for at in cluster.names:
        for key in keys:
            assert cluster.bodies(at, key, r=copies) == [key.encode().ljust(size, b".")]
    assert cluster.hints() == {}


@HINTS_FIRST
@pytest.mark.parametrize("body", [b"new", None], ids=["replaced", "deleted"])
def test_later_changes_to_isolated_files_are_preserved(
    body: bytes | None, hints_first: bool
) -> None:
    """This holds although a node has missed the change."""
    cluster = made_again()
    cluster.put("n1", "k", b"old")
    cluster.pass_time(2)
    link(cluster, ("n5",), ("n1", "n3"), up=False)
    if body is None:
        cluster.delete("n1", "k")
    else:
        cluster.put("n1", "k", body)
    cluster.pass_time(2)
    meet(cluster, hints_first=hints_first)
    assert cluster.bodies("n2", "k", r=3) == ([] if body is None else [body])


@pytest.mark.parametrize("early", [False, True])
def test_a_file_that_the_others_reject_late_is_in_the_new_bucket_too(early: bool) -> None:
    """Its node believed that all others were up. They got the file when they knew of the new
    bucket. Its node may hear of that before their answers."""
    cluster = made_again()
    for here in ALONE:
        for there in OTHERS:
            cluster.told(here, there, "alive")
            cluster.link(here, there).down, cluster.link(here, there).delay = False, 3.0
    key = key_of(cluster, "n1", "n3")
    cluster.put("n1", key, b"x")
    if early:
        hear(cluster)
        clean_up(cluster, *ALONE)
    cluster.pass_time(8)
    for here in ALONE:
        for there in OTHERS:
            cluster.link(here, there).delay = 0.001
    meet(cluster)
    assert cluster.bodies("n2", key, r=3) == [b"x"]


@HINTS_FIRST
@pytest.mark.parametrize("copies", [3, 1])
def test_deleted_bucket_is_recreated_with_later_writes(copies: int, hints_first: bool) -> None:
    """It has the properties that it had, and no older file."""
    cluster = deleted(n=copies, conflicts="latest")
    keys = [f"k{i}" for i in range(12)]
    for i, key in enumerate(keys):
        cluster.put(ALONE[i % 3], key, key.encode())
    cluster.pass_time(2)
    meet(cluster, hints_first=hints_first)
    for at in cluster.names:
        assert cluster.nodes[at].buckets.get("b").properties.conflicts == "latest"
        assert cluster.live(at, "before", r=copies) == ()
        for key in keys:
            assert cluster.bodies(at, key, r=copies) == [key.encode()]


def test_a_file_stays_if_an_earlier_deletion_of_the_empty_bucket_arrives_late() -> None:
    """The deletion failed, and waited in the socket of a node that slept."""
    cluster, late = TestCluster(), list[Bucket]()

    def refuse(op: object) -> NotReady | None:
        told = op.buckets if isinstance(op, BucketMerge) else ()
        told = (op.bucket,) if isinstance(op, BucketForward) else told
        late.extend(state for state in told if state.deleted)
        return NotReady("This node sleeps.") if any(state.deleted for state in told) else None

    cluster.link("n1", "n2").refuse = cluster.link("n1", "n3").refuse = refuse
    with pytest.raises(QuorumNotMet):
        cluster.run(cluster.nodes["n1"].coordinator.delete_empty_bucket("b", NotReady("")))
    cluster.put("n3", "k", b"x")
    cluster.pass_time(600)
    for node in cluster.nodes.values():
        cluster.wait(node.buckets.merge(late[:1]))
    clean_up(cluster)
    for at in cluster.names:
        assert cluster.bodies(at, "k") == [b"x"]


def test_access_keys_keep_permissions_in_a_recreated_bucket() -> None:
    cluster = TestCluster(7)
    old = cluster.nodes["n1"].buckets.get("b")
    changes = cluster.nodes["n2"].coordinator.buckets
    kept, lost = (Right(old.bucket_id, "DKEY", "write", prefix) for prefix in ("kept/", "lost/"))
    for right in (kept, lost):
        entry = BucketProperties(entry=b"")
        cluster.run(changes.create_or_update(right.entry_name, entry, change=False))
    cluster.run(changes.delete(lost.entry_name))
    link(cluster, ALONE, OTHERS, up=False)
    cluster.pass_time(1)
    delete(cluster)
    cluster.pass_time(1)
    cluster.put("n1", "k")
    cluster.pass_time(2)
    meet(cluster)
    for node in cluster.nodes.values():
        place = node.buckets.get("b").bucket_id
        assert node.access_setup.keys.table.rights(place) == [
            Right(place, "DKEY", "write", "kept/")
        ]


@pytest.mark.parametrize("is_recreated", [False, True])
def test_a_key_that_was_revoked_meanwhile_gets_no_permission_there(is_recreated: bool) -> None:
    cluster = TestCluster(7)
    changes = cluster.nodes["n2"].coordinator.buckets
    key = key_entry_name("DKEY")
    right = Right(cluster.nodes["n1"].buckets.get("b").bucket_id, "DKEY", "write")
    for name in (key, right.entry_name):
        cluster.run(changes.create_or_update(name, BucketProperties(), change=False))
    link(cluster, ALONE, OTHERS, up=False)
    cluster.pass_time(1)
    delete(cluster)
    cluster.run(changes.delete(key))
    if is_recreated:
        cluster.run(changes.create_or_update(key, BucketProperties(), change=False))
    cluster.pass_time(1)
    cluster.put("n1", "k")
    cluster.pass_time(2)
    meet(cluster)
    for node in cluster.nodes.values():
        assert node.buckets.get("b").exists
        assert node.access_setup.keys.table.rights(node.buckets.get("b").bucket_id) == []


@HINTS_FIRST
def test_a_deleted_bucket_stays_deleted_if_nothing_is_left_there(hints_first: bool) -> None:
    cluster = deleted()
    cluster.put("n1", "k", b"x")
    cluster.pass_time(1)
    cluster.delete("n1", "k")
    cluster.pass_time(2)
    meet(cluster, hints_first=hints_first)
    assert not any(node.buckets.get("b").exists for node in cluster.nodes.values())


@HINTS_FIRST
@pytest.mark.parametrize("conflicts", ["siblings", "latest"])
@pytest.mark.parametrize("owners", [ALONE, ("n1", "n4", "n6")])
def test_a_file_that_was_deleted_again_does_not_come_back_from_a_node_that_was_down_then(
    owners: tuple[str, ...], conflicts: str, hints_first: bool
) -> None:
    """The others are back long before that node. They find nothing to make the bucket again for.

    The node is an owner of the file, or has kept a copy for one.
    """
    cluster = deleted(conflicts=conflicts)
    key = key_of(cluster, *owners)
    cluster.put("n1", key, b"x")
    cluster.pass_time(2)
    cluster.cut("n5")
    cluster.delete("n1", key)
    cluster.pass_time(2)
    link(cluster, ("n1", "n3"), OTHERS, up=True)
    hear(cluster)
    cluster.hand_off()
    clean_up(cluster, *(name for name in cluster.names if name != "n5"))
    cluster.heal()
    if hints_first:
        cluster.hand_off()
    clean_up(cluster, "n5")
    cluster.hand_off()
    clean_up(cluster)
    if cluster.nodes["n2"].buckets.get("b").exists:
        assert cluster.live("n2", key, r=3) == ()
    assert cluster.hints() == {}


def test_a_bucket_that_is_deleted_once_more_stays_deleted() -> None:
    """Its files are older than the second deletion, also where they come from late."""
    cluster = deleted()
    cluster.put("n1", "k", b"x")
    cluster.pass_time(2)
    cluster.heal()
    hear(cluster)
    clean_up(cluster, "n1", "n5")
    assert cluster.nodes["n2"].buckets.get("b").exists
    delete(cluster)
    clean_up(cluster)
    cluster.hand_off()
    clean_up(cluster)
    assert not any(node.buckets.get("b").exists for node in cluster.nodes.values())


def test_a_hint_is_kept_until_its_node_has_heard_of_the_new_bucket() -> None:
    cluster = made_again()
    key = key_of(cluster, "n2", "n4", "n6")
    cluster.put("n1", key, b"x")
    cluster.pass_time(2)
    cluster.heal()
    cluster.hand_off()
    meet(cluster)
    assert cluster.bodies("n2", key, r=3) == [b"x"]


def test_files_from_before_the_bucket_was_deleted_do_not_come_back() -> None:
    cluster = TestCluster(7)
    cluster.put("n1", "before", b"x")
    link(cluster, ALONE, OTHERS, up=False)
    cluster.put("n1", "alone", b"x")
    cluster.pass_time(2)
    make_again(cluster)
    meet(cluster)
    for key in ("before", "alone"):
        assert cluster.live("n4", key, r=3) == ()


@pytest.mark.parametrize("missed", [False, True])
def test_a_delete_from_before_does_not_hide_a_file_in_the_new_bucket(missed: bool) -> None:
    """The clock of its node is ahead, and nobody who makes the bucket again has seen its stamp."""
    cluster = TestCluster(10, conflicts="latest")
    here, *others = cluster.nodes["n1"].coordinator.buckets.register.ranking("b")
    key = next(f"k{i}" for i in range(999) if {*cluster.ranking(f"k{i}")[:3]} <= {*others[5:]})
    ahead, old = cluster.nodes[cluster.ranking(key)[0]], cluster.nodes[here].buckets.get("b")
    ahead.coordinator.replicas.replication.stamps.wall_ms = lambda: cluster.wall_ms() + 900
    cluster.put(ahead.name, key, b"old")
    cluster.link(ahead.name, cluster.ranking(key)[1]).down = missed
    cluster.delete(ahead.name, key)
    stamp = ahead.records.read(old.bucket_id, key.encode()).newest_stamp()
    coordinator = cluster.nodes[here].coordinator
    cluster.run(coordinator.delete_bucket("b"))
    cluster.run(coordinator.buckets.restore("b", lambda _: True))
    cluster.put(here, key, b"new")
    assert wall_ms_of(stamp) > cluster.nodes[here].buckets.get("b").last_emptied_at_ms + 500
    assert bool(cluster.hints()) is missed
    cluster.heal()
    cluster.pass_time(30)
    clean_up(cluster)
    cluster.hand_off()
    assert cluster.bodies(here, key, r=3) == [b"new"]


@pytest.mark.parametrize("conflicts", ["siblings", "latest"])
def test_the_log_does_not_say_that_a_deleted_file_is_in_the_new_bucket(conflicts: str) -> None:
    cluster, events = made_again(conflicts=conflicts), list[Any]()
    cluster.pass_time(2)
    for key in ("gone", "there"):
        cluster.put("n1", key)
    cluster.delete("n1", "gone")
    cluster.pass_time(2)
    with hearing(events.append):
        meet(cluster)
    assert {event["key"] for event in events if "key" in event} == {repr(b"there")}


def test_a_file_that_was_deleted_in_the_new_bucket_does_not_come_back(purges: bool) -> None:
    """A node that had it is slower to clean up. The tombstone waits for that node."""
    cluster = made_again()
    key = key_of(cluster, "n1", "n3")
    cluster.put("n1", key, b"x")
    cluster.pass_time(2)
    cluster.heal()
    hear(cluster)
    cluster.hand_off()
    clean_up(cluster, *(name for name in cluster.names if name != "n3"))
    cluster.delete("n2", key)
    cluster.pass_time(5)
    assert cluster.reap() > 0
    clean_up(cluster, "n3")
    if not purges:
        assert cluster.reap() > 0
        cluster.run(cluster.nodes["n2"].coordinator.deleted_buckets.purge("b"))
        clean_up(cluster)
    assert cluster.live("n2", key, r=3) == ()
    assert cluster.reap() == 0


@HINTS_FIRST
def test_the_newest_version_counts_if_the_new_bucket_has_no_versioning(hints_first: bool) -> None:
    cluster = made_again(documents=make_documents({VERSIONING: "Enabled"}))
    changes = cluster.nodes["n2"].coordinator.buckets
    cluster.run(changes.change_documents("b", lambda _: {VERSIONING: ""}))
    for body in (b"one", b"two"):
        cluster.put("n1", "k", body)
        cluster.pass_time(1)
    cluster.put("n1", "deleted", b"x")
    cluster.pass_time(1)
    cluster.delete("n1", "deleted")
    cluster.pass_time(1)
    meet(cluster, hints_first=hints_first)
    assert cluster.bodies("n2", "k", r=3) == [b"two"]
    assert cluster.live("n2", "deleted", r=3) == ()


def test_unmovable_file_does_not_block_cleanup_of_other_deleted_buckets(purges: bool) -> None:
    cluster = made_again(n=1)
    node = cluster.nodes["n1"]
    ring, new_id = cluster.ring, cluster.nodes["n2"].buckets.get("b").bucket_id
    key = next(
        key
        for key in map("k{}".format, range(999))
        if cluster.ranking(key)[0] == "n1"
        and ring.ranking(ring.partition(new_id, key.encode()))[0] == "n2"
    )
    cluster.put("n1", key, bytes(CHUNK_BYTES))
    cluster.pass_time(2)
    for digest in list(node.chunks.stored):
        node.rot(digest)
    cluster.heal()
    cluster.believe("n7", "dead")
    hear(cluster)
    cluster.run(cluster.nodes["n1"].coordinator.create_bucket("other", BucketProperties()))
    cluster.run(cluster.nodes["n1"].coordinator.delete_bucket("other", purge=True))
    clean_up(cluster, "n1")
    assert node.background.bucket_cleanup.progress() == (1, int(purges))
    cluster.believe("n7", "alive")
    clean_up(cluster, "n1")
    assert node.background.bucket_cleanup.progress() == (1 + purges, 0)


def test_a_restart_does_not_rescan_a_deleted_bucket(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dynamo.kernel.repair.isolated_files.KEYS_AT_ONCE", 1)
    cluster = TestCluster(3)
    for number in range(6):
        cluster.put("n1", f"k{number}", b"x")
    delete(cluster)
    cluster.pass_time(1)
    cleanup = cluster.nodes["n1"].background.bucket_cleanup
    assert all(cluster.run(cleanup.step()) for _ in range(6))
    clean_up(cluster, "n1")
    cleanup = cluster.restart("n1").background.bucket_cleanup
    assert not all(cluster.run(cleanup.step()) for _ in range(3))


def with_late_files(keys: Iterable[bytes], *buckets: str) -> TestCluster:
    """Return a cluster that has made these buckets again. Only n1 has their isolated files."""
    cluster = TestCluster(3)
    node = cluster.nodes["n1"]
    coordinator = cluster.nodes["n2"].coordinator
    for name in buckets:
        cluster.run(coordinator.create_bucket(name, BucketProperties()))
        cluster.pass_time(1)
        cluster.cut("n1")
        cluster.run(coordinator.delete_bucket(name))
        recreate(cluster, name)
        cluster.pass_time(1)
        old_id = node.buckets.get(name).bucket_id
        for key in keys:
            cluster.wait(node.records.merge(old_id, key, written(cluster.wall_ms())))
        cluster.heal()
        cluster.wait(node.buckets.merge([cluster.nodes["n2"].buckets.get(name)]))
    cluster.pass_time(2)
    return cluster


@pytest.mark.parametrize("refused_key", [None, b"a", b"z"])
def test_each_deleted_bucket_is_searched_from_its_first_key(refused_key, monkeypatch) -> None:
    """This holds whether the search of the bucket before it has ended or was postponed."""
    monkeypatch.setattr("dynamo.kernel.repair.isolated_files.KEYS_AT_ONCE", 1)
    keys = [b"a", b"a0", b"z"]
    cluster = with_late_files(keys, "one", "two")
    errors = {refused_key: NotReady("This node is busy.")}
    cluster.link("n1", "n2").refuse = lambda op: (
        errors.pop(op.key, None) if isinstance(op, Merge) else None
    )
    clean_up(cluster, "n1", "n1")
    for bucket in ("one", "two"):
        assert [
            key for key in keys if cluster.nodes["n2"].owned(key.decode(), bucket).siblings()
        ] == keys
    assert cluster.nodes["n1"].background.bucket_cleanup.failure_reason() == ""


def test_an_unmovable_file_is_kept_and_reported_until_it_has_moved(monkeypatch) -> None:
    """Neither the keys before it nor a restart end the search."""
    monkeypatch.setattr("dynamo.kernel.repair.isolated_files.KEYS_AT_ONCE", 1)
    cluster = with_late_files([b"a", b"m", b"z"], "one")
    cluster.link("n1", "n2").refuse = lambda op: (
        NotReady("Busy.") if isinstance(op, Merge) and op.key == b"z" else None
    )
    clean_up(cluster, "n1")
    cleanup = cluster.nodes["n1"].background.bucket_cleanup
    for _ in range(4):
        cluster.run(cleanup.step())
        assert "'one' cannot be moved" in cleanup.failure_reason()
    cluster.link("n1", "n2").refuse = lambda op: None
    cluster.restart("n1")
    clean_up(cluster, "n1")
    assert cluster.nodes["n2"].owned("z", "one").siblings()


def test_a_corrupt_record_does_not_keep_the_files_after_it_from_moving() -> None:
    cluster = with_late_files([b"a", b"z"], "one")
    rows = cluster.nodes["n1"].engine.tables["records"]
    old_id = rows.keys[0].removesuffix(b"a")
    cluster.wait(cluster.nodes["n1"].records.store_hint("n3", old_id, b"a"))
    rows.set(old_id + b"a", b"rotten")
    clean_up(cluster, "n1")
    assert cluster.nodes["n2"].owned("z", "one").siblings()


def test_a_hold_keeps_the_source_of_a_moved_file(purges: bool, monkeypatch) -> None:
    cluster = made_again()
    cluster.put("n1", "k")
    old_id = cluster.nodes["n1"].buckets.get("b").bucket_id

    def count_sources() -> int:
        return sum(node.records.read(old_id, b"k").has_history() for node in cluster.up)

    cluster.pass_time(1)
    link(cluster, ALONE, OTHERS, up=True)
    hear(cluster)
    with monkeypatch.context() as patch:
        patch.setattr(SnapshotHold, "is_active", lambda _: True)
        clean_up(cluster)
        cluster.hand_off()
        assert cluster.bodies("n2", "k") == [b"x"]
        assert all(cluster.nodes[name].records.read(old_id, b"k").versions for name in ALONE)
    clean_up(cluster)
    cluster.hand_off()
    assert count_sources() == (0 if purges else 3)
