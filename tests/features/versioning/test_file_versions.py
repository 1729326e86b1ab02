"""Buckets that keep all versions of their files."""

import itertools
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.internet.defer import CancelledError, Deferred, gatherResults

from dynamo.errors import NoSuchFile, QuorumNotMet, ResultReplaced
from dynamo.features.versioning.listing import list_file_versions
from dynamo.features.versioning.rules.file_versions import FileVersion
from dynamo.features.versioning.version_changes import (
    ConcurrentVersions,
    remove_version,
    update_attributes,
)
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES, StoredBody
from dynamo.kernel.coordinator.requests import (
    Attempt,
    PutRequest,
    RequestOptions,
    Upload,
    WriteResult,
)
from dynamo.kernel.coordinator.writes import WriteCoordinator
from dynamo.kernel.model.documents import make_documents, text_of
from dynamo.kernel.model.formats.versions import NULL, VERSIONING, record_key
from dynamo.kernel.wire import peer_messages
from tests.support.cluster import Body, TestCluster
from tests.support.examples import examples
from tests.support.versioned_bucket import STRICT, VersionedBucket


def test_each_write_adds_a_version() -> None:
    """The newest is the current one, and every other can be read by its id, from every node."""
    bucket = VersionedBucket()
    ids = [bucket.put("k", b"%d" % i, at) for i, at in enumerate(("n1", "n2", "n3"))]
    assert len(set(ids)) == 3
    for at in bucket.cluster.names:
        assert bucket.content("k", at=at) == b"2"
        assert [bucket.content("k", each, at) for each in ids] == [b"0", b"1", b"2"]
    listed = bucket.page().versions
    assert [(v.id, v.is_latest) for v in listed] == [
        (ids[2], True),
        (ids[1], False),
        (ids[0], False),
    ]
    assert bucket.files() == ["k"]


@pytest.mark.parametrize("damaged", ["n1", "n2", "n3"])
def test_a_corrupt_body_of_the_newest_version_is_read_from_another_owner(damaged: str) -> None:
    bucket = VersionedBucket()
    cluster = bucket.cluster
    bucket.put("k", b"old" * 1000)
    bucket.put("k", b"new" * 1000)
    cluster.pass_time(1)
    engine = cluster.nodes[damaged].records.engine
    newest = max(engine.view().keys("bodies", b""))
    engine.commit([lambda txn: txn.put("bodies", newest, b"garbage")])
    for at in cluster.names:
        assert cluster.bodies(at, "k", brief=True) == [b"new" * 1000]


def test_a_delete_hides_the_file_and_loses_nothing() -> None:
    bucket = VersionedBucket()
    first = bucket.put("k", b"1")
    marker = bucket.delete("k", at="n2")
    assert bucket.content("k") is None
    assert bucket.get("k").version_id == marker
    assert bucket.files() == []
    assert bucket.content("k", first, at="n3") == b"1"
    bucket.delete("k", marker, at="n3")
    assert bucket.content("k") == b"1"
    assert bucket.files() == ["k"]


def test_the_next_version_becomes_current_if_the_newest_is_deleted() -> None:
    bucket = VersionedBucket()
    first, second = bucket.put("k", b"1"), bucket.put("k", b"2")
    bucket.delete("k", second)
    assert (bucket.content("k"), bucket.get("k").version_id) == (b"1", first)
    bucket.delete("k", first)
    assert bucket.content("k") is None
    assert bucket.page().versions == ()


@pytest.mark.long
def test_the_newest_version_is_found_quickly_behind_many_that_were_deleted() -> None:
    bucket = VersionedBucket()
    ids = [bucket.put("k", b"%d" % i) for i in range(201)]
    for each in ids[1:]:
        bucket.delete("k", each)
    bucket.cluster.sent.clear()
    assert bucket.content("k") == b"0"
    scans = [op for _, _, op in bucket.cluster.sent if isinstance(op, peer_messages.Scan)]
    assert len(scans) < 10


def test_concurrent_writes_through_different_nodes_are_all_kept() -> None:
    bucket = VersionedBucket()
    writes = [bucket.putting("k", at.encode(), at) for at in bucket.cluster.names * 4]
    made = bucket.cluster.wait(gatherResults([bucket.cluster.begin(each) for each in writes]))
    assert {v.id for v in bucket.page().versions} == {each.version_id for each in made}
    assert len(bucket.page().versions) == 12


