"""A chunk waits for the space of a copy that gives way, and for no other."""

from contextlib import closing

import pytest
from twisted.internet.task import Clock

from dynamo.errors import StorageFull
from dynamo.features.compaction.copier import RowCopier
from dynamo.kernel.storage.disk import chunks as chunks_module
from dynamo.kernel.storage.disk.chunks import FileChunks, digest_of
from dynamo.kernel.storage.disk.optional_copies import POLL_S, WAIT_MAX_S, OptionalCopies
from dynamo.runtime.worker_threads import run_inline

MIB = 1 << 20
CHUNK = bytes(MIB)


class Uploader:
    """The chunk store of a process that shares a disk with the engine."""

    def __init__(self, engine, folder, monkeypatch):
        self.clock, self.capacity_bytes, self.outcomes = Clock(), 0, []
        copies = OptionalCopies([folder / "absent", engine.copy_dir], self.clock)
        self.chunks = FileChunks(folder, run_inline, reserve_bytes=MIB, optional_copies=copies)
        monkeypatch.setattr(chunks_module, "bytes_free", lambda path: MIB + self.capacity_bytes)

    def write(self):
        writing = self.chunks.write(digest_of(CHUNK), CHUNK)
        writing.addCallbacks(lambda _: "stored", lambda failure: failure.type)
        writing.addCallback(self.outcomes.append)


@pytest.fixture
def uploader(engine, tmp_path, monkeypatch):
    uploader = Uploader(engine, tmp_path / "chunks", monkeypatch)
    with closing(uploader.chunks):
        yield uploader


def test_a_chunk_gets_the_space_of_an_optional_copy(engine, uploader):
    with closing(RowCopier(engine, 0, uses_spare=False, is_optional=True)):
        uploader.write()
        uploader.clock.pump([POLL_S] * 10)
        assert uploader.outcomes == []
    uploader.capacity_bytes = MIB
    uploader.clock.advance(POLL_S)
    assert uploader.outcomes == ["stored"]


def test_the_wait_has_a_limit(engine, uploader):
    with closing(RowCopier(engine, 0, uses_spare=False, is_optional=True)):
        uploader.write()
        uploader.clock.advance(WAIT_MAX_S)
    assert uploader.outcomes == [StorageFull]


@pytest.mark.parametrize(
    ("is_optional", "capacity_bytes", "outcomes"),
    [(False, 0, [StorageFull]), (True, 9 * MIB, ["stored"]), (True, 9 * MIB - 1, [])],
)
def test_a_chunk_waits_only_for_an_optional_copy_and_before_commits_lack_space(
    is_optional, capacity_bytes, outcomes, engine, uploader
):
    uploader.capacity_bytes = capacity_bytes
    with closing(RowCopier(engine, 0, uses_spare=False, is_optional=is_optional)):
        uploader.write()
    assert uploader.outcomes == outcomes
