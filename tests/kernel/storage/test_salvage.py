"""A damaged store is recognised without LMDB, and rebuilt from what can be read."""

import errno
import os
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from random import Random

import pytest

from dynamo.errors import Corrupt, StorageFault, StorageFull
from dynamo.kernel.model.record import EMPTY, Record
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.disk.lmdb_pages import PAGE_BYTES
from dynamo.kernel.storage.records import actor_epochs, chunk_references
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.records.recount import needs_recount
from dynamo.kernel.storage.salvage import replacement
from dynamo.kernel.storage.salvage.inspection import inspect_data_file
from dynamo.kernel.storage.salvage.rebuild import RebuildOutcome
from dynamo.kernel.storage.salvage.replacement import RebuildInputs, replace_store
from dynamo.kernel.storage.state.node_state import NodeState
from tests.support.damage import BUCKET, damage_at_random, fill_store, overwrite, page_with
from tests.support.disk import build_records
from tests.support.memory_chunks import MemoryChunks
from tests.support.random_seeds import repetition

History = dict[bytes, list[Record]]
EPOCH = 123_456_789


@pytest.fixture(scope="module")
def sample(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, History]:
    folder = tmp_path_factory.mktemp("sample")
    return folder / "data.mdb", fill_store(folder, 300)


@pytest.fixture
def data(sample: tuple[Path, History], tmp_path: Path) -> Path:
    return Path(shutil.copy(sample[0], tmp_path))


def rebuild(data: Path, *, is_alone: bool = True) -> tuple[str, bool]:
    given = RebuildInputs(damage="why", is_alone=is_alone, copies=3, actor_epoch=EPOCH, facts={})
    return replace_store(data.parent, given)


@contextmanager
def opened(data: Path) -> Iterator[RecordStore]:
    with closing(LmdbEngine(data.parent)) as engine:
        yield build_records(engine, MemoryChunks())


def read(records: RecordStore, key: bytes) -> Record | None:
    try:
        return records.read(BUCKET.bucket_id, key)
    except Corrupt:
        return None


def named(data: Path, kind: str) -> set[bytes]:
    path = data.with_name("damaged-1") / "lost-files.txt"
    lines = path.read_bytes().splitlines() if path.exists() else []
    return {line.partition(b"/")[2] for line in lines if line.startswith(kind.encode())}


def check_seed(seed: int, data: Path, history: History) -> None:
    kind, is_alone = damage_at_random(data, Random(seed)), seed % 2 == 0
    damaged, told = data.read_bytes(), ""
    if inspect_data_file(str(data), is_suspect=True).damage:
        told, _ = rebuild(data, is_alone=is_alone)
        assert (data.with_name("damaged-1") / "data.mdb").read_bytes() == damaged
        assert inspect_data_file(str(data), is_suspect=True).damage == ""
    lost, uncertain = named(data, "lost"), named(data, "uncertain")
    is_open_ended = "names are not known" in told or (told and not is_alone)
    with opened(data) as records:
        NodeState(records.engine, records.committer).load()
        for key, states in history.items():
            found = read(records, key)
            if found is None:
                # A row whose pages are sound is left to the scrub.
                assert key in lost or is_open_ended or not told, (kind, key)
            elif found != states[-1]:
                assert key in uncertain or is_open_ended, (kind, key)
                assert found == EMPTY or found in states, (kind, key)
            for digest in found.chunk_digests() if found else ():
                assert chunk_references.count_references(records.engine.view(), digest) == 1
        assert not needs_recount(records.engine.view())
        assert records.engine.commit([delete_all]) == [None]
    assert inspect_data_file(str(data), is_suspect=True).damage == ""


def delete_all(txn: Transaction) -> None:
    for table in ("records", "bodies", "places"):
        for row in list(txn.keys(table, b"")):
            txn.delete(table, row)


@pytest.mark.parametrize("seed", range(24))
def test_after_any_damage_each_file_is_right_or_reported(
    seed: int, data: Path, sample: tuple[Path, History]
) -> None:
    check_seed(seed, data, sample[1])


@pytest.mark.long
@pytest.mark.parametrize("seeds", [range(24, 200), repetition(range(200, 1000))], ids=str)
def test_damaged_files_are_correct_or_reported_for_many_seeds(
    seeds: range, tmp_path: Path, sample: tuple[Path, History]
) -> None:
    for seed in seeds:
        (folder := tmp_path / str(seed)).mkdir()
        check_seed(seed, Path(shutil.copy(sample[0], folder)), sample[1])
        shutil.rmtree(folder)


