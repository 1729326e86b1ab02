"""Checks that a node's files are still where its next start will look for them.

Clean-up jobs remove empty folders, operators move directories, and disks are taken out while a node
runs. A check at the start says nothing about the hours after it.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable

from dynamo.errors import StorageFault
from dynamo.kernel.storage.disk.files import is_full
from dynamo.runtime.atomic_file import sync_directory


class Landmark:
    """A file or folder as it was when this object was made.

    A process can go on using an open file after it was moved or deleted. But the next start would
    not find what was written there.
    """

    def __init__(self, path: str) -> None:
        self.path = path
        self._identity = _identity(os.stat(path))

    def check(self) -> os.stat_result:
        """Return the status of the file or folder. Raise `StorageFault` if the path no longer leads
        to the same one."""
        try:
            found = os.stat(self.path)
        except FileNotFoundError:
            raise StorageFault(f"{self.path} was moved or deleted while this node runs.") from None
        if _identity(found) != self._identity:
            raise StorageFault(
                f"{self.path} was replaced by another file or folder while this node runs."
            )
        return found


def _identity(found: os.stat_result) -> tuple[int, int]:
    return found.st_dev, found.st_ino


class Folders:
    """The folders `names` in `root`, which are made again if they disappear.

    They are not made again if the folder above `root` was replaced since the start. Any thread may
    call the methods.
    """

    def __init__(self, root: str, names: tuple[str, ...]) -> None:
        self._root, self._names = root, names
        self._making = threading.Lock()
        self.restored = 0
        """The number of times that folders were missing."""
        try:
            self._make()
        except OSError as error:
            # On a full disk the node starts all the same. `restore` makes the others later.
            if not (is_full(error.errno) and os.path.isdir(root)):
                raise
        self._above = Landmark(os.path.dirname(root))
        self._disk = os.stat(root).st_dev
        self._mounted = self._disk != os.stat(os.path.dirname(root)).st_dev

    def check(self) -> None:
        """Raise `StorageFault` if `root` would now be on another disk than at the start."""
        self._above.check()
        try:
            same = os.stat(self._root).st_dev == self._disk
        except FileNotFoundError:
            same = not self._mounted
        if not same:
            raise StorageFault(f"The disk that was mounted at {self._root} is gone.")

    def restore(self) -> None:
        """Make the missing folders again, durably."""
        self.check()
        with self._making:
            if not self._are_all_there():
                self.restored += 1
                self._make()

    def call_restoring(self, operation: Callable[[], None]) -> None:
        """Run a file operation. If a directory is missing, recreate it and retry once."""
        try:
            operation()
        except FileNotFoundError:
            self.restore()
            operation()

    def wait_until_durable(self) -> None:
        """Return when no other thread is about to sync a folder that it has just made."""
        if self._making.locked():
            with self._making:
                pass

    def _are_all_there(self) -> bool:
        try:
            with os.scandir(self._root) as entries:  # One call costs less than one for each name.
                return {entry.name for entry in entries if entry.is_dir()}.issuperset(self._names)
        except OSError:
            return False

    def _make(self) -> None:
        for name in ("", *self._names):
            os.makedirs(os.path.join(self._root, name), exist_ok=True)
        sync_directory(self._root)
        sync_directory(os.path.dirname(self._root))
