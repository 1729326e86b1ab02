"""The feed of a bucket's changes."""

import json
from types import SimpleNamespace

import pytest

from dynamo.config.schema import KEEP_S
from dynamo.errors import BadRequest, NotReady
from dynamo.features.feed.messages import FeedLook, FeedRead
from dynamo.features.feed.reader import LOOKUP_FILES_MAX, SETTLE_S
from dynamo.features.feed.rules.changes import PositionExpired
from dynamo.features.feed.rules.position import Scope, decode_position
from dynamo.features.feed.storage import logs
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.record import EMPTY, make_draft
from dynamo.kernel.storage.records.row_keys import SEGMENT_BYTES
from dynamo.kernel.wire.peer_messages import Scan
from tests.kernel.rebalance.test_disk_recovery import refill
from tests.support.cluster import API_PORT, TestCluster
from tests.support.feed_reader import Reader
from tests.support.s3 import BUCKET, S3Cluster
from tests.support.versioned_bucket import VersionedBucket

RULES = pytest.mark.parametrize("conflicts", ["siblings", "latest"])


def rows_of(node):
    return list(node.engine.view().keys(logs.FEEDS, b""))


def bucket_id(cluster):
    return cluster.nodes["n1"].buckets.get("b").bucket_id


def trim(cluster):
    for node in cluster.up:
        while cluster.run(node.features.feed.trimmer.step()):
            pass


def put_on_one(cluster, name, key, body=b"x"):
    """Store a file on one owner only, which keeps hints for the others."""
    cluster.cut(name, known=False)
    cluster.put(name, key, body, options={"w": 1})
    cluster.pass_time(2)
    cluster.heal()


def recover(cluster, name):
    assert refill(cluster, cluster.nodes[name])


@RULES
@pytest.mark.parametrize("size", [1, 3, 5])
def test_each_change_is_reported_once_through_any_node(conflicts, size):
    cluster = TestCluster(size, conflicts=conflicts)
    cluster.put("n1", "before")
    reader = Reader(cluster)
    written = cluster.put("n1", "a", b"one").version
    cluster.put(cluster.names[-1], "b")
    first, second = reader.page(cluster.names[-1])
    assert (first.key, first.event, second.key) == ("a", "stored", "b")
    assert first.version == written
    assert abs(first.time_ms - cluster.wall_ms()) < 1000
    cluster.delete("n1", "a")
    (deleted,) = reader.page()
    assert (deleted.key, deleted.event, deleted.version) == ("a", "deleted", None)
    assert first.order < second.order < deleted.order < 2**53
    assert reader.news() == []
    assert not [op for _, _, op in cluster.sent if isinstance(op, Scan)], (
        "equal copies need no read"
    )


def test_a_bucket_without_readers_has_no_log_and_keeps_its_format():
    cluster = TestCluster(3)
    cluster.put("n1", "a")
    cluster.delete("n1", "a")
    cluster.pass_time(1)
    assert cluster.reap() == 0
    node = cluster.nodes["n1"]
    assert rows_of(node) == []
    Reader(cluster)
    assert rows_of(node) != []


@pytest.mark.parametrize("limit", [1, 7, 1000])
def test_a_reader_from_the_start_gets_each_file_that_is_there_once(limit):
    cluster = TestCluster(5)
    keys = [f"k{n:02}" for n in range(20)] + ["ü/☃", "x" * 700, "x" * 700 + "y"]
    for key in (*keys, "gone"):
        cluster.put("n1", key)
    cluster.delete("n2", "gone")
    cluster.put("n1", "k01\0upload")
    cluster.put("n1", "only\0upload")
    reader = Reader(cluster, everything=True)
    assert reader.news(limit=limit) == [(key, "stored") for key in sorted(keys, key=str.encode)]


def test_changes_during_the_first_pass_are_not_missed():
    cluster = TestCluster(3)
    for key in "bdfh":
        cluster.put("n1", key)
    reader = Reader(cluster, everything=True)
    assert [change.key for change in reader.page(limit=2)] == ["b", "d"]
    cluster.put("n1", "a")
    cluster.delete("n1", "b")
    cluster.delete("n1", "h")
    reader.news(limit=2)
    assert sorted(reader.files) == ["a", "d", "f"]


