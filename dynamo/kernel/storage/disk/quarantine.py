"""Locates quarantined data, which a node no longer uses but cannot safely delete."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from dynamo.kernel.storage.disk.quarantined_data import DamagedStore, QuarantinedData

DAMAGED = "damaged-"
"""The prefix of the numbered directories in `store/` that hold corrupt data files."""

REPORT = "report.txt"
LOST_FILES = "lost-files.txt"
"""The list of affected files, written next to the report if data may be permanently lost."""

UNCLAIMED = "unclaimed"
"""The directory in `chunks/` for unreferenced chunks that another store may still need."""

REPORT_CHARS_MAX = 2000


def find_quarantined_data(where: str) -> QuarantinedData:
    stores = []
    with suppress(OSError):
        for folder in sorted(Path(where, "store").glob(f"{DAMAGED}*")):
            with suppress(OSError), open(folder / REPORT, errors="replace") as file:
                report = file.readline(REPORT_CHARS_MAX).strip()
                stores.append(DamagedStore(str(folder), report, (folder / LOST_FILES).exists()))
    unclaimed = os.path.join(where, "chunks", UNCLAIMED)
    return QuarantinedData(tuple(stores), unclaimed if has_entries(unclaimed) else "")


def has_entries(folder: str | os.PathLike[str]) -> bool:
    """Return True if a directory exists and is not empty."""
    try:
        with os.scandir(folder) as entries:
            return next(entries, None) is not None
    except OSError:
        return False
