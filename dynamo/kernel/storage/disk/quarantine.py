"""The places in a data directory where a node keeps what it neither uses nor dares to delete."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from dynamo.kernel.storage.disk.quarantined_data import DamagedStore, SetAside

DAMAGED = "damaged-"
"""The beginning of the folders in `store` that have a damaged store. A number follows."""

REPORT = "report.txt"
LOST_FILES = "lost-files.txt"
"""The file that lies beside the report if data may be lost for good."""

UNCLAIMED = "unclaimed"
"""The folder in `chunks` for those that the store does not know, but another store may."""

REPORT_CHARS_MAX = 2000


def find_set_aside(where: str) -> SetAside:
    stores = []
    with suppress(OSError):
        for folder in sorted(Path(where, "store").glob(f"{DAMAGED}*")):
            with suppress(OSError), open(folder / REPORT, errors="replace") as file:
                report = file.readline(REPORT_CHARS_MAX).strip()
                stores.append(DamagedStore(str(folder), report, (folder / LOST_FILES).exists()))
    unclaimed = os.path.join(where, "chunks", UNCLAIMED)
    return SetAside(tuple(stores), unclaimed if has_entries(unclaimed) else "")


def has_entries(folder: str | os.PathLike[str]) -> bool:
    """Return True if a folder exists and is not empty."""
    try:
        with os.scandir(folder) as entries:
            return next(entries, None) is not None
    except OSError:
        return False
