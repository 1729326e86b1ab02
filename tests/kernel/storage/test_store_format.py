"""A store names its format, and a release refuses formats that it does not know."""

import pytest

from dynamo.errors import StorageFault
from dynamo.kernel.storage.disk.chunk_files import HAS_ZSTD
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.state.node_state import NodeState
from dynamo.kernel.storage.state.store_format import FORMATS, raise_format_version, read_format
from tests.support.cluster import GossipCluster, TestCluster
from tests.support.disk import Disk, now

BARRIER = b"format 00009"
OLD_BARRIERS = [b"format 0009", b"format 009", b"format 05", b"format 09"]


def used_disk(*rows: bytes) -> Disk:
    """Return the disk of a node whose only format rows are these."""
    disk = Disk()
    now(NodeState(disk.engine, disk.records.committer).save("me", "demo/64"))
    assert marks(disk) == [BARRIER, b"format 7"]
    for row in marks(disk):
        disk.engine.tables["meta"].set(row, None)
    for row in rows:
        disk.engine.tables["meta"].set(row, b"\x02")
    return disk


def marks(disk: Disk) -> list[bytes]:
    return [row for row, _ in disk.engine.view().scan("meta", b"format", b"formau")]


def load(disk: Disk) -> NodeState:
    state = NodeState(disk.engine, disk.records.committer)
    state.load()
    return state


@pytest.mark.parametrize("mark", [b"format", b"format 2"])
def test_a_store_without_packed_records_is_marked_when_it_is_opened(mark: bytes) -> None:
    disk = used_disk(mark)
    assert load(disk).actor == "me"
    assert marks(disk) == [BARRIER, b"format 7"]


@pytest.mark.parametrize("version", [3, 4, 5, 6, 7, 8] if HAS_ZSTD else [3, 4, 5, 6, 7])
def test_a_start_marks_the_store_with_its_first_incarnation(version: int) -> None:
    disk = used_disk(b"format %d" % version)
    commit = disk.engine.commit_number()
    state = load(disk)
    assert disk.engine.commit_number() == commit, "a commit could hide a restore"
    now(state.save_incarnation(1, 2))
    assert marks(disk) == [BARRIER, b"format %d" % max(version, 7)]


def test_a_node_writes_the_barrier_again_after_a_rollback_has_deleted_it() -> None:
    cluster = GossipCluster(1)
    node = cluster.start("n1")
    cluster.pass_time(5)
    node.engine.commit([lambda txn: txn.delete("meta", BARRIER)])
    node.kill()
    cluster.start("n1")
    cluster.pass_time(1)
    assert cluster.nodes["n1"].engine.view().get("meta", BARRIER) is not None


def test_no_barrier_is_taken_for_a_format() -> None:
    disk = used_disk(b"format 3", BARRIER, *OLD_BARRIERS)
    assert read_format(disk.engine.view()) == 3
    now(load(disk).save_incarnation(1, 2))
    assert marks(disk) == [BARRIER, *OLD_BARRIERS, b"format 7"]


def test_the_format_is_raised_again_after_a_job_was_undone() -> None:
    def fails(txn: Transaction) -> None:
        raise_format_version(txn, 8)
        raise ValueError

    disk = used_disk(b"format 7")
    disk.engine.commit([fails])
    assert marks(disk) == [b"format 7"]
    disk.engine.commit([fails, lambda txn: raise_format_version(txn, 8)])
    assert marks(disk) == [BARRIER, b"format 8"]


@pytest.mark.parametrize("mark", [b"format %d" % (max(FORMATS) + 1), b"format 100", None])
def test_a_store_of_a_later_release_is_rejected_and_stays_as_it_is(mark: bytes | None) -> None:
    disk = used_disk(mark) if mark else used_disk()
    commit = disk.engine.commit_number()
    with pytest.raises(StorageFault, match="written by a later release, use that one") as why:
        load(disk)
    assert "empty" not in str(why.value)
    assert disk.engine.commit_number() == commit


def test_rows_without_checksums_are_not_mistaken_for_corrupt_ones() -> None:
    disk = Disk()
    disk.engine.tables["meta"].set(b"actor", b"me")
    with pytest.raises(StorageFault, match="before the first release"):
        load(disk)


@pytest.mark.parametrize("compress", [False, True])
def test_a_node_that_may_compress_raises_its_format_only_when_it_does(compress: bool) -> None:
    cluster = TestCluster(1)
    node = cluster.start("n1", node={"compress": compress})
    assert read_format(node.engine.view()) <= 7
    before_compressing = node.chunks.before_compressing
    assert (before_compressing is not None) is (compress and HAS_ZSTD)
    if before_compressing is not None:
        cluster.wait(before_compressing())
        assert read_format(node.engine.view()) == 8
