"""A disk that was given up repairs damaged files, and revives no deleted one."""

from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace

from dynamo.api.disks import SalvageProgress, SalvageRequest
from dynamo.errors import MissingChunks, OperationRefused
from dynamo.features.disks.salvage import BATCH_SIZE
from dynamo.features.multicore import directories
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from tests.features.erasure_coding.cluster import BODY, CodedCluster, content
from tests.kernel.replica.test_chunk_verification import spoil
from tests.support.cluster_node import TestNode


def copy_disk(node: TestNode, folder: Path) -> None:
    """Write a node's data into a real data directory."""
    (folder / "chunks").mkdir()
    for digest, data in node.chunks.stored.items():
        path = folder / "chunks" / digest.hex()[:2] / digest.hex()
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(data)

    def job(txn) -> None:
        for table in ("records", "fragments"):
            for row, data in node.engine.view().scan(table, b""):
                txn.put(table, row, data)

    with closing(LmdbEngine(folder / "store")) as engine:
        assert engine.commit([job]) == [None]


def salvage(cluster: CodedCluster, folder: Path) -> SalvageProgress:
    reports = []

    async def report(progress: SalvageProgress) -> None:
        reports.append(progress)

    service = cluster.nodes["n1"].features.salvage
    cluster.run(service.run(SalvageRequest("n1", str(folder)), report))
    assert reports[-1].is_done
    return replace(reports[-1], unlisted_files=[f for r in reports for f in r.unlisted_files])


@pytest.mark.parametrize("index", [0, 2])
def test_a_fragment_brings_back_a_lost_file_but_no_deleted_one(tmp_path, index) -> None:
    cluster = CodedCluster(3, "2+1")
    cluster.store()
    cluster.store("deleted", content(seed="deleted"))
    holders = cluster.holders()
    copy_disk(cluster.nodes[holders[index]], tmp_path)
    cluster.delete("n1", "deleted")
    cluster.work()
    cluster.reap()
    size = cluster.stored_bytes()
    cluster.replace_disks(holders[index], holders[1])
    cluster.work()
    with pytest.raises(MissingChunks):
        cluster.bodies("n1", "k")
    done = salvage(cluster, tmp_path)
    assert (done.fragments, done.unlisted, done.errors) == (1, 1, [])
    cluster.work()
    assert cluster.bodies("n1", "k") == [BODY]
    assert cluster.stored_bytes() == size, "the third fragment is rebuilt, and nothing else"
    assert not any(node.owned("deleted").siblings() for node in cluster.up)
    assert salvage(cluster, tmp_path).fragments == 0


def test_full_replica_recovers_a_file_that_was_erasure_coded_later(tmp_path) -> None:
    cluster, key = CodedCluster(3, "2+1"), "k" * 900
    cluster.put("n1", key, BODY)
    copy_disk(cluster.nodes["n1"], tmp_path)
    cluster.work()
    cluster.replace_disks("n2", "n3")
    assert salvage(cluster, tmp_path).fragments == 1
    cluster.work()
    assert cluster.bodies("n1", key) == [BODY]


def test_every_file_whose_only_record_is_on_the_disk_is_reported(tmp_path) -> None:
    cluster = CodedCluster(2, "", n=1)
    keys = [key for n in range(200) if cluster.ranking(key := f"k{n}")[0] == "n2"]
    assert len(keys) > BATCH_SIZE
    for key in keys:
        cluster.put("n2", key)
    copy_disk(cluster.nodes["n2"], tmp_path)
    cluster.delete("n2", keys[0])
    assert salvage(cluster, tmp_path).unlisted == 0, "a tombstone proves the delete"
    cluster.replace_disks("n2")
    done = salvage(cluster, tmp_path)
    assert (done.unlisted, done.errors) == (len(keys), [])
    assert sorted(file.key for file in done.unlisted_files) == sorted(keys)


@pytest.fixture
def damaged(tmp_path) -> CodedCluster:
    """A cluster whose replicas of "k" are all corrupt. `tmp_path` has an intact one."""
    cluster = CodedCluster(3, "")
    cluster.store()
    copy_disk(cluster.nodes["n2"], tmp_path)
    spoil(cluster, *cluster.names)
    return cluster


def test_replicas_are_repaired_from_data_that_was_set_aside(damaged, tmp_path) -> None:
    directories.quarantine_member_data(tmp_path)
    done = salvage(damaged, tmp_path)
    assert (done.examined, done.chunks, done.errors) == (10, 30, [])
    assert not any(node.background.corruption_repair.unreadable for node in damaged.up)
    assert damaged.bodies("n1", "k") == [BODY]


def test_errors_are_reported_and_stop_no_other_repair(damaged, tmp_path) -> None:
    (tmp_path / "store" / "data.mdb").write_bytes(b"garbage" * 4096)
    min(tmp_path.glob("chunks/*/*")).write_bytes(b"garbage")
    damaged.cut("n3")
    done = salvage(damaged, tmp_path)
    assert (done.chunks, len(done.errors)) == (18, 3)
    for words in ("n3 is down", "is corrupt", "data.mdb is damaged"):
        assert words in " ".join(done.errors)


@pytest.mark.parametrize("folder", ["unclaimed", "quarantine"])
def test_emptying_a_disk_keeps_its_untransferred_chunks_for_a_salvage(
    damaged, tmp_path, folder
) -> None:
    chunks, unclaimed = list(tmp_path.glob("chunks/*/*")), tmp_path / "chunks" / folder
    unclaimed.mkdir()
    for path in chunks:
        path.rename(unclaimed / path.name)
    assert directories.delete(tmp_path) == tmp_path / "removed-1"
    assert salvage(damaged, tmp_path).chunks == 30


@pytest.mark.parametrize(("name", "why"), [("", "is not a disk"), ("absent", "cannot be read")])
def test_another_directory_is_rejected(tmp_path, name, why) -> None:
    with pytest.raises(OperationRefused, match=why):
        salvage(CodedCluster(1, ""), tmp_path / name)
