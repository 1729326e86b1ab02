"""Compacts a store without a node."""

import os
from contextlib import closing, suppress
from pathlib import Path

from dynamo.features.compaction.copier import RowCopier


def compact(engine, size=0, *, uses_spare=False, between_steps=lambda: None):
    with closing(RowCopier(engine, size, uses_spare=uses_spare)) as copier:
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