def test_full_scan_is_paced_by_the_member_with_the_most_files():
    cluster = TestCluster(5, n=1)
    busy = [key for key in (f"a{n:04}" for n in range(900)) if cluster.ranking(key)[0] == "n1"]
    last = next(key for key in (f"z{n}" for n in range(99)) if cluster.ranking(key)[0] == "n2")
    keys = [*busy[: LOOKUP_FILES_MAX + 2], last]
    for writing in [cluster.begin(cluster.put_later("n1", key)) for key in keys]:
        cluster.wait(writing)
    reader = Reader(cluster, everything=True)
    assert [key for key, _ in reader.news(limit=LOOKUP_FILES_MAX + 10)] == keys


def test_a_page_keeps_its_limit_also_inside_of_a_commit():
    cluster = TestCluster(3)
    reader = Reader(cluster)
    for writing in [cluster.begin(cluster.put_later("n1", f"k{n}")) for n in range(10)]:
        cluster.wait(writing)
    pages = [reader.page(limit=3) for _ in range(4)]
    assert [len(page) for page in pages] == [3, 3, 3, 1]
    assert len(reader.files) == 10
    assert reader.news(limit=3) == []


def test_a_prefix_selects_files_and_belongs_to_the_position():
    cluster = TestCluster(3)
    cluster.put("n1", "in/old")
    cluster.put("n1", "out/old")
    reader = Reader(cluster, everything=True, prefix="in/")
    assert reader.news() == [("in/old", "stored")]
    cluster.put("n1", "out/new")
    cluster.put("n1", "in/new")
    assert reader.news() == [("in/new", "stored")]
    reader.scope = {}
    with pytest.raises(BadRequest, match="same prefix"):
        reader.page()


def test_long_poll_is_woken_by_any_owner_and_rarely_queries():
    cluster = TestCluster(5)
    *owners, outsider, _ = cluster.ranking("k")
    reader = Reader(cluster, at=outsider)
    cluster.sent.clear()
    waiting = cluster.begin(reader.asking(wait_s=30))
    cluster.pass_time(8)
    assert sum(isinstance(op, FeedRead) for _, _, op in cluster.sent) == 4
    cluster.put(owners[0], "k")
    assert [change.key for change in cluster.wait(waiting, 2 * SETTLE_S).changes] == ["k"]


def test_a_wait_ends_on_time_and_when_the_node_stops():
    cluster = TestCluster(3)
    reader, began = Reader(cluster), cluster.schedule.now
    assert reader.page(wait_s=25) == []
    assert 25 <= cluster.schedule.now - began < 25.1
    waiting = cluster.begin(reader.asking(wait_s=30))
    cluster.pass_time(1)
    cluster.nodes["n1"].changes.waiters.stop()
    assert cluster.wait(waiting, 0.1).changes == ()


@RULES
def test_catching_up_member_causes_no_duplicates(conflicts):
    cluster = TestCluster(3, conflicts=conflicts)
    reader = Reader(cluster)
    cluster.put_without("n3", "n1", "k")
    assert reader.news() == [("k", "stored")]
    cluster.heal()
    cluster.hand_off()
    assert reader.news("n3") == []


def test_reader_that_saw_only_duplicates_is_woken_immediately():
    cluster = TestCluster(3)
    reader = Reader(cluster)
    for missing, at in (("n1", "n2"), ("n2", "n3"), ("n3", "n1")):
        cluster.put_without(missing, at, f"not on {missing}")
        assert len(reader.news(at)) == 1
        cluster.heal()
        if missing == "n3":
            cluster.hand_off()
    waiting = cluster.begin(reader.asking(wait_s=30))
    cluster.pass_time(1)
    cluster.put("n1", "new")
    assert [change.key for change in cluster.wait(waiting, 3 * SETTLE_S).changes] == ["new"]


def test_lost_disk_causes_no_duplicates():
    cluster = TestCluster(3)
    cluster.put("n1", "old")
    reader = Reader(cluster)
    cluster.put("n1", "new")
    assert reader.news() == [("new", "stored")]
    cluster.wipe("n3")
    recover(cluster, "n3")
    assert reader.news() == []


@RULES
def test_a_reader_misses_nothing_if_all_disks_are_replaced(conflicts):
    cluster = TestCluster(3, conflicts=conflicts)
    cluster.put("n1", "gone")
    reader = Reader(cluster, everything=True)
    reader.news()
    cluster.delete("n1", "gone")
    cluster.put("n1", "new")
    cluster.pass_time(3600)
    cluster.reap()
    for name in cluster.names:
        cluster.wipe(name)
        recover(cluster, name)
    reader.news()
    assert list(reader.files) == ["new"]


