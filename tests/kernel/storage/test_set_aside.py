"""Set-aside files are not served, and survive everything but their discarding."""

from contextlib import closing
from functools import partial
from pathlib import Path

import pytest
from msgspec.structs import replace

from dynamo.features.disks.retired_disk import RetiredDisk
from dynamo.kernel.model.formats.fragments import content_id
from dynamo.kernel.model.formats.versions import DELETE_MARKER
from dynamo.kernel.model.receipts import AsideReceipt, BucketReceipt
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.disk.transaction import sole_outcome
from dynamo.kernel.storage.records import actor_epochs, set_aside
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.purge import purge_bucket_records
from tests.kernel.storage import test_salvage
from tests.kernel.storage.test_salvaged_hints import rebuild
from tests.support.cluster import TestCluster, body_of
from tests.support.disk import BUCKET_ID, Disk, draft, now
from tests.support.set_aside import remove_all, set_all_aside

INLINE = body_of(5000)
CHUNKED = body_of(100_000)


@pytest.fixture
def cluster() -> TestCluster:
    cluster = TestCluster(3)
    cluster.put("n1", "inline", INLINE)
    cluster.put("n1", "chunked", CHUNKED)
    cluster.put("n1", "deleted")
    cluster.delete("n1", "deleted")
    set_all_aside(cluster, "n1")
    return cluster


def view_of(cluster: TestCluster):
    return cluster.nodes["n1"].engine.view()


def assert_kept(cluster: TestCluster) -> None:
    view = view_of(cluster)
    chunks = cluster.nodes["n1"].drive.chunks
    contents = [
        file.version.body or b"".join(chunks[digest] for digest in file.version.chunks)
        for _, file in set_aside.walk_files(view)
    ]
    assert contents == [CHUNKED, INLINE]
    totals = set_aside.read_totals(view)
    assert (totals.files, totals.size) == (2, len(CHUNKED + INLINE))


def sweep(cluster: TestCluster) -> None:
    node = cluster.nodes["n1"]
    node.background.sweep.hurry()
    while cluster.run(node.background.sweep.step()):
        pass


def discard(cluster: TestCluster) -> None:
    cluster.wait(cluster.nodes["n1"].records.submit(set_aside.discard_rows, frees_space=True))
    cluster.pass_time(1)


def test_files_are_kept_but_neither_served_nor_replicated(cluster: TestCluster) -> None:
    cluster.compare_all()
    assert_kept(cluster)
    assert not any(
        cluster.live(name, key) for name in cluster.names for key in ("inline", "chunked")
    )
    assert cluster.nodes["n1"].records.totals() == (0, 0)
    assert not cluster.nodes["n2"].drive.chunks


def test_the_same_content_can_be_written_and_deleted_again(cluster: TestCluster) -> None:
    cluster.put("n1", "chunked", CHUNKED)
    assert cluster.bodies("n1", "chunked") == [CHUNKED]
    cluster.delete("n1", "chunked")
    cluster.pass_time(1)
    assert_kept(cluster)


def test_a_key_can_be_set_aside_twice(cluster: TestCluster) -> None:
    cluster.put("n2", "inline", b"second")
    set_all_aside(cluster, "n1")
    files = [file for _, file in set_aside.walk_files(view_of(cluster)) if file.key == b"inline"]
    assert {file.version.body for file in files} == {INLINE, b"second"}


@pytest.mark.parametrize("is_audit", [False, True])
def test_files_survive_the_recount_the_sweep_and_their_bucket(cluster, is_audit) -> None:
    node = cluster.nodes["n1"]
    bucket_id = node.buckets.get("b").bucket_id
    cluster.wait(purge_bucket_records(node.records, BucketReceipt(bucket_id)))
    cluster.wait(
        node.records.submit(lambda txn, _: actor_epochs.request_recount(txn), frees_space=True)
    )
    node.drive.chunks[bytes(32)] = b"orphan"
    node.records.chunks.needs_audit = is_audit
    sweep(cluster)
    assert node.background.sweep.removed == 1
    assert_kept(cluster)
    assert set_aside.read_bucket_name(view_of(cluster), bucket_id) == "b"


def test_a_rebuild_restores_all_that_follows_from_the_files(cluster: TestCluster) -> None:
    rebuild(cluster, "n1", "aside", lambda row: not row.startswith(b"f"))
    sweep(cluster)
    assert_kept(cluster)


def test_a_lost_chunk_is_no_damage(cluster: TestCluster) -> None:
    node = cluster.nodes["n1"]
    node.drive.chunks.clear()
    cluster.scrub("n1")
    assert not node.background.corruption_repair.has_damage


@pytest.mark.parametrize("table", ["records", "bodies"])
def test_the_remains_of_a_corrupt_record_are_kept(table: str) -> None:
    cluster = TestCluster(1, n=1)
    cluster.put("n1", "key", INLINE)
    rows = cluster.nodes["n1"].engine.tables[table]
    rows.set(rows.keys[0], b"rotten")
    set_all_aside(cluster, "n1")
    assert [(f.key, f.is_corrupt) for _, f in set_aside.walk_files(view_of(cluster))] == [
        (b"key", True)
    ]


def test_discarding_frees_only_unused_chunks(cluster: TestCluster) -> None:
    cluster.put("n1", "other", body_of(200_000))
    set_all_aside(cluster, "n1")
    cluster.put("n1", "again", CHUNKED)
    discard(cluster)
    assert list(cluster.nodes["n1"].drive.chunks.values()) == [CHUNKED]
    view = view_of(cluster)
    assert not set_aside.has_rows(view)


