"""The compaction of real LMDB files."""

import errno
import os
import shutil
import subprocess
import sys
from contextlib import closing, suppress
from itertools import count
from random import Random

import lmdb
import pytest

from dynamo.errors import Corrupt, Overloaded, StorageFault, StorageFull
from dynamo.features.compaction import copier as copier_module
from dynamo.features.compaction.copier import RowCopier
from dynamo.kernel.model.record import make_draft
from dynamo.kernel.storage.directory.identity import detect_copied_directory
from dynamo.kernel.storage.disk import changed_rows, lmdb_copy
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.disk.lmdb_file import LmdbFileParser
from dynamo.kernel.storage.records.set_aside import SetAsideFile, add_file
from tests.support.compaction import (
    STORE_FILES,
    compact,
    list_deleted_open_files,
    read_all,
    read_directory,
    write,
)
from tests.support.releases import ROOT


@pytest.mark.parametrize("seed", range(5))
def test_the_copy_has_every_write_that_was_made_meanwhile(seed, engine, tmp_path, monkeypatch):
    monkeypatch.setattr(copier_module, "BATCH_BYTES", 30_000)
    rng = Random(seed)
    shutil.copytree(tmp_path / "node/store", tmp_path / "twin")

    def write_to_both():
        rows = {
            (rng.choice(("bodies", "refs", "superseded")), b"%03d" % rng.randrange(200)): (
                rng.choice((None, rng.randbytes(rng.choice((0, 50, 5000)))))
            )
            for _ in range(10)
        }
        write(engine, rows)
        write(twin, rows)

    with closing(LmdbEngine(tmp_path / "twin")) as twin:
        copier = RowCopier(engine, 0, uses_spare=False)
        while not copier.has_scanned:
            write_to_both()
            copier.collect_changes()
            write_to_both()
            copier.step()
        write_to_both()
        copier.finish()
        write_to_both()
        copier.close()
        assert read_all(engine) == read_all(twin)


@pytest.mark.parametrize("commits", [0, 60, 61])
def test_the_space_returns_and_the_commit_number_continues(commits, engine, store):
    for number in range(commits):
        write(engine, {("refs", b"a"): b"%d" % number})
    rows, number = read_all(engine), engine.commit_number()
    (store / "data.mdb").chmod(0o640)
    compact(engine, 8 << 20)
    stat = (store / "data.mdb").stat()
    assert (stat.st_blocks * 512 < 1_200_000, stat.st_mode & 0o777) == (True, 0o640)
    assert list_deleted_open_files(store) == []
    # The number rises only in a store that has had fewer commits than its copy.
    assert engine.commit_number() == number if commits else engine.commit_number() >= number
    number = engine.commit_number()
    shutil.copytree(store, store.with_name("snapshot"))
    assert read_directory(store.with_name("snapshot")) == (number, rows)
    write(engine, {("refs", b"b"): b""})
    engine.close()
    assert read_directory(store)[0] == number + 1


def test_a_compacted_directory_is_no_copy_but_a_copy_of_it_is(engine, store, tmp_path):
    assert not detect_copied_directory(engine, store.parent, Random(0))
    compact(engine)
    assert not detect_copied_directory(engine, store.parent, Random(0))
    shutil.copytree(store, tmp_path / "copy/store")
    with closing(LmdbEngine(tmp_path / "copy/store")) as copy:
        assert detect_copied_directory(copy, tmp_path / "copy", Random(0))


@pytest.mark.needs("linux")
def test_open_views_keep_the_old_file_until_they_end(engine, store):
    rows, decayed = read_all(engine)["bodies"], []
    views = [engine.snapshot(), engine.view_device(decayed)]
    compact(engine)
    write(engine, {("bodies", b"000"): None})
    assert [list(view.scan("bodies", b"")) for view in views] == [rows, rows]
    assert list(engine.view_device(decayed).scan("bodies", b"")) == rows[1:]
    assert (decayed, bool(list_deleted_open_files(store))) == ([], True)
    views.clear()
    assert list_deleted_open_files(store) == []


def test_a_transaction_or_view_that_was_left_behind_does_not_keep_the_old_file(engine, store):
    (transaction,) = engine.commit([lambda txn: txn])
    cycle = [engine.view()]
    cycle.append(cycle)
    del cycle
    compact(engine)
    assert transaction is not None
    assert list_deleted_open_files(store) == []