@RULES
def test_what_one_owner_has_is_written_back_before_it_is_reported(conflicts):
    cluster = TestCluster(3, conflicts=conflicts)
    reader = Reader(cluster)
    put_on_one(cluster, "n3", "k", b"x" * 100_000)
    assert reader.news() == [("k", "stored")]
    cluster.wipe("n3")
    assert cluster.bodies("n2", "k", r=3) == [b"x" * 100_000]


def test_unreplicated_write_of_a_crashed_node_is_reported():
    cluster = TestCluster(3)
    reader = Reader(cluster)
    stamp = (cluster.wall_ms() + 1) << LOGICAL_BITS
    record = EMPTY.put(make_draft(write=b"w", size=0, etag="e"), actor="n9", stamp=stamp)
    for key in "abcd":
        for name, node in cluster.nodes.items():
            cluster.wait(node.records.merge(bucket_id(cluster), (key + name).encode(), record))
            assert reader.news() == [(key + name, "stored")]


@pytest.mark.long
def test_a_delete_is_reported_although_a_member_never_saw_the_file():
    cluster = TestCluster(3)
    reader = Reader(cluster)
    cluster.put("n1", "k")
    cluster.delete("n1", "k")
    reader.news()
    cluster.put_without("n3", "n1", "k")
    assert reader.news() == [("k", "stored")]
    cluster.delete("n1", "k")
    cluster.heal()
    cluster.hand_off()
    assert reader.news() == [("k", "deleted")]


def test_a_write_that_is_in_flight_when_a_reader_begins_is_reported():
    cluster = TestCluster(3)
    put_on_one(cluster, "n1", "k")
    reader = Reader(cluster)
    cluster.hand_off()
    assert reader.news() == [("k", "stored")]


def test_a_state_that_arrives_between_the_two_rounds_is_reported():
    """The reader must not take the members that have just got it for witnesses."""
    cluster = TestCluster(3)
    reader = Reader(cluster)
    put_on_one(cluster, "n1", "k")
    cluster.put("n1", "young")
    reading = cluster.begin(reader.asking())
    cluster.pass_time(SETTLE_S / 4)
    cluster.hand_off()
    assert [change.key for change in cluster.wait(reading).changes] == ["k", "young"]


def test_wiped_owners_do_not_resurrect_an_old_state():
    cluster = TestCluster(3)
    reader = Reader(cluster, at="n2")
    cluster.put("n1", "k", b"old")
    old = cluster.get("n1", "k").record
    cluster.put("n1", "k", b"new")
    reader.news()
    emptied = [cluster.wipe("n2"), cluster.wipe("n3")]
    cluster.cut("n1")
    reader.news()
    for node in emptied:
        cluster.wait(node.records.merge(bucket_id(cluster), b"k", old))
    with pytest.raises(NotReady, match="temporarily unavailable"):
        reader.page()


def test_a_log_waits_at_a_file_while_a_majority_of_its_owners_are_down():
    cluster = TestCluster(5)
    first, *others = cluster.ranking("k")[:3]
    reader = Reader(cluster, at=first)
    cluster.put(first, "k")
    for name in others:
        cluster.cut(name)
    with pytest.raises(NotReady, match="needs a majority of a changed file's owners"):
        reader.page()
    free = next(k for k in map(str, range(99)) if first not in cluster.ranking(k)[:3]
                and len(set(others) & set(cluster.ranking(k)[:3])) == 1)  # fmt: skip
    cluster.put(first, free)
    assert reader.news() == [(free, "stored")]
    cluster.heal(others[0])
    assert reader.news() == [("k", "stored")]


@pytest.mark.parametrize("limit", [3, 1000])
@pytest.mark.long
def test_a_file_that_waits_does_not_block_the_later_changes_of_its_log(limit):
    cluster = TestCluster(5)
    reader = Reader(cluster)
    cluster.cut("n4")
    cluster.cut("n5")
    keys = [str(number) for number in range(60)]
    stuck = {key for key in keys if {"n4", "n5"} <= set(cluster.ranking(key)[:3])}

    def read_on():
        for _ in range(100):
            reader.page(limit=limit)

    for end in (30, 60):
        for key in keys[end - 30 : end]:
            cluster.put("n1", key)
        with pytest.raises(NotReady, match="needs a majority"):
            read_on()
        assert reader.files.keys() == set(keys[:end]) - stuck
    assert stuck
    cluster.heal()
    reader.news()
    assert reader.files.keys() == set(keys)
    assert len(decode_position(reader.position, Scope()).read) == 5


