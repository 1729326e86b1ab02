"""A store names its format, and a release refuses formats that it does not know."""

from __future__ import annotations

import pytest

from dynamo.errors import StorageFault
from dynamo.kernel.storage.disk.chunk_files import HAS_ZSTD
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.state.node_state import NodeState
from dynamo.kernel.storage.state.store_format import FORMATS, raise_format_version, read_format
from tests.support.cluster import TestCluster
from tests.support.disk import Disk, now


def used_disk(mark: bytes | None = b"format 3") -> Disk:
    disk = Disk()
    now(NodeState(disk.engine, disk.records.committer).save("me", "demo/64"))
    assert marks(disk) == [b"format 3"]
    disk.engine.tables["meta"].set(b"format 3", None)
    if mark:
        disk.engine.tables["meta"].set(mark, b"\x02")
    return disk


def marks(disk: Disk) -> list[bytes]:
    return [row for row, _ in disk.engine.view().scan("meta", b"format", b"formau")]


def load(disk: Disk) -> NodeState:
    state = NodeState(disk.engine, disk.records.committer)
    state.load()
    return state


@pytest.mark.parametrize("mark", [b"format", b"format 2", b"format 3"])
def test_a_store_of_an_earlier_release_gets_format_3(mark: bytes) -> None:
    disk = used_disk(mark)
    assert load(disk).actor == "me"
    assert marks(disk) == [b"format 3"]


def test_a_raised_format_replaces_the_row_that_earlier_releases_look_for() -> None:
    disk = used_disk()
    disk.engine.commit([lambda txn: raise_format_version(txn, 4)])
    now(load(disk).save_incarnation(1, 2))
    assert marks(disk) == [b"format 4"]


def test_the_format_is_raised_again_after_a_job_was_undone() -> None:
    def fails(txn: Transaction) -> None:
        raise_format_version(txn, 4)
        raise ValueError

    disk = used_disk()
    disk.engine.commit([fails])
    assert marks(disk) == [b"format 3"]
    disk.engine.commit([fails, lambda txn: raise_format_version(txn, 4)])
    assert marks(disk) == [b"format 4"]


@pytest.mark.parametrize("mark", [b"format %d" % (max(FORMATS) + 1), b"format 100", None])
def test_a_store_of_a_later_release_is_rejected_and_stays_as_it_is(mark: bytes | None) -> None:
    disk = used_disk(mark)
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
    assert read_format(node.engine.view()) <= 3
    before_compressing = node.chunks.before_compressing
    assert (before_compressing is not None) is (compress and HAS_ZSTD)
    if before_compressing is not None:
        cluster.wait(before_compressing())
        assert read_format(node.engine.view()) == 8
