"""Preallocates space beyond the end of a new database file, so that a full disk can delete."""

import os
from pathlib import Path

import attrs

from dynamo.kernel.storage.disk.files import bytes_free, preallocate_range, writes_in_place


@attrs.frozen
class DeleteRoom:
    """The preallocation of a copy of the database."""

    wanted_bytes: int

    old_file_bytes: int | None
    """The space of the file that the copy replaces, or None if that is on another disk."""

    def measure(self, file_bytes: int) -> int:
        """Return the preallocation of a copy of this size. It never outgrows the old file."""
        if self.old_file_bytes is None:
            return self.wanted_bytes
        return min(max(self.old_file_bytes - file_bytes, 0), self.wanted_bytes)

    def is_exceeded(self, file_stat: os.stat_result) -> bool:
        """Return True if a file has far more unused space than it needs."""
        return count_unused_bytes(file_stat) > 2 * self.measure(file_stat.st_size)

    def allocate(self, file: Path, file_bytes: int, kept_bytes: int) -> None:
        """Preallocate beyond `file_bytes`, as far as `kept_bytes` of the disk remain free."""
        end = min(
            file_bytes + self.measure(file_bytes),
            file.stat().st_blocks * 512 + bytes_free(str(file)) - kept_bytes,
        )
        if end > file_bytes and writes_in_place(str(file)):
            preallocate_range(str(file), file_bytes, end - file_bytes)


def count_unused_bytes(file_stat: os.stat_result) -> int:
    """Return the space that is allocated beyond the end of a file."""
    return max(file_stat.st_blocks * 512 - file_stat.st_size, 0)