@pytest.mark.long
def test_reader_learns_which_owners_are_down_or_recovering():
    cluster = TestCluster(3)
    reader = Reader(cluster)
    cluster.wipe("n2")
    cluster.put("n1", "k")
    cluster.cut("n3")
    with pytest.raises(NotReady, match="n2 is catching up and n3 did not respond"):
        reader.news()


def test_partitioned_node_does_not_report_no_changes():
    cluster = TestCluster(3)
    reader = Reader(cluster)
    cluster.cut("n1")
    with pytest.raises(NotReady, match="n2, n3 did not respond"):
        reader.page()


def read_again_after_a_change(cluster, change_clocks):
    """A reader handles a page, loses its position, and then must accept a newer state."""
    reader = Reader(cluster)
    cluster.put("n1", "k", b"1")
    reader.page("n1", goes_on=False)
    change_clocks()
    newer = cluster.put("n2", "k", b"2").version
    reader.news("n2")
    assert reader.files == {"k": newer.etag}


def set_clock(cluster, name, ahead_s):
    responder = cluster.nodes[name].local.handlers[FeedLook].__self__
    peek_ms = responder.clock.peek_ms
    responder.clock = SimpleNamespace(
        wall_ms=lambda: cluster.wall_ms() + ahead_s * 1000, peek_ms=peek_ms
    )


def test_reread_page_has_higher_sequencers_despite_lagging_clocks():
    cluster = TestCluster(3)
    read_again_after_a_change(cluster, lambda: [set_clock(cluster, n, -50) for n in cluster.names])


def test_fast_clock_does_not_inflate_sequencers():
    cluster = TestCluster(3)
    set_clock(cluster, "n1", 3000)
    read_again_after_a_change(cluster, lambda: [cluster.restart(n) for n in cluster.names])


@pytest.mark.parametrize("more", [-30, -3, -2, -1, 0, 1])
def test_versions_of_long_names_are_found(more):
    bucket, key = VersionedBucket(), "k" * (SEGMENT_BYTES + more)
    reader, made = Reader(bucket.cluster), bucket.put(key, b"1")
    assert [(change.key, change.version_id) for change in reader.page()] == [(key, made)]


def test_versions_markers_and_restored_versions_are_reported():
    bucket = VersionedBucket()
    reader = Reader(bucket.cluster)

    def last():
        (change,) = reader.page()
        return change.event, change.version_id

    first = bucket.put("k", b"1")
    assert last() == ("stored", first)
    second = bucket.put("k", b"2")
    assert last() == ("stored", second)
    marker = bucket.delete("k")
    assert last() == ("deleted", marker)
    bucket.delete("k", marker)
    assert last() == ("stored", second)
    bucket.delete("k", second)
    assert last() == ("stored", first)
    bucket.delete("k", first)
    assert last() == ("deleted", "")


def test_tags_and_old_versions_are_reported_only_on_request():
    """A receiver that tags each new file must not get an event for its own tag."""
    bucket = VersionedBucket()
    old, new = bucket.put("k", b"1"), bucket.put("k", b"2")
    bucket.cluster.pass_time(1)
    plain, exact = Reader(bucket.cluster), Reader(bucket.cluster, with_minor=True)
    for change in (lambda: bucket.tag("k", "a=b"), lambda: bucket.delete("k", old)):
        change()
        assert plain.news() == []
        assert [(c.version_id, c.is_minor) for c in exact.page()] == [(new, True)]


def test_corrupt_log_falls_back_to_a_full_scan():
    cluster = TestCluster(1)
    reader, node = Reader(cluster), cluster.nodes["n1"]
    for key in "abc":
        cluster.put("n1", key)
    for damage in (
        lambda txn, row: txn.delete("feeds", row),
        lambda txn, row: txn.put("feeds", row, b"?"),
    ):
        for row in rows_of(node)[2:5]:
            before = node.engine.view().get("feeds", row)
            node.engine.commit([lambda txn, row=row, damage=damage: damage(txn, row)])
            other = Reader(cluster, everything=True)
            other.position = reader.position
            other.news()
            assert sorted(other.files) == ["a", "b", "c"]
            node.engine.commit([lambda txn, row=row, data=before: txn.put("feeds", row, data)])


