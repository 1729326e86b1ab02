"""The copies that a store has made in spare directories, and the rule for deleting them.

A spare directory may be shared, and a snapshot or a clone of a store may link to a copy in it. A
copy is therefore deleted only if both of these hold:

- The store has recorded it as its own, in `store/spare-copies`.
- It still has its marker `unfinished`, which is removed before any store links to it.

Only one process can remove the marker, and that process then decides what becomes of the copy.
"""

import errno
import json
import shutil
import tempfile
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from dynamo.common.atomic_file import replace_file, sync_directory
from dynamo.common.paths import exists, list_matching
from dynamo.kernel.storage.disk.lmdb_opening import DATA_FILE

SPARE_PREFIX = "dynamo-store-"
"""The prefix of the directories of the copies."""

RECORD_FILE = "spare-copies"
UNFINISHED_MARKER = "unfinished"


class SpareCopies:
    """The record of the locked store in `store_dir`. The methods block, and must not overlap."""

    def __init__(self, store_dir: Path) -> None:
        self._record_file = store_dir / RECORD_FILE
        self.folders: tuple[str, ...] = ()
        with suppress(OSError, ValueError, TypeError):  # Without a record, nothing is deleted.
            names = json.loads(self._record_file.read_bytes())
            self.folders = tuple(name for name in names if Path(name).name.startswith(SPARE_PREFIX))
        self._finished_folders: tuple[str, ...] = ()
        with suppress(OSError):  # A crash may have interrupted `_save`.
            for path in list_matching(store_dir, f".{RECORD_FILE}.*.new"):
                path.unlink()

    def make_folder(self, spare_dir: str) -> Path:
        """Create the directory of a new copy, which is recorded before it holds any data."""
        folder = Path(tempfile.mkdtemp(prefix=SPARE_PREFIX, dir=spare_dir))
        try:
            (folder / UNFINISHED_MARKER).touch(0o600)
            self.add(folder)
        except OSError:
            shutil.rmtree(folder, ignore_errors=True)
            raise
        return folder

    def add(self, folder: Path) -> None:
        """Record a copy. A full disk must not prevent it, so then only this process knows it."""
        folders = tuple(dict.fromkeys([*filter(_has_copy, self.folders), str(folder)]))
        try:
            self._save(folders)
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            self.folders = folders

    def mark_finished(self, folder: Path) -> None:
        """Durably exempt a copy from deletion. Raises `OSError` if another process deletes it."""
        (folder / UNFINISHED_MARKER).unlink()
        sync_directory(folder)
        sync_directory(folder.parent)

    def remove_unfinished(self) -> tuple[str, ...]:
        """Delete the copies that a crash has left unfinished, and return the finished ones."""
        ended_folders = set()
        for folder in self.folders:
            with suppress(OSError):
                Path(folder, UNFINISHED_MARKER).unlink()
                shutil.rmtree(folder)
                ended_folders.add(folder)
        finished_folders = tuple(filter(_has_copy, self.folders))
        # A copy that was never seen stays recorded, because its disk may be mounted later.
        ended_folders.update(set(self._finished_folders) - set(finished_folders))
        self._finished_folders = finished_folders
        if ended_folders:
            with suppress(OSError):
                self._save(folder for folder in self.folders if folder not in ended_folders)
        return finished_folders

    def _save(self, folders: Iterable[str]) -> None:
        if new_folders := tuple(folders):
            content = json.dumps(new_folders).encode()
            replace_file(self._record_file, content, owner_of=self._record_file.parent)
        else:
            self._record_file.unlink(missing_ok=True)
        self.folders = new_folders


def _has_copy(folder: str) -> bool:
    return exists(Path(folder, DATA_FILE), if_unknown=False)