def test_preexisting_file_becomes_the_null_version() -> None:
    """Suspended versioning writes that version too, and replaces no other."""
    bucket = VersionedBucket(versioning="")
    bucket.put("k", b"old")
    bucket.switch("Enabled")
    assert (bucket.content("k"), bucket.get("k").version_id) == (b"old", NULL)
    first = bucket.put("k", b"1")
    assert (bucket.content("k"), bucket.content("k", NULL)) == (b"1", b"old")
    bucket.switch("Suspended")
    assert bucket.content("k") == b"1"
    assert bucket.put("k", b"new", at="n2") == NULL
    assert (bucket.content("k"), bucket.content("k", first)) == (b"new", b"1")
    assert [(v.id, v.is_latest) for v in bucket.page().versions] == [(NULL, True), (first, False)]
    assert bucket.delete("k", at="n3") == NULL
    assert bucket.content("k") is None
    assert [v.is_delete_marker for v in bucket.page().versions] == [True, False]
    bucket.switch("Enabled")
    second = bucket.put("k", b"2")
    assert [v.id for v in bucket.page().versions] == [second, NULL, first]


def test_a_version_is_newer_than_what_was_acknowledged_before_although_a_clock_is_late() -> None:
    bucket = VersionedBucket()
    stamps = bucket.cluster.nodes["n2"].coordinator.replicas.replication.stamps
    for i in range(3):
        bucket.put("k", b"%d" % i)
    stamps.hybrid.last, stamps.wall_ms = 0, lambda: 1
    bucket.put("k", b"last", at="n2")
    assert bucket.content("k") == b"last"


def begin_try(bucket: VersionedBucket, at: str, *, first: bool = False) -> Deferred[WriteResult]:
    """Begin one try of a write that the client repeats."""
    coordinator = bucket.cluster.nodes[at].coordinator
    upload, attempt = Upload(body=Body(b"x")), Attempt(b"0123456789abcdef", first=first)
    return bucket.cluster.begin(
        coordinator.put(PutRequest("b", "k", upload, options=STRICT, attempt=attempt))
    )


@pytest.mark.parametrize("late", [False, True], ids=["the second is late", "the first is late"])
def test_a_retried_write_makes_one_version(late: bool) -> None:
    """The client got no answer, and sends the request again to another node."""
    bucket, tries = VersionedBucket(), []
    for at, first in (("n1", not late), ("n3", late)):
        done = bucket.cluster.wait(begin_try(bucket, at, first=first))
        tries.append(done.version_id)
        bucket.put("k", b"other")
    assert tries[0] == tries[1]
    assert len(bucket.page().versions) == 3
    assert bucket.content("k") == b"other"


def test_a_quick_first_attempt_whose_client_has_gone_is_compared_with_the_retry(
    monkeypatch,
) -> None:
    bucket, arrived = VersionedBucket(), Deferred()
    cluster, write = bucket.cluster, WriteCoordinator.write

    async def write_late(writer, order):
        if writer is cluster.nodes["n1"].coordinator.replicas.writer and not arrived.called:
            await arrived
        return await write(writer, order)

    monkeypatch.setattr(WriteCoordinator, "write", write_late)
    first = begin_try(bucket, "n1", first=True)
    cluster.pass_time(0.1)
    first.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    cluster.wait(begin_try(bucket, "n3"))
    arrived.callback(None)
    cluster.pass_time(1)
    assert len(bucket.page().versions) == 1


def delete_for_good(bucket: VersionedBucket, version_id: str, how: str) -> None:
    """Delete a version of the file "k" in one of the two ways that clients have."""
    if how == "replaced":
        bucket.delete("k", version_id, at="n2")
        return
    found = bucket.get("k", version_id, at="n2")
    (version,) = found.record.siblings()
    coordinator = bucket.cluster.nodes["n2"].coordinator
    bucket.cluster.run(remove_version(coordinator, found, version, options=STRICT))


@pytest.mark.parametrize("how", ["replaced", "removed"])
def test_a_retried_write_does_not_resurrect_a_version_that_was_deleted(how: str) -> None:
    bucket = VersionedBucket()
    done = bucket.cluster.wait(begin_try(bucket, "n1", first=True))
    delete_for_good(bucket, done.version_id, how)
    with pytest.raises(ResultReplaced):
        bucket.cluster.wait(begin_try(bucket, "n3"))
    assert bucket.page().versions == ()


