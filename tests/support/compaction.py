"""Compacts a store without a node."""

import os
from contextlib import closing, suppress
from pathlib import Path

from dynamo.features.compaction.copier import RowCopier
from dynamo.kernel.storage.disk.engine import TABLES
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.row_codec import BODY
from dynamo.kernel.storage.salvage.inspection import inspect_data_file

STORE_FILES = ["data.mdb", "lock.mdb", "owner.lock"]


def write(engine, rows):
    def job(txn):
        for (table, key), value in rows.items():
            if value is None:
                txn.delete(table, key)
            else:
                txn.put(table, key, BODY.seal(key, value) if table == "bodies" else value)

    assert engine.commit([job]) == [None]


def read_all(engine):
    view = engine.view()
    return {table: list(view.scan(table, b"")) for table in TABLES}


def read_directory(store):
    """Return the commit number and the rows with which a node would start."""
    assert inspect_data_file(str(store / "data.mdb"), is_suspect=True).damage == ""
    with closing(LmdbEngine(store)) as engine:
        assert sorted(set(os.listdir(store)) - {"spare", "spare-copies"}) == STORE_FILES
        return engine.commit_number(), read_all(engine)


def compact(engine, size=0, *, uses_spare=False, is_optional=False, between_steps=lambda: None):
    with closing(RowCopier(engine, size, uses_spare=uses_spare, is_optional=is_optional)) as copier:
        while not copier.has_scanned:
            copier.collect_changes()
            copier.step()
            between_steps()
        copier.finish()


def list_deleted_open_files(store):
    """Return the former data files of a store whose space this process still holds."""
    targets = []
    for descriptor in Path("/proc/self/fd").glob("*"):
        with suppress(OSError):
            targets.append(os.readlink(descriptor))
    return [target for target in targets if target == f"{store}/data.mdb (deleted)"]
