"""A listing has all keys of a bucket in order, page by page, as a comparison with a
sorted list shows."""

from collections import Counter
from functools import partial
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.errors import NotReady, QuorumNotMet, StorageFault
from dynamo.kernel.coordinator import merged_scan, scans
from dynamo.kernel.coordinator.requests import Page, RequestOptions
from dynamo.kernel.model.documents import make_documents
from dynamo.kernel.model.formats.versions import VERSIONING, record_key
from dynamo.kernel.model.record import Record, Version, make_draft
from dynamo.kernel.replica import scanning
from dynamo.kernel.storage.records import row_keys
from dynamo.kernel.wire import peer_messages
from tests.support.cluster import TestCluster
from tests.support.examples import examples

KEYS = st.lists(
    st.one_of(
        st.text("ab/é", min_size=1, max_size=5),
        st.builds(lambda head, tail: head * 470 + tail, st.sampled_from("ab"), st.text("ab/")),
    ),
    min_size=1,
    max_size=25,
    unique=True,
)


def page(cluster: TestCluster, at: str, **more: Any) -> Page:
    options = RequestOptions(**more.pop("options", {}))
    asked = {"prefix": "", "delimiter": "", "start_after": "", "limit": 1000, **more}
    return cluster.run(cluster.nodes[at].coordinator.list("b", options=options, **asked))


def whole(cluster: TestCluster, at: str, **more: Any) -> tuple[list[str], list[str]]:
    """Return the keys and prefixes of all pages together, and check that every page but
    the last is full."""
    keys, prefixes, after = list[str](), list[str](), more.pop("start_after", "")
    for _ in range(200):
        found = page(cluster, at, start_after=after, **more)
        keys += [o.key for o in found.objects]
        prefixes += found.prefixes
        size = len(found.objects) + len(found.prefixes)
        assert size <= more.get("limit", 1000)
        if found.next is None:
            return keys, prefixes
        assert size == more["limit"]
        after = found.next
    raise AssertionError("the listing does not end")


def test_a_suspect_owner_is_asked_before_nodes_without_replicas() -> None:
    """If a bucket has one copy of each file, only the suspect owner knows its keys."""
    cluster = TestCluster(4, n=1)
    keys = [f"k{i}" for i in range(12)]
    for key in keys:
        cluster.put("n1", key)
    for at in cluster.names:
        for other in cluster.names:
            if other != at:
                cluster.told(at, other, "suspect")
                assert whole(cluster, at)[0] == sorted(keys)
                cluster.told(at, other, "alive")


def oracle(
    keys: set[str], prefix: str, delimiter: str, start_after: str = ""
) -> tuple[list[str], list[str]]:
    objects, groups = [], []
    for key in sorted(keys, key=str.encode):
        if not key.startswith(prefix) or key.encode() <= start_after.encode():
            continue
        end = key.find(delimiter, len(prefix)) if delimiter else -1
        if end < 0:
            objects.append(key)
        elif (group := key[: end + len(delimiter)]) not in groups and group != start_after:
            groups.append(group)
    return objects, groups


def fill(cluster: TestCluster, keys: list[str], deleted: list[str]) -> set[str]:
    for key in keys:
        cluster.put("n1", key)
    for key in deleted:
        cluster.delete("n3", key)
    cluster.pass_time(1)
    return set(keys) - set(deleted)


@settings(max_examples=examples(40))
@given(
    KEYS,
    st.data(),
    st.sampled_from(["", "a", "a/", "b", "é", "a" * 470]),
    st.sampled_from(["", "/", "b", "ab"]),
    st.integers(1, 6),
)
def test_all_pages_together_have_every_key_once_and_in_order(
    keys: list[str], data: Any, prefix: str, delimiter: str, limit: int
) -> None:
    """This holds from any node and for any page size, with deletes, prefixes, delimiters
    and long keys."""
    cluster = TestCluster(4)
    deleted = data.draw(st.lists(st.sampled_from(keys), unique=True))
    there = fill(cluster, keys, deleted)
    expected = oracle(there, prefix, delimiter)
    for at in ("n1", "n4"):
        found = whole(cluster, at, prefix=prefix, delimiter=delimiter, limit=limit)
        assert found == expected


