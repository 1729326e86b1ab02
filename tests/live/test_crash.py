"""Tests of a process that is killed during commits, again and again, on one data directory.

A kill shows that no commit is visible in part, and that acknowledged data has reached the kernel.
It does not show that the data is on the disk. For this, `tests/kernel/storage/test_chunks.py`
checks the order of syncs, and LMDB gives its own guarantee.
"""

import os
import random
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from dynamo.errors import StorageFault
from dynamo.kernel.storage.disk.chunks import FileChunks, digest_of
from dynamo.kernel.storage.disk.engine import TABLES
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.records import bodies
from dynamo.kernel.storage.salvage.inspection import inspect_data_file
from dynamo.runtime.worker_threads import run_inline
from tests.live.records_child import AT_ONCE, BUCKET_ID, open_records, write_of
from tests.live.storage_child import chunk_of, is_deleted_by, key_of

pytestmark = pytest.mark.live

ROOT = Path(__file__).parents[2]
SEED = 20070


KILLS = int(os.environ.get("KILLS", "4"))
"""The number of times that a process is killed while it writes. Set it to try more."""


def start(
    directory: Path, first: int, program: str = "storage_child", *options: str
) -> subprocess.Popen[bytes]:
    command = [sys.executable, "-m", f"tests.live.{program}", str(directory), str(first)]
    child = subprocess.Popen([*command, *options], cwd=ROOT, stdout=subprocess.PIPE)
    assert child.stdout is not None
    assert child.stdout.readline() == b"ready\n"
    return child


def kill_after(child: subprocess.Popen[bytes], answers: int, spin: int) -> int:
    """Kill the child shortly after so many answers. Return the last number that it printed."""
    assert child.stdout is not None
    last = -1
    for _ in range(answers):
        last = int(child.stdout.readline())
    for _ in range(spin):
        pass
    child.kill()
    for line in child.stdout:
        last = int(line)
    child.wait()
    child.stdout.close()
    return last


def check(directory: Path, claimed: int) -> int:
    """Check that every acknowledged batch is complete and no other one is there in part.

    Return the last number stored.
    """
    engine = LmdbEngine(directory / "db", reserve_bytes=0)
    chunks = FileChunks(directory / "chunks", run_inline)
    view = engine.view()
    records = dict(view.scan("places", b""))
    refs = dict(view.scan("refs", b""))
    last = max((int(key) for key in records), default=-1)

    assert last in (claimed, claimed + 1), "one batch at most was in the disk's hands"
    deleted = {is_deleted_by(number) for number in range(last + 1)}
    alive = [number for number in range(last + 1) if number not in deleted]
    digests = {number: digest_of(chunk_of(number)) for number in alive}
    assert records == {key_of(number): digest for number, digest in digests.items()}
    assert refs == {digest: key_of(number) for number, digest in digests.items()}

    for first in range(256):
        found: list[list[bytes]] = []
        chunks.count(first)
        chunks.list_digests(first).addCallback(found.append)
        for digest in found[0]:
            if digest not in refs:
                chunks.delete(digest)
    for number, digest in digests.items():
        heard: list[Any] = []
        chunks.read(digest).addBoth(heard.append)
        assert heard == [chunk_of(number)]
    files = [path for path in (directory / "chunks").rglob("*") if path.is_file()]
    assert sorted(path.name for path in files) == sorted(d.hex() for d in digests.values())
    assert chunks.bytes_used() == sum(path.stat().st_size for path in files)
    engine.close()
    return last


def test_no_acknowledged_commit_is_lost_by_kill_9(tmp_path: Path) -> None:
    """No batch is visible in part.

    The sweep removes files that the killed process did not finish.
    """
    rng = random.Random(SEED)
    first = 0
    for _ in range(KILLS):
        child = start(tmp_path, first)
        claimed = kill_after(child, rng.randrange(1, 60), rng.randrange(0, 300_000))
        first = check(tmp_path, claimed) + 1
    assert first > KILLS


def test_no_acknowledged_commit_is_lost_by_kill_9_during_a_compaction(tmp_path: Path) -> None:
    """Most kills follow the last step of a copy, so that they meet the swap of the files."""
    rng = random.Random(SEED)
    first = 0
    for _ in range(2 * KILLS):
        child = start(tmp_path, first, "storage_child", "compact")
        answers = rng.choice((len(TABLES) + 1, len(TABLES) + 1, rng.randrange(1, 60)))
        first = check(tmp_path, kill_after(child, answers, rng.randrange(0, 200_000))) + 1
        inspection = inspect_data_file(str(tmp_path / "db/data.mdb"), is_suspect=True)
        assert (inspection.damage, inspection.commit >= first) == ("", True)
        assert not (tmp_path / "db/data.mdb.compacting").exists()


def check_files(directory: Path, claimed: int) -> int:
    """Check that each key has its last acknowledged write or a later one. Return the next number.

    Commits are in order. So all writes up to a certain one are there, and no later one.
    """
    records = open_records(directory)
    view = records.engine.view()
    found = {key: record.siblings() for key, record in records.scan(BUCKET_ID, b"", b"")}
    for key, siblings in found.items():
        assert len(siblings) <= 1
        if siblings:
            found[key] = records.read(BUCKET_ID, key).siblings()
    there = {key: siblings[0].body for key, siblings in found.items() if siblings}
    expected: dict[bytes, bytes | None] = {}
    for number in range(claimed + 1):
        key, expected[key] = write_of(number)
    for number in range(claimed + 1, claimed + 2 * AT_ONCE):
        if there == {key: body for key, body in expected.items() if body is not None}:
            break
        key, expected[key] = write_of(number)
    else:
        raise AssertionError(f"Some writes up to {claimed} are lost, or one is there in part.")
    places = list(view.keys(bodies.BODIES, b""))
    assert [place for place in places if not bodies.is_referenced(view, place)] == []
    assert len(places) == sum(len(body) > bodies.INLINE_BYTES_MAX for body in there.values())
    del view
    records.engine.close()
    return number


def test_no_acknowledged_small_file_is_lost_by_kill_9(tmp_path: Path) -> None:
    """No body remains whose record was replaced or deleted, or not written yet."""
    rng = random.Random(SEED)
    first = 0
    for _ in range(KILLS):
        child = start(tmp_path, first, "records_child")
        claimed = kill_after(child, rng.randrange(1, 300), rng.randrange(0, 300_000))
        first = check_files(tmp_path, claimed)
    assert first > KILLS


def test_only_one_process_can_open_a_data_directory(tmp_path: Path) -> None:
    """The error names the process that has it. After a kill the directory is free."""
    child = start(tmp_path, 0)
    try:
        with pytest.raises(StorageFault, match=rf"in use by another process \(pid {child.pid}\)"):
            LmdbEngine(tmp_path / "db")
    finally:
        kill_after(child, 1, 0)
    engine = LmdbEngine(tmp_path / "db")
    with pytest.raises(StorageFault, match="in use"):
        LmdbEngine(tmp_path / "db")
    engine.close()
    LmdbEngine(tmp_path / "db").close()