def test_position_expires_after_a_week_and_logs_are_freed():
    cluster = TestCluster(3)
    cluster.put("n1", "k")
    patient, late = Reader(cluster), Reader(cluster)
    cluster.delete("n1", "k")
    cluster.put("n1", "later")
    cluster.pass_time(KEEP_S - 60)
    trim(cluster)
    assert cluster.reap() == 3
    assert patient.news() == [("k", "deleted"), ("later", "stored")]
    cluster.pass_time(120)
    trim(cluster)
    assert cluster.reap() == 0
    assert len(rows_of(cluster.nodes["n1"])) == 2, "the last row and the head"
    assert patient.news() == []
    with pytest.raises(PositionExpired, match="7 days"):
        late.page()
    cluster.pass_time(KEEP_S * 8 / 7)
    trim(cluster)
    cluster.put("n1", "unheard")
    assert rows_of(cluster.nodes["n1"]) == []


def test_position_is_invalid_after_bucket_deletion():
    cluster = TestCluster(3)
    reader, coordinator = Reader(cluster), cluster.nodes["n1"].coordinator
    cluster.run(coordinator.delete_bucket("b", purge=True))
    cluster.run(coordinator.create_bucket("b", BucketProperties()))
    trim(cluster)
    assert rows_of(cluster.nodes["n2"]) == []
    with pytest.raises(PositionExpired, match="deleted"):
        reader.page()


def test_the_route_shows_changes_as_json_and_rejects_invalid_input():
    cluster = S3Cluster()
    cluster.make_bucket()

    def ask(query):
        answer = cluster.ask("GET", f"/v1/buckets/{BUCKET}/changes{query}", port=API_PORT)
        return answer.status, json.loads(answer.body)

    status, start = ask("")
    assert (status, start["changes"], start["more"]) == (200, [], False)
    etag = cluster.put("a b", b"123").headers["etag"].strip('"')
    _, page = ask(f"?after={start['next']}&wait=5")
    (change,) = page["changes"]
    assert list(change) == ["key", "event", "version", "time", "order", "size", "etag"]
    assert (change["key"], change["event"], change["size"], change["etag"]) == (
        "a b",
        "stored",
        3,
        etag,
    )
    path = f"/v1/buckets/{BUCKET}/objects/a%20b?version={change['version']}"
    assert cluster.ask("GET", path, port=API_PORT).body == b"123"
    assert cluster.ask("PUT", f"/{BUCKET}/a%20b", b"other", {"If-None-Match": "*"}).status == 412
    assert ask(f"?after={page['next']}&wait=0.5")[1]["changes"] == []
    for query in (
        "after=1",
        "after=",
        "after=%C3%BC",
        f"after={page['next'][1:]}",
        "wait=-1",
        "wait=nan",
        "limit=0",
        "after=0&prefix=%00",
    ):
        assert ask(f"?{query}")[0] == 400, query


@RULES
@pytest.mark.long
def test_reader_gets_only_changes_after_all_disks_were_replaced(conflicts):
    cluster = TestCluster(3, conflicts=conflicts)
    for key in ("old", "gone"):
        cluster.put("n1", key)
    cluster.pass_time(1)
    reader = Reader(cluster)
    cluster.put("n1", "told")
    cluster.pass_time(1)
    assert reader.news() == [("told", "stored")]
    cluster.put("n1", "new")
    cluster.delete("n1", "gone")
    for name in cluster.names:
        cluster.wipe(name)
        recover(cluster, name)
    assert reader.news() == [("gone", "deleted"), ("new", "stored")]


def test_a_write_that_waits_as_a_hint_is_not_resolved():
    cluster = TestCluster(5)
    *owners, first, _ = cluster.ranking("k")
    reader = Reader(cluster, at=first)
    for name in owners:
        cluster.cut(name)
    cluster.put(first, "k", context={})
    cluster.heal()
    for _ in range(2):
        cluster.pass_time(10)
        assert reader.news() == []
    cluster.hand_off()
    for name in owners:
        cluster.wipe(name)
        recover(cluster, name)
    assert reader.news() == [("k", "stored")]
