"""A real store in its spare directory, and the copies that it leaves there."""

import errno
import os
import shutil
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from dynamo.errors import StorageFault
from dynamo.features.compaction.copier import RowCopier
from dynamo.features.multicore import directories
from dynamo.kernel.storage.disk import copy_permissions, lmdb_copy, spare_copies, volatile_places
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from tests.support.compaction import STORE_FILES, compact, read_all, read_directory, write


@pytest.fixture
def spare(engine, store, tmp_path):
    (tmp_path / "spare").mkdir()
    (store / "spare").symlink_to(tmp_path / "spare")
    return (tmp_path / "spare").resolve()


def clone(store, name):
    """Return a copy of the directory, as a crash or a snapshot would leave it."""
    return shutil.copytree(store, store.with_name(name), symlinks=True)


def review(store):
    with closing(LmdbEngine(store)) as engine:
        return engine.remove_unfinished_copies()


@pytest.mark.parametrize("has_record", [True, False], ids=["this release", "0.12.0"])
def test_a_store_that_stops_there_returns_and_names_its_copy(has_record, engine, store, spare):
    rows = read_all(engine)
    compact(engine, uses_spare=True)
    engine.close()
    if not has_record:
        (store / "spare-copies").unlink()
    with closing(LmdbEngine(store)) as restarted:
        folder = Path(restarted.spare_file).parent
        assert folder.parent == spare
        compact(restarted)
        assert (restarted.spare_file, read_all(restarted)) == ("", rows)
        assert restarted.remove_unfinished_copies() == (str(folder),)
        assert review(clone(store, "snapshot")) == (str(folder),)
        shutil.rmtree(folder)
        assert (restarted.remove_unfinished_copies(), restarted.has_spare_copies) == ((), False)
    assert sorted(os.listdir(store)) == STORE_FILES


def test_a_temporary_directory_is_refused_but_a_store_returns_from_it(
    engine, store, spare, monkeypatch
):
    compact(engine, uses_spare=True)
    monkeypatch.setattr(volatile_places, "TEMPORARY_FOLDERS", (str(spare),))
    compact(engine)
    (store / "spare").symlink_to(spare)
    folders = os.listdir(spare)
    with pytest.raises(StorageFault, match="which the system empties"):
        compact(engine, uses_spare=True)
    assert (engine.spare_file, os.listdir(spare)) == ("", folders)


@pytest.mark.parametrize("moment", ["before", "during"])
@pytest.mark.parametrize("removes_links", [False, True])
def test_a_store_returns_from_its_open_file(moment, removes_links, engine, store, spare):
    def tidy_up():
        shutil.rmtree(spare, ignore_errors=True)
        for name in ("spare", "data.mdb") if removes_links and engine.spare_file else ():
            (store / name).unlink(missing_ok=True)

    compact(engine, uses_spare=True)
    write(engine, {("refs", b"in the spare"): b""})
    rows = read_all(engine)
    if moment == "before":
        tidy_up()
        (outcome,) = engine.commit([lambda txn: txn.put("refs", b"not durable", b"")])
        assert isinstance(outcome, StorageFault)
        assert engine.measure_usage().spare_free_bytes is None
    compact(engine, between_steps=tidy_up)
    engine.check()
    engine.close()
    assert read_directory(store)[1] == rows


def test_the_return_overwrites_no_file_of_the_operator(engine, store, spare):
    compact(engine, uses_spare=True)
    (store / "data.mdb").unlink()
    (store / "data.mdb").write_bytes(b"restored")
    with pytest.raises(StorageFault, match="Move that file away"):
        compact(engine)
    (store / "data.mdb").rename(store.with_name("restored"))
    compact(engine)


def test_the_store_does_not_return_to_a_bare_mount_point(engine, store, spare):
    compact(engine, uses_spare=True)
    store.rename(store.with_name("unmounted"))
    store.mkdir()
    with pytest.raises(StorageFault, match="was replaced"):
        compact(engine)
    assert os.listdir(store) == []


def test_a_copy_that_is_deleted_just_before_its_swap_is_not_used(engine, spare, monkeypatch):
    rows, open_file = read_all(engine), lmdb_copy.open_file

    def delete_and_open(folder, map_bytes):
        Path(folder, "data.mdb").unlink()
        return open_file(folder, map_bytes)

    monkeypatch.setattr(lmdb_copy, "open_file", delete_and_open)
    with pytest.raises(StorageFault, match="was deleted"):
        compact(engine, uses_spare=True)
    assert (engine.spare_file, read_all(engine)) == ("", rows)