def test_concurrent_attempts_keep_the_versions_they_returned() -> None:
    """They run at the same moment, or a node falls asleep in the middle of one."""
    bucket = VersionedBucket()
    tries = [begin_try(bucket, at) for at in ("n1", "n3")]
    named = {bucket.cluster.wait(done).version_id for done in tries}
    assert {version.id for version in bucket.page().versions} == named
    assert bucket.content("k") == b"x"


@pytest.mark.parametrize("at", ["n1", "n2", "n3"])
@pytest.mark.parametrize("size", [256, 257, 70_000])
def test_attributes_are_stored_whichever_node_takes_them(size: int, at: str) -> None:
    """The content may lie apart from the record."""
    bucket = VersionedBucket()
    version_id = bucket.put("k", bytes(size), at="n2")
    bucket.tag("k", "held", at=at)
    for node in bucket.cluster.names:
        (version,) = bucket.get("k", version_id, at=node).record.siblings()
        assert text_of(version.notes, "tags") == "held"
        assert version.size == size


@pytest.mark.parametrize("seconds", [0, 1200])
@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_disk_that_stalled_does_not_change_the_version_of_a_retry(
    is_deleted: bool, seconds: int
) -> None:
    """The client left the first try while its commit was under way, and knows the second one. It
    may also have deleted that one."""
    cluster = TestCluster(conflicts="latest", quorum="strict")
    bucket = VersionedBucket(cluster)
    drive = cluster.nodes["n1"].drive
    drive.hangs = True
    left = begin_try(bucket, "n1", first=True)
    cluster.pass_time(5)
    left.addErrback(lambda _: None).cancel()
    done = cluster.wait(begin_try(bucket, "n2"))
    if is_deleted:
        bucket.delete("k", done.version_id, at="n2")
    cluster.pass_time(seconds)
    drive.hangs = False
    while drive.waiting:
        drive.waiting.popleft()()
    cluster.pass_time(30)
    ids = [version.id for version in bucket.page().versions]
    assert (done.version_id in ids) != is_deleted
    assert len(set(ids) - {done.version_id}) <= 1


def test_large_files_and_long_names_have_versions_too() -> None:
    bucket, key = VersionedBucket(), "k" * 1024
    large = [bytes([i]) * 3_000_000 for i in range(2)]
    ids = [bucket.put(key, data) for data in large]
    for version_id, data in zip(["", *ids], [large[1], *large], strict=True):
        assert bucket.download(bucket.get(key, version_id, at="n2")) == data
    assert bucket.files() == [key]


def test_attributes_of_each_version_can_change() -> None:
    bucket = VersionedBucket()
    first, second = bucket.put("k", b"1"), bucket.put("k", b"2" * 100_000)
    for version_id, text in ((first, "a"), ("", "b"), (first, "c")):
        assert bucket.tag("k", text, version_id) == (version_id or second)
    listed = bucket.page(at="n3").versions
    assert [(v.id, text_of(v.version.notes, "tags")) for v in listed] == [
        (second, "b"),
        (first, "c"),
    ]
    assert bucket.content("k", first) == b"1"
    with pytest.raises(NoSuchFile):
        bucket.tag("x", "a")


NAMES = ("a", "a/b", "a/c", "b", "ab")
HISTORIES = st.lists(
    st.tuples(
        st.sampled_from(["put", "put", "put", "delete", "remove", "Suspended", "Enabled"]),
        st.sampled_from(NAMES),
        st.integers(0, 3),
    ),
    max_size=25,
)


@pytest.mark.parametrize("versioning", ["", "Enabled"])
def test_attributes_of_a_file_with_very_many_chunks_can_change(versioning: str) -> None:
    """The nodes need longer to ask each other for the chunks than a read stays recent."""
    bucket = VersionedBucket(versioning=versioning)
    bucket.put("chunk", b"x" * CHUNK_BYTES)
    chunk = bucket.get("chunk").record.siblings()[0].chunks
    huge = StoredBody(
        size=5000 * CHUNK_BYTES,
        etag="e",
        chunk_size=CHUNK_BYTES,
        chunks=chunk * 5000,
        holders=("n1",),
    )
    coordinator = bucket.cluster.nodes["n1"].coordinator
    bucket.cluster.run(coordinator.put(PutRequest("b", "huge", Upload(body=huge), options=STRICT)))
    for here, there in itertools.permutations(bucket.cluster.names, 2):
        bucket.cluster.link(here, there).delay = 0.25
    bucket.tag("huge", "new")
    (changed,) = bucket.get("huge").record.siblings()
    assert text_of(changed.notes, "tags") == "new"
    assert changed.chunks == chunk * 5000