def test_a_rebuild_of_a_sound_store_gives_the_same_store_in_a_new_epoch(
    data: Path, sample: tuple[Path, History]
) -> None:
    def contents() -> list[object]:
        with opened(data) as records:
            view = records.engine.view()
            tables = [list(view.scan(table, b"")) for table in ("records", "refs", "graves")]
            return [tables, records.totals(), records.bucket_sizes()]

    assert inspect_data_file(str(data), is_suspect=True).damage == ""
    before = contents()
    told, is_loss = rebuild(data)
    assert "No file is lost" in told
    assert not is_loss
    assert contents() == before
    with opened(data) as records:
        assert actor_epochs.current_actor(records.engine.view(), "n1") == f"n1~1~{EPOCH}"


@pytest.mark.parametrize("is_alone", [True, False])
def test_a_bad_sector_costs_only_the_file_on_it(
    data: Path, sample: tuple[Path, History], monkeypatch: pytest.MonkeyPatch, is_alone: bool
) -> None:
    """A single node keeps the name and fails to read it. A member leaves the file to the others."""
    history = sample[1]
    key = next(k for k, had in history.items() if sum(v.size for v in had[-1].versions) == 9000)
    (bad,) = page_with(data, history[key][-1].versions[0].body[5000:5020])
    pread = os.pread

    def fails(handle: int, size: int, at: int) -> bytes:
        if at <= bad < at + size:
            raise OSError(errno.EIO, "Input/output error")
        return pread(handle, size, at)

    with monkeypatch.context() as patch:
        patch.setattr(os, "pread", fails)
        assert "the disk cannot read page" in inspect_data_file(str(data)).damage
        assert rebuild(data, is_alone=is_alone)[1] is is_alone
    assert named(data, "lost") == ({key} if is_alone else set())
    with opened(data) as records:
        found = {each: read(records, each) for each in history}
    assert found == {k: had[-1] for k, had in history.items()} | {key: None if is_alone else EMPTY}


def test_a_single_node_finds_its_files_without_the_first_pages(
    data: Path, sample: tuple[Path, History]
) -> None:
    """Nothing leads to the tables then. The report says that the files are not certain."""
    overwrite(data, 0, bytes(2 * PAGE_BYTES))
    told, is_loss = rebuild(data)
    assert is_loss
    assert "orphaned pages" in told
    with opened(data) as records:
        assert all(read(records, key) == had[-1] for key, had in sample[1].items())


def test_a_corrupt_identity_is_dropped_and_the_files_stay(
    data: Path, sample: tuple[Path, History]
) -> None:
    with opened(data) as records:
        records.engine.commit([lambda txn: txn.put("meta", b"actor", b"\x02sumsn1")])
    assert "table meta is corrupt" in inspect_data_file(str(data)).damage
    rebuild(data, is_alone=False)
    with opened(data) as records:
        state = NodeState(records.engine, records.committer)
        state.load()
        assert (state.actor, state.cluster) == ("", "demo/64")
        assert all(read(records, key) == had[-1] for key, had in sample[1].items())


def test_a_rebuilt_store_has_the_barrier(data: Path) -> None:
    with opened(data) as records:
        records.engine.commit([lambda txn: txn.delete("meta", b"format 00009")])
    rebuild(data)
    with opened(data) as records:
        assert records.engine.view().get("meta", b"format 00009") is not None


def test_a_damaged_store_of_a_later_release_is_not_rebuilt(data: Path) -> None:
    with opened(data) as records:
        records.engine.commit([lambda txn: txn.put("meta", b"format 99", b"\x02")])
    overwrite(data, 0, bytes(2 * PAGE_BYTES))
    before = data.read_bytes()
    with pytest.raises(StorageFault, match="later release"):
        rebuild(data)
    assert data.read_bytes() == before
    assert os.listdir(data.parent).count("rebuilding") == 0


def test_rebuild_without_space_keeps_the_store_and_reports_space_needed(
    data: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replacement, "LmdbEngine", lambda path: LmdbEngine(path, map_bytes=1 << 17))
    before = data.read_bytes()
    with pytest.raises(StorageFull, match=r"needs up to [\d.]+ M"):
        rebuild(data)
    assert (os.listdir(data.parent), data.read_bytes()) == (["data.mdb"], before)


@pytest.mark.parametrize(
    ("finding", "is_alone", "copies", "is_loss"),
    [
        ({"has_unknown_losses": True}, False, 1, True),
        ({"has_unknown_losses": True}, True, 3, True),
        ({"has_unknown_losses": True}, False, 3, False),
        ({"has_lost_buckets": True}, True, 3, True),
        ({"has_lost_buckets": True}, False, 1, False),
        ({"lost_count": 1}, False, 3, True),
        ({"uncertain_count": 1}, False, 3, True),
    ],
)
def test_the_report_admits_each_loss_that_no_peer_repairs(finding, is_alone, copies, is_loss):
    given = RebuildInputs(damage="why", is_alone=is_alone, copies=copies, actor_epoch=1, facts={})
    report = replacement.compose_report(RebuildOutcome(**finding), given, Path("old"), True)
    assert report[1] == is_loss
    assert "No file is lost" not in report[0]
