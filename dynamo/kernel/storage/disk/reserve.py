"""Room on the disk that the store holds for itself, so that no other program can take it.

A node needs a little room to start, to delete, and to store the states of buckets. Leaving it free
is not enough, because a log or a dump may fill the disk.

- Where files are changed in place, the room is allocated behind the end of the store's file. The
  store grows into it.
- On btrfs, ZFS and the like, even a changed page needs new room. There the store keeps *ballast*,
  files of random bytes, and deletes one whenever a commit finds the disk full.
"""

from __future__ import annotations

import os
from contextlib import suppress

from dynamo.kernel.storage.disk.files import (
    allocate_behind,
    bytes_free,
    write_file,
    writes_in_place,
)
from dynamo.runtime.atomic_file import sync_directory

BALLAST_FOLDER = "reserve"
PIECE_BYTES = 2 << 20


class HeldRoom:
    """`size` bytes for the file `path`. They are taken only while `spare` more bytes stay free."""

    def __init__(self, path: str, size: int, spare: int) -> None:
        self._path, self._size, self._spare = path, size, spare
        self._folder = os.path.dirname(path)
        self._in_place = writes_in_place(self._folder)
        self._pieces = ballast_files(self._folder, size)
        self._held_until = 0
        """The place in the file up to which room is allocated."""

    def follow(self, file_bytes: int) -> None:
        """Hold room behind a file of this size. This is quick unless the file has grown much."""
        if not self._in_place or not self._size or self._held_until - file_bytes > self._size // 2:
            return
        if bytes_free(self._folder) >= self._size + self._spare:
            self._in_place = allocate_behind(self._path, file_bytes, self._size)
            self._held_until = file_bytes + self._size

    def fill(self, file_bytes: int) -> None:
        """Hold all of the room, as far as the disk has it."""
        with suppress(OSError):  # The next check of the disk tries again.
            self.follow(file_bytes)
            for piece in () if self._in_place else self._pieces:
                is_whole = os.path.exists(piece) and os.stat(piece).st_size == PIECE_BYTES
                if not is_whole and bytes_free(self._folder) >= PIECE_BYTES + self._spare:
                    os.makedirs(os.path.dirname(piece), exist_ok=True)
                    # Some file systems need no room for bytes that they can compress.
                    write_file(piece, os.urandom(PIECE_BYTES), sync=True)

    def release(self) -> bool:
        """Give a piece of the ballast to the file system. Return False if none is left."""
        for piece in self._pieces:
            with suppress(OSError):
                os.unlink(piece)
                sync_directory(os.path.dirname(piece))
                return True
        return False


def ballast_files(folder: str, size: int) -> list[str]:
    """Return the paths of `size` bytes of ballast for the store in `folder`."""
    return [os.path.join(folder, BALLAST_FOLDER, str(n)) for n in range(size // PIECE_BYTES)]