@pytest.mark.parametrize("size", [30, 300, 1000, 1500])
def test_the_estimate_finds_half_empty_pages(size, store):
    keys = [("refs", b"%06d" % number) for number in range(2_000_000 // size)]
    with closing(LmdbEngine(store)) as engine:
        write(engine, dict.fromkeys(keys, bytes(size)))
        write(engine, dict.fromkeys(Random(1).sample(keys, len(keys) // 2)))
        usage = engine.measure_usage()
        compact(engine)
        assert usage.packed_bytes < 0.8 * usage.used_bytes
        assert usage.packed_bytes == pytest.approx(engine.measure_usage().used_bytes, rel=0.03)


@pytest.mark.parametrize("uses_spare", [False, True])
def test_a_crash_or_an_error_at_any_call_loses_nothing(uses_spare, engine, store, tmp_path):
    """Before each call that changes a name or syncs, take a snapshot, and then let it fail."""
    (tmp_path / "spare").mkdir()
    snapshot = tmp_path / "snapshot"

    def fail_at(call, number):
        def replacement(*arguments, **options):
            if next(calls) == number:
                shutil.copytree(store, snapshot, symlinks=True)
                raise OSError(errno.EIO, "Input/output error")
            return call(*arguments, **options)

        return replacement

    for number in count():
        calls = count()
        with suppress(FileExistsError):
            (store / "spare").symlink_to(tmp_path / "spare")
        write(engine, {("refs", b"%d" % number): b""})
        rows, commit = read_all(engine), engine.commit_number()
        with pytest.MonkeyPatch.context() as patch, suppress(StorageFault):
            for name in ("mkdir", "chmod", "fsync", "symlink", "replace", "unlink", "rmdir"):
                patch.setattr(os, name, fail_at(getattr(os, name), number))
            if uses_spare and not engine.spare_file:
                compact(engine, uses_spare=True)
            compact(engine)
        assert read_all(engine) == rows
        if not snapshot.exists():
            break
        if (snapshot / "data.mdb").resolve() != (store / "data.mdb").resolve():
            snapshot_commit, snapshot_rows = read_directory(snapshot)
            assert (snapshot_commit >= commit, snapshot_rows) == (True, rows)
        shutil.rmtree(snapshot)
        if engine.spare_file:
            compact(engine)
    assert number > 10
    engine.close()
    assert read_directory(store)[1] == rows


def test_no_commit_succeeds_before_the_new_name_is_durable(engine, monkeypatch):
    def fail(path):
        raise OSError(errno.EIO, "Input/output error")

    with monkeypatch.context() as patch:
        patch.setattr("dynamo.kernel.storage.disk.lmdb.sync_directory", fail)
        with pytest.raises(StorageFault):
            compact(engine)
        (outcome,) = engine.commit([lambda txn: txn.put("refs", b"a", b"")])
    assert isinstance(outcome, StorageFault)
    write(engine, {("refs", b"a"): b""})


def test_the_link_of_an_operator_stays(engine, store, tmp_path):
    rows = read_all(engine)
    engine.close()
    (store / "data.mdb").rename(tmp_path / "elsewhere")
    (store / "data.mdb").symlink_to(tmp_path / "elsewhere")
    with closing(LmdbEngine(store)) as linked:
        compact(linked)
    assert (store / "data.mdb").readlink() == tmp_path / "elsewhere"
    assert (tmp_path / "elsewhere").stat().st_size < 1_200_000
    assert read_directory(store)[1] == rows


def assert_refused(engine, store, error, message):
    rows, inode = read_all(engine), (store / "data.mdb").stat().st_ino
    with pytest.raises(error, match=message):
        compact(engine)
    assert (read_all(engine), (store / "data.mdb").stat().st_ino) == (rows, inode)
    assert sorted(os.listdir(store)) == STORE_FILES


def test_a_row_that_may_be_misread_is_not_copied(engine, store):
    engine.commit([lambda txn: txn.put("bodies", b"004", txn.get("bodies", b"004") + b"!")])
    assert_refused(engine, store, Corrupt, "table bodies is corrupt")
    write(engine, {("bodies", b"004"): None})
    compact(engine)


def test_a_set_aside_file_that_may_be_misread_is_not_copied(engine, store):
    version = make_draft(write=b"", size=4, etag="", body=b"sole")
    engine.commit([lambda txn: add_file(txn, SetAsideFile(bytes(8), b"key", version))])
    engine.commit([lambda txn: txn.put("aside", b"t", b"The totals can be derived again.")])
    compact(engine)
    ((row, value),) = ((k, v) for k, v in engine.view().scan("aside", b"") if k.startswith(b"f"))
    engine.commit([lambda txn: txn.put("aside", row, value.replace(b"sole", b"sale"))])
    assert_refused(engine, store, Corrupt, "table aside is corrupt")


def test_the_environment_does_not_choose_the_format_of_new_files(store):
    script = (
        "import sys, pathlib; from dynamo.kernel.storage.disk.lmdb import LmdbEngine\n"
        "from tests.support.compaction import compact\n"
        "compact(LmdbEngine(pathlib.Path(sys.argv[1])))"
    )
    environ = {**os.environ, "LMDB_DEFAULT_LIB_VERSION": "1"}
    subprocess.run([sys.executable, "-c", script, store], env=environ, check=True, cwd=ROOT)
    with closing(LmdbFileParser(str(store / "data.mdb"))) as parser:
        assert not parser.is_foreign


def test_a_key_that_is_out_of_order_drops_no_row(engine, store):
    write(engine, {("refs", b"needle %d" % number): b"" for number in range(5)})
    with (store / "data.mdb").open("r+b") as file:
        file.seek(file.read().index(b"needle 2"))
        file.write(b"needle 9")
    assert_refused(engine, store, Corrupt, "out of order")


def test_a_table_of_a_later_release_is_not_dropped(engine, store):
    engine.close()
    with lmdb.open(str(store), max_dbs=1) as env, env.begin(write=True) as txn:
        txn.put(b"key", b"value", db=env.open_db(b"future", txn))
    with closing(LmdbEngine(store)) as reopened:
        assert_refused(reopened, store, StorageFault, "'future' of a later release")


def test_a_copy_leaves_the_last_space_of_the_disk(engine, store, monkeypatch):
    monkeypatch.setattr(lmdb_copy, "bytes_free", lambda path: 1 << 20)
    assert_refused(engine, store, StorageFull, "is full")


def test_too_many_changes_end_the_compaction(engine, monkeypatch):
    monkeypatch.setattr(changed_rows, "CHANGED_KEYS_MAX", 2)
    with closing(RowCopier(engine, 0, uses_spare=False)) as copier:
        write(engine, {("refs", b"%d" % number): b"" for number in range(3)})
        with pytest.raises(Overloaded):
            copier.collect_changes()


def test_a_node_that_stops_deletes_its_copy(engine, store):
    RowCopier(engine, 1 << 20, uses_spare=False).step()
    engine.close()
    assert sorted(os.listdir(store)) == STORE_FILES
