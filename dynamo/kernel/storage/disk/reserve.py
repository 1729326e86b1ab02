"""Preallocated disk space, so that startup, deletes and bucket changes work on a full disk.

Leaving space free is not enough, because other programs may use it.

- On file systems that overwrite in place, space is allocated beyond the end of the data file.
- On copy-on-write file systems such as btrfs and ZFS, the store keeps ballast files, and deletes
  one whenever a commit finds the disk full.
"""

import os
from contextlib import suppress

from dynamo.common.atomic_file import sync_directory
from dynamo.common.paths import exists
from dynamo.kernel.storage.disk.files import (
    bytes_free,
    preallocate_range,
    write_file,
    writes_in_place,
)

BALLAST_FOLDER = "reserve"
BALLAST_FILE_BYTES = 2 << 20


class SpaceReserve:
    """Reserves `size` bytes for the file `path`, provided that `spare_bytes` remain free."""

    def __init__(self, path: str, size: int, spare_bytes: int) -> None:
        self._path = path
        self._size = size
        self._spare_bytes = spare_bytes
        self._folder = os.path.dirname(path)
        self._in_place = writes_in_place(self._folder)
        self._ballast_files = [
            f"{self._folder}/{BALLAST_FOLDER}/{n}" for n in range(size // BALLAST_FILE_BYTES)
        ]
        self._allocated_end = 0
        """The file offset up to which space is allocated."""
        self._step_bytes = size // 2
        """How much of the preallocation the file may use before it is extended."""
        self._was_extended = False
        """True if the last attempt has extended the preallocation to its whole size."""

    def extend_allocation(self, file_bytes: int) -> None:
        """Extend the preallocation once the file has grown into a part of it."""
        if (
            not self._in_place
            or not self._size
            or self._allocated_end - file_bytes > self._size - self._step_bytes
        ):
            return
        usable_bytes = bytes_free(self._folder) - self._spare_bytes
        # A disk that fills up must end with a whole preallocation, so it gets the last free bytes.
        self._step_bytes = self._size // (2 if usable_bytes > 2 * self._size else 16)
        # Once it is full, the first bytes that deletes free are left to uploads.
        if usable_bytes >= (1 if self._was_extended else self._size):
            end = min(max(self._allocated_end, file_bytes) + usable_bytes, file_bytes + self._size)
            self._in_place = preallocate_range(self._path, file_bytes, end - file_bytes)
            self._allocated_end = end
        self._was_extended = self._allocated_end == file_bytes + self._size

    def adopt_file(self, file_bytes: int, allocated_bytes: int) -> None:
        """Note that the path has a new file, with the preallocation that its copier has made."""
        self._allocated_end = allocated_bytes
        self._was_extended = allocated_bytes >= file_bytes + self._size

    def replenish(self, file_bytes: int) -> None:
        """Replenish the reserve as far as free space allows."""
        with suppress(OSError):  # The next check of the disk tries again.
            self.extend_allocation(file_bytes)
            for ballast in () if self._in_place else self._ballast_files:
                is_complete = exists(ballast) and os.stat(ballast).st_size == BALLAST_FILE_BYTES
                if (
                    not is_complete
                    and bytes_free(self._folder) >= BALLAST_FILE_BYTES + self._spare_bytes
                ):
                    os.makedirs(os.path.dirname(ballast), exist_ok=True)
                    # Random data defeats file system compression.
                    write_file(ballast, os.urandom(BALLAST_FILE_BYTES), sync=True)

    def release(self) -> bool:
        """Delete one ballast file. Return False if none is left."""
        for ballast in self._ballast_files:
            with suppress(OSError):
                os.unlink(ballast)
                sync_directory(os.path.dirname(ballast))
                return True
        return False
