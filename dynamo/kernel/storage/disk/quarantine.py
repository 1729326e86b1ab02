"""Locates quarantined data, which a node no longer uses but cannot safely delete."""

import os
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

from dynamo.common.paths import exists, has_entries, list_matching
from dynamo.kernel.storage.disk.chunk_files import parse_digest
from dynamo.kernel.storage.disk.quarantined_data import QuarantinedData, QuarantinedStore

DAMAGED_PREFIX = "damaged-"
"""The prefix of the numbered directories in `store/` that hold corrupt data files."""

REPORT_FILE = "report.txt"
LOST_FILES = "lost-files.txt"
"""The list of affected files, written next to the report if data may be permanently lost."""

QUARANTINE = "quarantine"
"""The directory in `chunks/` for chunks whose last read did not match their digest."""

UNCLAIMED = "unclaimed"
"""The directory in `chunks/` for unreferenced chunks that another store may still need."""

REPORT_CHARS_MAX = 2000


def find_quarantined_data(data_dir: str) -> QuarantinedData:
    stores = []
    with suppress(OSError):
        for folder in list_matching(Path(data_dir, "store"), f"{DAMAGED_PREFIX}*"):
            with suppress(OSError), open(folder / REPORT_FILE, errors="replace") as file:
                report = file.readline(REPORT_CHARS_MAX).strip()
                stores.append(QuarantinedStore(str(folder), report, exists(folder / LOST_FILES)))
    unclaimed_dir = os.path.join(data_dir, "chunks", UNCLAIMED)
    corrupt_bytes = 0
    with suppress(OSError):
        if has_entries(quarantine_dir := Path(data_dir, "chunks", QUARANTINE)):
            corrupt_bytes = _measure_folder(quarantine_dir, quarantine_dir.stat().st_ctime_ns)
    has_unclaimed = False
    with suppress(OSError), os.scandir(unclaimed_dir) as entries:
        has_unclaimed = any(parse_digest(entry.name) for entry in entries)
    return QuarantinedData(tuple(stores), unclaimed_dir if has_unclaimed else "", corrupt_bytes)


@lru_cache(maxsize=1)
def _measure_folder(folder: Path, changed_ns: int) -> int:
    return sum(path.stat().st_size for path in folder.iterdir() if parse_digest(path.name))
