"""A node refuses a data directory whose parts are absent or foreign, and repairs damaged ones."""

import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from unittest.mock import Mock

import pytest

from dynamo.config import Config, load
from dynamo.errors import DynamoError
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import RingMember
from dynamo.kernel.storage.directory.opening import open_directory, request_integrity_check
from dynamo.kernel.storage.disk.chunks import FileChunks, digest_of
from dynamo.kernel.storage.disk.disk import LocalDisk
from dynamo.kernel.storage.salvage import inspection
from dynamo.kernel.storage.state.layout_store import LayoutStore
from dynamo.kernel.storage.state.node_state import NodeState
from dynamo.runtime.worker_threads import run_inline
from tests.support.damage import overwrite, page_with
from tests.support.disk import BUCKET_ID, build_records, draft, now

CHUNK = b"content"


def config_of(where: Path, name: str) -> Config:
    path = where.with_suffix(".yaml")
    listen = "listen: {api: '127.0.0.1:8001', cluster: '127.0.0.1:7001'}"
    path.write_text(f"node: {{name: {name}, data_dir: {where}}}\n{listen}")
    return load(str(path), host_name="host", environ={})


@contextmanager
def running(where: Path, name: str = "n1") -> Iterator[LocalDisk]:
    """Open and close a data directory. The chunks count as audited in between."""
    disk = open_directory(config_of(where, name), Mock(seconds=lambda: 0.0))
    try:
        yield disk
    finally:
        disk.chunks.needs_audit = False
        disk.engine.close()
        now(disk.stop())


def store_file(where: Path, name: str = "n1", chunk: bytes = CHUNK) -> Path:
    with running(where, name) as disk:
        config = config_of(where, name)
        records = build_records(disk.engine, FileChunks(where / "chunks", run_inline))
        cluster = f"{config.cluster.name}/{config.cluster.partitions}"
        now(NodeState(disk.engine, records.committer).save(name, cluster))
        now(records.chunks.write(digest_of(chunk), chunk))
        written = draft("1", b"", digest_of(chunk))
        now(
            records.store_client_write(BUCKET_ID, chunk, written, actor=name, stamp=1, context=None)
        )
    return where


@pytest.fixture
def where(tmp_path: Path) -> Path:
    return store_file(tmp_path / "n1")


def files_of(where: Path) -> dict[Path, bytes]:
    paths = [path for path in where.rglob("*") if path.is_file() and path.name != "owner.lock"]
    return {path: path.read_bytes() for path in paths}


def unmount(folder: Path) -> None:
    shutil.rmtree(folder)
    folder.mkdir()


def take_from(name: str, part: str) -> Callable[[Path], None]:
    def swap(where: Path) -> None:
        shutil.rmtree(where / part)
        (store_file(where.with_name("other"), name, b"other") / part).rename(where / part)

    return swap


@pytest.mark.parametrize(
    ("change", "says"),
    [
        (lambda where: unmount(where / "store"), "has no store"),
        (lambda where: shutil.rmtree(where / "store"), "has no store"),
        (lambda where: unmount(where / "chunks"), "is empty or missing"),
        (take_from("n1", "store"), "belongs to another store of that node"),
        (take_from("n2", "chunks"), "belongs to node n2"),
    ],
)
def test_suspect_directory_is_rejected_unchanged_until_loss_is_accepted(
    where: Path, change: Callable[[Path], None], says: str
) -> None:
    change(where)
    before = files_of(where)
    with pytest.raises(DynamoError, match=f"{says}.*touch {where}/accept_loss"), running(where):
        pass
    assert files_of(where) == before
    (where / "accept_loss").touch()
    with running(where) as disk:
        assert disk.chunks.needs_audit
    assert not (where / "accept_loss").exists()
    assert {path for path in before if "chunks" in path.parts} <= set(files_of(where))


def test_unlabelled_chunks_of_an_older_release_prevent_a_fresh_start(where: Path) -> None:
    shutil.rmtree(where / "chunks" / "label")
    unmount(where / "store")
    with pytest.raises(DynamoError, match="has no store"), running(where):
        pass


def test_another_name_is_rejected_even_if_the_store_is_empty(where: Path) -> None:
    os.truncate(where / "store" / "data.mdb", 0)
    with pytest.raises(DynamoError, match=r"set node\.name to n1"), running(where, "77d01e"):
        pass


def test_only_the_store_that_has_last_used_the_chunks_is_trusted(where: Path) -> None:
    data = where / "store" / "data.mdb"
    with running(where) as disk:
        assert not disk.chunks.needs_audit
        older = data.read_bytes()
        disk.engine.commit([lambda txn: txn.put("meta", b"later", b"")])
    newer = data.read_bytes()
    for state in (older, newer):
        data.write_bytes(state)
        with running(where) as disk:
            assert disk.chunks.needs_audit


@pytest.mark.parametrize("content", [None, b"", b"garbage" * 3000])
def test_a_store_that_is_gone_or_garbage_is_replaced_and_the_chunks_stay(
    where: Path, content: bytes | None
) -> None:
    data = where / "store" / "data.mdb"
    data.unlink()
    if content is not None:
        data.write_bytes(content)
    with running(where) as disk:
        assert disk.chunks.needs_audit
        assert disk.chunks.has(digest_of(CHUNK))
        (aside,) = disk.health.quarantined.stores
        assert aside.is_loss
    assert files_of(Path(aside.folder)).get(Path(aside.folder, "data.mdb")) == content


@pytest.mark.parametrize("name", ["lock.mdb", "owner.lock"])
@pytest.mark.parametrize(
    "spoil", [Path.touch, Path.mkdir, lambda path: path.write_bytes(b"\xff" * 9)]
)
def test_lock_file_state_is_irrelevant(
    where: Path, name: str, spoil: Callable[[Path], object]
) -> None:
    (where / "store" / name).unlink()
    spoil(where / "store" / name)
    with running(where) as disk:
        assert disk.engine.view().get("refs", digest_of(CHUNK)) is not None


def test_large_store_is_fully_read_only_if_corruption_is_suspected(
    where: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inspection, "SMALL_FILE_BYTES", 0)
    data = where / "store" / "data.mdb"
    with running(where) as disk:
        rows = [(b"%03d" % n, b"value %03d " % n * 100) for n in range(50)]
        disk.engine.commit([lambda txn: [txn.put("bodies", *row) for row in rows]])
    for at in page_with(data, b"value 040"):
        overwrite(data, at, bytes(100))
    with running(where) as disk:
        assert not disk.health.quarantined.stores
    request_integrity_check(where)
    with running(where) as disk:
        assert disk.health.quarantined.stores


@pytest.mark.parametrize("other", ["n1/2", "n2"])
def test_only_another_host_can_compensate_for_missing_chunks(where: Path, other: str) -> None:
    layout = Layout(1, 1, (RingMember("n1"), RingMember(other)))
    with running(where) as disk:
        committer = build_records(disk.engine, FileChunks(where / "chunks", run_inline)).committer
        now(LayoutStore(disk.engine, committer, NodeState(disk.engine, committer)).adopt(layout))
    shutil.rmtree(where / "chunks")
    refusal = pytest.raises(DynamoError, match="is empty or missing")
    with nullcontext() if other == "n2" else refusal, running(where):
        pass