@settings(max_examples=examples(20))
@given(KEYS, st.text("ab/é", max_size=3))
def test_a_listing_can_start_after_any_text(keys: list[str], start_after: str) -> None:
    """`start_after` need not be a key that exists."""
    cluster = TestCluster(3)
    there = fill(cluster, keys, [])
    found = whole(cluster, "n3", start_after=start_after, limit=4)
    assert found == oracle(there, "", "", start_after)


def test_a_listed_key_has_the_properties_of_its_newest_version() -> None:
    cluster = TestCluster(3)
    cluster.put("n1", "k", b"hello", upload={"content_type": "text/plain"})
    (found,) = page(cluster, "n2").objects
    version = cluster.live("n2", "k")[0]
    assert (found.key, found.size, found.content_type) == ("k", 5, "text/plain")
    assert (found.etag, found.modified_ms) == (version.etag, version.stamp >> 16)


@pytest.mark.parametrize("known", [True, False])
@pytest.mark.parametrize("fault", ["down", "hang", "deaf"])
def test_a_listing_is_complete_if_a_node_does_not_respond(fault: str, known: bool) -> None:
    """It also comes soon, even if no node knew that the silent one is down."""
    cluster = TestCluster(5)
    keys = [f"k{i}" for i in range(40)]
    fill(cluster, keys, [])
    for gone in ("n2", "n4"):
        for link in cluster.around(gone):
            setattr(link, fault, True)
        if known:
            cluster.believe(gone, "dead")
        before = cluster.clock.seconds()
        found, _ = whole(cluster, "n1", limit=1000)
        assert found == sorted(keys)
        assert cluster.clock.seconds() - before < 5
        cluster.heal(gone)


def test_keys_written_while_a_node_was_down_are_listed() -> None:
    """This also holds before the hints for that node have been delivered."""
    cluster = TestCluster(5)
    fill(cluster, [f"old{i}" for i in range(20)], [])
    cluster.cut("n2")
    fill(cluster, [f"new{i}" for i in range(20)], [f"old{i}" for i in range(10)])
    expected = sorted([f"new{i}" for i in range(20)] + [f"old{i}" for i in range(10, 20)])
    assert whole(cluster, "n1")[0] == expected
    cluster.heal("n2")
    for at in cluster.names:
        assert whole(cluster, at)[0] == expected
    cluster.hand_off()
    for at in cluster.names:
        assert whole(cluster, at)[0] == expected


def test_a_node_that_awaits_hints_from_an_absent_one_does_not_count() -> None:
    """The listing does without it or fails, but never leaves out a key."""
    cluster = TestCluster(3)
    fill(cluster, ["a"], [])
    cluster.cut("n3")
    fill(cluster, ["b"], [])
    cluster.heal("n3")
    cluster.cut("n1", known=False)
    cluster.told("n2", "n1", "dead")
    assert whole(cluster, "n2", options={"r": 1})[0] == ["a", "b"]
    with pytest.raises(QuorumNotMet):
        page(cluster, "n2", options={"r": 2})


def test_nodes_that_await_each_others_hints_are_listed_together() -> None:
    """Without them only fallbacks would be left, which do not know the keys."""
    cluster = TestCluster(5)
    keys = [f"k{number}" for number in range(12)]
    for key in keys:
        cluster.put("n1", key)
    cluster.pass_time(1)
    names = ("n1", "n3", "n4", "n5")
    for name in names:
        others = tuple(other for other in ("n4", "n1") if other != name)
        view: Any = cluster.nodes[name].view
        view.hint_holders = partial(tuple, others)
    for node in cluster.nodes:
        assert [o.key for o in page(cluster, node, options={"r": 1}).objects] == sorted(keys)


def test_a_listing_can_do_without_an_absent_node_and_one_that_awaits_its_hints() -> None:
    """The other nodes are enough."""
    cluster = TestCluster(5)
    cluster.put("n1", "k")
    cluster.pass_time(1)
    for link in cluster.around("n5"):
        link.down = True
    cluster.nodes["n4"].view.hint_holders = lambda: ("n5",)  # type: ignore[method-assign]
    asked = {
        name: [o.key for o in page(cluster, name, options={"r": 1}).objects]
        for name in ("n1", "n2")
    }
    assert asked == {"n1": ["k"], "n2": ["k"]}