def test_a_disk_without_space_for_the_record_can_use_a_spare(engine, store, spare, monkeypatch):
    rows = read_all(engine)
    with monkeypatch.context() as patch:
        patch.setattr(spare_copies, "replace_file", Mock(side_effect=OSError(errno.ENOSPC, "full")))
        compact(engine, uses_spare=True)
    folder = str(Path(engine.spare_file).parent)
    compact(engine)
    assert (read_all(engine), review(clone(store, "restarted"))) == (rows, (folder,))


def test_only_the_own_unfinished_copy_is_deleted(engine, store, spare, tmp_path):
    with closing(LmdbEngine(tmp_path / "neighbor")) as neighbor:
        (tmp_path / "neighbor/spare").symlink_to(spare)
        RowCopier(neighbor, 0, uses_spare=True).step()
        (spare / "dynamo-store-of-an-older-release").mkdir()
        other_folders = set(spare.iterdir())
        RowCopier(engine, 0, uses_spare=True).step()
        assert len(engine.measure_usage().spare_contents) == 3
        assert review(clone(store, "crashed")) == ()
        assert set(spare.iterdir()) == other_folders


def test_an_unfinished_copy_is_deleted_once_its_disk_is_mounted(engine, store, spare):
    RowCopier(engine, 0, uses_spare=True).step()
    with closing(LmdbEngine(clone(store, "crashed"))) as restarted:
        spare.rename(spare.with_name("unmounted"))
        assert restarted.remove_unfinished_copies() == ()
        spare.with_name("unmounted").rename(spare)
        restarted.remove_unfinished_copies()
    assert os.listdir(spare) == []


def test_a_snapshot_from_before_the_swap_does_not_delete_the_store(engine, store, spare):
    snapshots = []
    compact(
        engine,
        uses_spare=True,
        between_steps=lambda: snapshots or snapshots.append(clone(store, "snapshot")),
    )
    review(snapshots[0])
    engine.check()


def test_a_copy_that_a_clone_has_begun_to_delete_is_not_used(engine, spare):
    def remove_marker():
        for marker in spare.glob("*/unfinished"):
            marker.unlink()

    with pytest.raises(StorageFault):
        compact(engine, uses_spare=True, between_steps=remove_marker)
    assert (engine.spare_file, os.listdir(spare)) == ("", [])


@pytest.mark.parametrize("record", ["", "7", "[7]", '["SPARE/other"]'])
def test_a_corrupt_record_deletes_nothing(record, engine, store, spare):
    (spare / "other").mkdir()
    (spare / "other/unfinished").touch()
    engine.close()
    (store / "spare-copies").write_text(record.replace("SPARE", str(spare)))
    assert (review(store), os.listdir(spare / "other")) == ((), ["unfinished"])


def test_deleting_the_directory_of_a_process_leaves_its_spare_alone(engine, store, spare):
    (spare / "of another node").touch()
    engine.close()
    directories.delete(store.parent)
    assert (store.exists(), os.listdir(spare)) == (False, ["of another node"])


def test_a_spare_directory_on_the_same_disk_adds_no_space(engine, spare):
    assert engine.measure_usage()[4:6] == (0, str(spare))


def test_a_group_that_cannot_be_kept_passes_its_permissions_to_no_other(engine, store, monkeypatch):
    if os.geteuid():
        pytest.skip("only root can give a file any group")
    data_file = store / "data.mdb"
    os.chown(data_file, -1, 4321)
    data_file.chmod(0o640)
    compact(engine)
    assert (data_file.stat().st_gid, data_file.stat().st_mode & 0o777) == (4321, 0o640)

    def refuse(*arguments, **options):
        raise PermissionError

    warnings = []
    monkeypatch.setattr(
        copy_permissions.log, "warn", lambda text, **fields: warnings.append(fields)
    )
    with monkeypatch.context() as patch:
        patch.setattr(os, "chown", refuse)
        compact(engine)
    assert (data_file.stat().st_mode & 0o777, warnings[0]["group"]) == (0o600, 4321)

    for path in (store, data_file):  # The advice of the warning.
        os.chown(path, -1, 4321)
    data_file.chmod(0o640)
    store.chmod(0o2750)
    store.with_name("spare").mkdir()
    (store / "spare").symlink_to(store.with_name("spare"))
    monkeypatch.setattr(os, "chown", refuse)
    compact(engine, uses_spare=True)
    compact(engine)
    assert (data_file.stat().st_gid, data_file.stat().st_mode & 0o777) == (4321, 0o640)
    assert len(warnings) == 1