def test_a_salvage_sees_the_files_of_a_retired_disk(tmp_path: Path) -> None:
    (tmp_path / "store").mkdir()
    test_salvage.fill_store(tmp_path / "store", 10)
    with closing(LmdbEngine(tmp_path / "store")) as engine:
        job = partial(remove_all, set_aside.set_aside, effects=CommitEffects())
        sole_outcome(engine.commit([job]))
        keys = [file.key for _, file in set_aside.walk_files(engine.view())]
    assert [file.key for file in RetiredDisk(tmp_path).list_files() if file] == keys != []


LONG_KEY = b"k" * (set_aside.KEY_BYTES + 1)


def commit(disk: Disk, job):
    return now(disk.records.submit(job, frees_space=True))


def put_aside(disk: Disk, key: bytes, version) -> None:
    disk.put(key, version)
    commit(disk, partial(remove_all, set_aside.set_aside))


def put_coded_aside(disk: Disk, key: bytes, data: bytes) -> bytes:
    """Set an erasure-coded file aside, and return its content id."""
    version = replace(draft(data.decode(), b"", disk.chunk(data)), coded=True)
    file = set_aside.SetAsideFile(BUCKET_ID, key, version)
    commit(disk, lambda txn, _: set_aside.add_file(txn, file))
    return content_id(version.chunks)


def list_ids(disk: Disk) -> list[bytes]:
    return [file_id for file_id, _ in set_aside.walk_files(disk.engine.view())]


@pytest.mark.parametrize("key", [b"k", b"k\0#version", LONG_KEY[:-1], LONG_KEY], ids=len)
def test_each_coded_file_keeps_its_own_fragments_whatever_its_key(key: bytes) -> None:
    disk = Disk()
    contents = [put_coded_aside(disk, key, data) for data in (b"one", b"two")]
    other_content = put_coded_aside(disk, key + b"2", b"other")
    is_needed = partial(set_aside.needs_fragments, disk.engine.view(), BUCKET_ID)
    assert all(is_needed(key, content) for content in contents)
    assert is_needed(key + b"2", other_content)
    assert not is_needed(key, other_content)


def test_fragments_are_kept_if_the_search_for_their_file_is_cut_short(monkeypatch) -> None:
    monkeypatch.setattr(set_aside, "SEARCH_ROWS_MAX", 1)
    disk = Disk()
    contents = {key: put_coded_aside(disk, key, key) for key in (LONG_KEY, LONG_KEY + b"2")}
    for key, content in contents.items():
        assert set_aside.needs_fragments(disk.engine.view(), BUCKET_ID, key, content)


def test_a_corrupt_file_is_listed_and_keeps_its_fragments() -> None:
    disk = Disk()
    content = put_coded_aside(disk, b"k", b"one")
    disk.engine.tables["aside"].set(b"f" + list_ids(disk)[0], b"rotten")
    view = disk.engine.view()
    assert set_aside.needs_fragments(view, BUCKET_ID, b"k", content)
    assert [(f.key, f.is_corrupt) for _, f in set_aside.walk_files(view)] == [(b"k", True)]


def test_equal_files_whose_long_keys_begin_alike_are_both_kept() -> None:
    disk = Disk()
    keys = {LONG_KEY, LONG_KEY + b"2"}
    for key in keys:
        put_coded_aside(disk, key, b"same")
    assert {file.key for _, file in set_aside.walk_files(disk.engine.view())} == keys


def test_all_siblings_are_kept_but_no_delete_marker() -> None:
    disk = Disk()
    disk.put(b"k", replace(draft("marker"), meta={DELETE_MARKER: ""}), actor="a")
    for name in ("b", "c"):
        disk.put(b"k", draft(name, name.encode()), actor=name, context={})
    commit(disk, partial(remove_all, set_aside.set_aside))
    assert {f.version.body for _, f in set_aside.walk_files(disk.engine.view())} == {b"b", b"c"}


def test_a_shared_chunk_stays_until_the_last_file_is_restored() -> None:
    disk = Disk()
    for key in (b"a", b"b"):
        put_aside(disk, key, draft("1", b"", disk.chunk(b"shared")))
    for file_id, chunk_count in zip(list_ids(disk), (1, 0), strict=True):
        commit(disk, partial(set_aside.remove_file, receipt=AsideReceipt(file_id)))
        disk.sweep()
        assert len(disk.chunks.stored) == chunk_count


def test_only_files_that_are_still_superseded_count_as_such() -> None:
    """If all do, the warning about them ends."""
    disk = Disk()
    for key in (b"a", b"b", b"c"):
        put_aside(disk, key, draft("1", b"x"))
    first, second, _ = list_ids(disk)
    for file_id in (first, first, second, b"unknown"):
        commit(disk, lambda txn, _, file_id=file_id: set_aside.mark_superseded(txn, file_id))
    commit(disk, partial(set_aside.remove_file, receipt=AsideReceipt(second)))
    totals = set_aside.read_totals(disk.engine.view())
    assert (totals.files, totals.size, totals.superseded) == (2, 2, 1)


def test_each_new_file_voids_the_consent_to_a_discard() -> None:
    disk = Disk()
    stamps = set()
    for body in (b"one", b"two", b"three"):
        put_aside(disk, LONG_KEY, draft("1", body))
        stamps.add(set_aside.read_totals(disk.engine.view()).stamp)
    assert len(stamps) == 3