def test_a_listing_includes_keys_that_one_node_cannot_read() -> None:
    """The record is intact on the other nodes."""
    cluster = TestCluster(3)
    fill(cluster, ["a", "b", "c"], [])
    node = cluster.nodes["n1"]
    place = row_keys.row_key(node.buckets.get("b").bucket_id, b"b")
    cluster.wait(node.committer.submit(lambda txn: txn.put("records", place, b"\x01\xff")))
    for at in cluster.names:
        assert whole(cluster, at)[0] == ["a", "b", "c"]


def test_a_stopping_node_does_not_fail_a_listing() -> None:
    for stopping in ("n2", "n3", "n4"):
        cluster = TestCluster(4)
        fill(cluster, ["a", "b", "c"], [])
        for other in cluster.names:
            cluster.link(other, stopping).refuse = lambda op: NotReady("This node is stopping.")
        assert whole(cluster, "n1")[0] == ["a", "b", "c"]


def test_a_listing_retries_a_slow_node_that_it_needs():
    cluster = TestCluster(3)
    fill(cluster, ["a"], [])
    cluster.cut("n2")
    link = cluster.link("n1", "n3")
    link.hang = True
    cluster.schedule.callLater(scans.FETCH_TIMEOUT_S + 1, setattr, link, "hang", False)
    assert whole(cluster, "n1")[0] == ["a"]


def test_a_listing_fails_if_too_few_nodes_answer() -> None:
    """An incomplete page would be worse than an error."""
    cluster = TestCluster(3)
    fill(cluster, ["a"], [])
    cluster.cut("n2")
    cluster.cut("n3", known=False)
    with pytest.raises(QuorumNotMet):
        page(cluster, "n1")


@pytest.mark.parametrize("copies", [1, 3])
def test_nodes_without_replicas_do_not_respond_for_healthy_owners(copies: int) -> None:
    """All owners of a file are up, but cannot read their disks."""
    cluster = TestCluster(5, n=copies)
    fill(cluster, [f"k{i}" for i in range(20)], [])
    owners = cluster.ranking("k0")[:copies]
    others = [name for name in cluster.names if name not in owners]
    for at in others:
        for name in owners:
            cluster.link(at, name).refuse = lambda op: StorageFault("The disk does not answer.")
        with pytest.raises(QuorumNotMet):
            page(cluster, at)


def test_a_version_that_is_corrupt_everywhere_is_not_reported_as_missing() -> None:
    cluster = TestCluster(5, conflicts="latest", documents=make_documents({VERSIONING: "Enabled"}))
    version = cluster.put("n1", "k").version_id
    cluster.pass_time(1)
    for name in cluster.ranking("k")[:3]:
        cluster.nodes[name].damage(record_key("k", version))
    for at in cluster.names:
        with pytest.raises(QuorumNotMet):
            cluster.get(at, "k")


def test_an_lww_bucket_lists_what_a_read_finds() -> None:
    """A newer delete takes the key off the list even if it has not seen the older write."""
    cluster = TestCluster(3, conflicts="latest")
    bucket_id = cluster.nodes["n1"].buckets.get("b").bucket_id
    one = Record({"z": 1}, (Version("z", 1, 5, b"w", 3, "one"),))
    late_delete = Record({"y": 1}, (Version("y", 1, 6, b"", 0, "", deleted=True),))
    early_write = Record({"y": 1}, (Version("y", 1, 4, b"v", 4, "two"),))
    for name, first, second in (
        ("n1", one, one),
        ("n2", late_delete, early_write),
        ("n3", late_delete, early_write),
    ):
        records = cluster.nodes[name].records
        cluster.wait(records.merge(bucket_id, b"first", first, latest=True))
        cluster.wait(records.merge(bucket_id, b"second", second, latest=True))
    assert cluster.live("n1", "first") == ()
    assert [(o.key, o.etag) for o in page(cluster, "n1").objects] == [("second", "one")]


