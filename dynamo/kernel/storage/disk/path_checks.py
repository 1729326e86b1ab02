"""Detects files and directories that are moved, deleted or unmounted while the node runs."""

import os
import threading
from collections.abc import Callable

from dynamo.common.atomic_file import sync_directory
from dynamo.common.paths import ABSENT_ERRORS, is_dir
from dynamo.errors import StorageFault
from dynamo.kernel.storage.disk.files import is_disk_full


class PathReplacementDetector:
    """Remembers the inode of a path, to detect its replacement.

    Writes to an open file succeed after it is moved or deleted, but are lost at the next startup.
    """

    def __init__(self, path: str, original_stat: os.stat_result | None = None) -> None:
        self.path = path
        self._original_stat = original_stat or os.stat(path)

    def check(self) -> os.stat_result:
        """Stat the path. Raises `StorageFault` if it is missing or has a different inode."""
        try:
            path_stat = os.stat(self.path)
        except FileNotFoundError:
            raise StorageFault(f"{self.path} was moved or deleted while this node runs.") from None
        if not os.path.samestat(path_stat, self._original_stat):
            raise StorageFault(
                f"{self.path} was replaced by another file or folder while this node runs."
            )
        return path_stat


class DirectoryRestorer:
    """The subdirectories `names` of `root`, recreated if they disappear. Thread-safe.

    Nothing is recreated if the parent of `root` was replaced since startup.
    """

    def __init__(self, root: str, names: tuple[str, ...]) -> None:
        self._root = root
        self._names = names
        self._creation_lock = threading.Lock()
        self.restore_count = 0
        """How often missing directories were recreated."""
        try:
            self._create_folders()
        except OSError as error:
            # A full disk must not prevent startup. `restore` creates the rest later.
            if not (is_disk_full(error.errno) and is_dir(root)):
                raise
        self._parent = PathReplacementDetector(os.path.dirname(root))
        self._device = os.stat(root).st_dev
        self._is_mount_point = self._device != os.stat(os.path.dirname(root)).st_dev

    def check(self) -> None:
        """Raise `StorageFault` if `root` is no longer on the device it was on at startup."""
        self._parent.check()
        try:
            is_same_device = os.stat(self._root).st_dev == self._device
        except FileNotFoundError:
            is_same_device = not self._is_mount_point
        if not is_same_device:
            raise StorageFault(f"The disk that was mounted at {self._root} is gone.")

    def restore(self) -> None:
        """Recreate and sync missing directories."""
        self.check()
        with self._creation_lock:
            if not self._has_all_folders():
                self.restore_count += 1
                self._create_folders()

    def retry_after_restore(self, operation: Callable[[], None]) -> None:
        """Run a file operation. If a directory is missing, recreate it and retry once."""
        try:
            operation()
        except FileNotFoundError:
            self.restore()
            operation()

    def wait_until_durable(self) -> None:
        """Wait until directories that another thread is recreating have been synced."""
        with self._creation_lock:
            pass

    def _has_all_folders(self) -> bool:
        try:
            with os.scandir(self._root) as entries:  # Cheaper than a stat per name.
                return {entry.name for entry in entries if entry.is_dir()}.issuperset(self._names)
        except ABSENT_ERRORS:
            return False

    def _create_folders(self) -> None:
        for name in ("", *self._names):
            os.makedirs(os.path.join(self._root, name), exist_ok=True)
        sync_directory(self._root)
        sync_directory(os.path.dirname(self._root))