@settings(max_examples=examples(60), deadline=None)
@given(HISTORIES, st.integers(1, 4), st.sampled_from(["", "/"]), st.sampled_from(["", "a", "a/"]))
@pytest.mark.long
def test_pages_of_any_size_show_the_whole_history_in_order(
    steps: list[Any], limit: int, delimiter: str, prefix: str
) -> None:
    """The history is compared with a simple model, which has a list of versions for each file."""
    bucket = VersionedBucket(versioning="")
    versioning = ""
    model: dict[str, list[tuple[str, bool]]] = {}
    for kind, name, number in steps:
        held = model.setdefault(name, [])
        if kind in ("Enabled", "Suspended"):
            versioning = kind
            bucket.switch(kind)
        elif kind == "remove":
            if versioning and held:
                bucket.delete(name, held.pop(number % len(held))[0])
        else:
            made = bucket.put(name, b"x") if kind == "put" else bucket.delete(name)
            if versioning != "Enabled":
                held[:] = [each for each in held if each[0] != NULL]
            if kind == "put" or versioning:
                held.insert(0, (made or NULL, kind == "delete"))
    expected = [
        (name, version_id, is_marker, place == 0)
        for name in sorted(model)
        for place, (version_id, is_marker) in enumerate(model[name])
        if name.startswith(prefix)
    ]
    grouped = [
        each for each in expected if not delimiter or delimiter not in each[0][len(prefix) :]
    ]
    groups = {
        prefix + each[0][len(prefix) :].partition("/")[0] + "/"
        for each in expected
        if each not in grouped
    }
    shown, prefixes = list[Any](), list[str]()
    after, pages = ("", ""), 0
    while True:
        page = bucket.page(limit, after, prefix=prefix, delimiter=delimiter)
        shown += [(v.key, v.id, v.is_delete_marker, v.is_latest) for v in page.versions]
        prefixes += page.prefixes
        pages += 1
        assert len(page.versions) + len(page.prefixes) <= limit
        if page.next is None:
            break
        after = page.next
    assert shown == grouped
    assert prefixes == sorted(groups)
    assert pages == max(1, -(-(len(shown) + len(prefixes)) // limit))
    current = [name for name in sorted(model) if model[name] and not model[name][0][1]]
    assert bucket.files() == current
    files = list[str]()
    while more := bucket.files(limit, files[-1] if files else ""):
        files += more
    assert files == current


def test_an_upload_that_began_before_versioning_was_enabled_replaces_nothing() -> None:
    cluster = TestCluster(conflicts="latest", quorum="strict")
    cluster.put("n1", "k", b"before")

    class LongBody(Body):
        async def read(self, size: int) -> bytes:
            enabled = {VERSIONING: "Enabled"}
            await cluster.nodes["n2"].coordinator.change_documents("b", lambda _: enabled)
            return await super().read(size)

    upload = Upload(body=LongBody(b"after"))
    written = cluster.run(
        cluster.nodes["n1"].coordinator.put(PutRequest("b", "k", upload, options=STRICT))
    )
    bucket = VersionedBucket(cluster)
    assert written.version_id
    assert (bucket.content("k"), bucket.content("k", NULL)) == (b"after", b"before")


@pytest.mark.parametrize("first", [False, True])
def test_a_retried_change_of_tags_does_not_undo_a_newer_one(first: bool) -> None:
    """A late first try does not either."""
    bucket, attempt = VersionedBucket(), Attempt(b"0123456789abcdef", first=first)
    bucket.put("k", b"x")
    bucket.tag("k", "old", attempt=attempt)
    bucket.tag("k", "new")
    with suppress(ResultReplaced):
        bucket.tag("k", "old", attempt=attempt)
    (version,) = bucket.get("k").record.siblings()
    assert text_of(version.notes, "tags") == "new"


def test_a_change_of_tags_keeps_concurrent_versions() -> None:
    """It concerns one version, and a file has several here until it is written anew."""
    cluster = TestCluster()
    for at in ("n1", "n2"):
        cluster.put(at, "k", at.encode(), context={})
    options = RequestOptions()
    with pytest.raises(ConcurrentVersions):
        cluster.run(
            update_attributes(
                cluster.nodes["n1"].coordinator, "b", "k", lambda _: {"tags": "a"}, options=options
            )
        )
    assert len(cluster.live("n1", "k")) == 2


def test_new_version_can_follow_an_unreadable_one() -> None:
    cluster = TestCluster(4, conflicts="latest", documents=make_documents({VERSIONING: "Enabled"}))
    lost = cluster.put("n1", "k").version_id
    cluster.pass_time(1)
    for name in cluster.ranking("k")[:3]:
        cluster.nodes[name].damage(record_key("k", lost))
    made = cluster.put("n2", "k", b"new").version_id
    listed = cluster.run(
        list_file_versions(
            cluster.nodes["n3"].coordinator,
            "b",
            prefix="",
            delimiter="",
            start_after=("", ""),
            limit=9,
            options=RequestOptions(),
        )
    )
    shown = [(found.id, found.version.is_readable) for found in listed.versions]
    assert shown == [(made, True), (lost, False)]
    assert cluster.bodies("n4", "k") == [b"new"]


@pytest.mark.parametrize("limit", [1, 2, 9])
def test_an_unreadable_version_does_not_end_a_listing_in_pages(limit: int) -> None:
    cluster = TestCluster(4, conflicts="latest")
    cluster.put("n1", "k", b"before")
    bucket = VersionedBucket(cluster)
    ids = [bucket.put("k", b"%d" % i) for i in range(3)]
    cluster.pass_time(1)
    for name in cluster.ranking("k")[:3]:
        cluster.nodes[name].damage("k")
    shown, after = list[tuple[str, bool]](), ("", "")
    while True:
        page = bucket.page(limit, after)
        shown += [(found.id, found.version.is_readable) for found in page.versions]
        if page.next is None:
            break
        after = page.next
    assert shown == [*((each, True) for each in reversed(ids)), (NULL, False)]


@pytest.mark.parametrize(
    ("history", "shown"),
    [
        (["", "put", "Enabled", "put"], b"1"),
        (["", "put", "Enabled", "put", "delete"], None),
        (["Enabled", "put", "Suspended", "put", "Enabled", "put"], b"2"),
        (["Enabled", "put", "Suspended", "put", "Enabled"], QuorumNotMet),
        (["Enabled", "delete", "Suspended", "put"], QuorumNotMet),
    ],
)
def test_a_read_of_the_newest_version_needs_no_older_one(history: list[str], shown: Any) -> None:
    """Nobody can read the version `null`. It may be the newest only if it was written after the
    others, or if nobody can tell."""
    bucket, puts = VersionedBucket(versioning=history[0]), 0
    for step in history[1:]:
        if step == "put":
            bucket.put("k", b"%d" % puts)
            puts += 1
        elif step == "delete":
            bucket.delete("k")
        else:
            bucket.switch(step)
    bucket.cluster.pass_time(1)
    for node in bucket.cluster.nodes.values():
        node.damage("k")
    if shown is QuorumNotMet:
        with pytest.raises(QuorumNotMet):
            bucket.get("k")
    else:
        assert bucket.content("k") == shown
    assert bucket.files() == ([] if shown is None else ["k"])
    listed = bucket.page().versions
    assert (listed[0].id == NULL) == (shown is QuorumNotMet)
    pages, after = list[FileVersion](), ("", "")
    while (page := bucket.page(1, after)).next is not None:
        pages += page.versions
        after = page.next
    assert (*pages, *page.versions) == listed


def test_file_with_an_unreadable_newest_version_is_not_shown_as_empty() -> None:
    """This holds also if others of its versions were deleted, or cannot be read either."""
    bucket = VersionedBucket()
    ids = [bucket.put("k", b"%d" % i) for i in range(3)]
    bucket.switch("Suspended")
    bucket.put("k", b"newest")
    for each in ids[1:]:
        bucket.delete("k", each)
    bucket.cluster.pass_time(1)
    for node in bucket.cluster.nodes.values():
        node.damage("k")
        node.damage(record_key("k", ids[0]))
    with pytest.raises(QuorumNotMet):
        bucket.get("k")