def test_a_listing_can_fetch_several_times_from_each_node(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each scan continues where it was, also after a group of keys that was skipped."""
    monkeypatch.setattr(scanning, "SCAN_LIMIT", 3)
    cluster = TestCluster(5, seed=5)
    keys = [f"{cluster.rng.choice('abc')}/{i:02d}" for i in range(40)]
    there = fill(cluster, keys, keys[::5])
    assert whole(cluster, "n1", limit=7) == oracle(there, "", "")
    assert whole(cluster, "n1", delimiter="/", limit=2) == oracle(there, "", "/")
    assert whole(cluster, "n1", delimiter="/", prefix="b/", limit=2) == oracle(there, "b/", "/")


def test_a_large_group_of_keys_is_skipped_and_not_fetched() -> None:
    """The scan starts again after the group."""
    cluster = TestCluster(3)
    bucket_id = cluster.nodes["n1"].buckets.get("b").bucket_id
    for node in cluster.nodes.values():
        jobs = []
        for i in range(1500):
            draft = make_draft(write=b"%d" % i, size=0, etag="")
            record = Record().put(draft, actor="z", stamp=1)
            jobs.append(node.records.merge(bucket_id, b"dir/%04d" % i, record))
        for job in jobs:
            cluster.wait(job)
    cluster.put("n1", "e")
    cluster.pass_time(1)
    cluster.sent.clear()
    found = page(cluster, "n1", delimiter="/")
    assert (found.prefixes, [o.key for o in found.objects]) == (("dir/",), ["e"])
    scans = [op for _, _, op in cluster.sent if isinstance(op, peer_messages.Scan)]
    assert len(scans) <= 3


def test_a_file_that_no_owner_can_read_is_listed_as_unreadable() -> None:
    """The listing cannot leave it out, because there may be a file."""
    cluster = TestCluster(4)
    for key in ("a", "b", "c/1", "d"):
        cluster.put("n1", key, b"body")
    cluster.delete("n1", "d")
    cluster.pass_time(2)
    for key in ("b", "d"):
        for name in cluster.ranking(key)[:3]:
            cluster.nodes[name].damage(key)
    for _ in range(2):
        for name in cluster.names:
            found = page(cluster, name, delimiter="/")
            shown = [(entry.key, entry.is_readable, entry.size) for entry in found.objects]
            assert shown == [("a", True, 4), ("b", False, 0), ("d", False, 0)]
            assert found.prefixes == ("c/",)
        cluster.mend()  # All owners learn that nobody has the record.
    cluster.put("n2", "b", b"new")
    cluster.delete("n3", "d")
    cluster.pass_time(2)
    for name in cluster.names:
        found = page(cluster, name)
        assert [(entry.key, entry.size) for entry in found.objects] == [
            ("a", 4),
            ("b", 3),
            ("c/1", 4),
        ]


def test_each_file_is_listed_if_enough_of_its_owners_can_read_it() -> None:
    """No node can read all records, but each record has two sound copies."""
    cluster = TestCluster(3)
    keys = [f"f{i}" for i in range(30)]
    for key in keys:
        cluster.put("n1", key, b"body")
    cluster.pass_time(2)
    for i, key in enumerate(keys):
        cluster.nodes[cluster.names[i % 3]].damage(key)
    for name in cluster.names:
        found = page(cluster, name)
        assert [(entry.key, entry.size) for entry in found.objects] == [
            (k, 4) for k in sorted(keys)
        ]


def test_a_listing_reads_only_a_few_corrupt_records_at_the_same_time() -> None:
    """A whole page may be corrupt on one disk. The other nodes still have to serve clients."""
    cluster = TestCluster(3)
    keys = [f"f{i:02}" for i in range(90)]
    for key in keys:
        cluster.put("n1", key, b"body")
    cluster.pass_time(2)
    for key in keys:
        cluster.nodes["n1"].damage(key)
    arrived = Counter[float]()

    def note(op: object) -> None:
        arrived[cluster.schedule.now] += isinstance(op, peer_messages.Read)

    for name in ("n2", "n3"):
        cluster.link("n1", name).refuse = note
    assert whole(cluster, "n1")[0] == keys
    assert 1 < max(arrived.values()) <= 2 * merged_scan.READ_CONCURRENCY
