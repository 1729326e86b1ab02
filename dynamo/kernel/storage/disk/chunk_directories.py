"""The 256 directories `xx/` that hold chunk files, and the bytes used in each.

The byte counts are saved in an extended attribute of their parent, so that startup need not scan
the files. They only feed a metric. A crash loses the last seconds of changes, until
`dynamo.kernel.repair.chunk_sweep` counts the affected directories again.
"""

import os
import struct
import sys
import threading
from collections.abc import Sequence
from contextlib import suppress
from hashlib import blake2b

from dynamo.errors import StorageFault
from dynamo.kernel.storage.disk.chunk_files import parse_digest
from dynamo.kernel.storage.disk.files import disk_space
from dynamo.kernel.storage.disk.quarantine import QUARANTINE

DIRECTORY_NAMES = tuple(f"{number:02x}" for number in range(256))
USAGE_ATTRIBUTE = "user.usage"
COMPLETE_ATTRIBUTE = "user.complete"

_USAGE = struct.Struct("<B256q")
"""The next directory to count, and the bytes in each directory."""


class ChunkDirectory:
    """The chunk files whose digests share their first byte. Thread-safe."""

    def __init__(self, path: str) -> None:
        self.path = path
        self.lock = threading.RLock()
        """Held while a file is added or removed."""
        self.bytes_used: int | None = None
        self._changed_sizes: dict[bytes, int] | None = None
        """During a count: the new sizes of the files that changed since it began."""

    def path_of(self, digest: bytes) -> str:
        return f"{self.path}/{digest.hex()}"

    def add(self, digest: bytes, source: str, size: int) -> None:
        """Move a file into this directory, replacing any old one. Raises `OSError`."""
        path = self.path_of(digest)
        with self.lock:
            replaced_bytes = file_size(path) or 0
            os.rename(source, path)
            self._update_usage(digest, replaced_bytes, size)

    def remove(self, digest: bytes, destination: str | None = None) -> None:
        """Delete a file if it exists, or move it to another directory. Raises `OSError`."""
        path = self.path_of(digest)
        with self.lock:
            if (size := file_size(path)) is None:
                return
            if destination is None:
                os.unlink(path)
            else:
                os.makedirs(destination, exist_ok=True)
                os.rename(path, os.path.join(destination, digest.hex()))
            self._update_usage(digest, size, 0)

    def list_digests(self) -> list[bytes]:
        """List the chunks in sorted order. Raises `StorageFault`."""
        try:
            return sorted(filter(None, map(parse_digest, os.listdir(self.path))))
        except FileNotFoundError, NotADirectoryError:
            return []
        except OSError as error:
            raise StorageFault(f"The chunks cannot be listed: {error.strerror}") from error

    def is_empty(self) -> bool:
        """Return True if the directory is readable and has no entry, without listing all of it."""
        try:
            with os.scandir(self.path) as entries:
                return next(entries, None) is None
        except OSError:
            return False

    def recount_bytes(self) -> None:
        """Recompute `bytes_used` without blocking writers."""
        changed_sizes: dict[bytes, int] = {}
        self._changed_sizes = changed_sizes
        try:
            sizes = {digest: file_size(self.path_of(digest)) or 0 for digest in self.list_digests()}
            with self.lock:
                self.bytes_used = sum((sizes | changed_sizes).values())
        finally:
            with self.lock:
                self._changed_sizes = None

    def _update_usage(self, digest: bytes, old_size: int, new_size: int) -> None:
        if self.bytes_used is not None:
            self.bytes_used = max(self.bytes_used + new_size - old_size, 0)
        if self._changed_sizes is not None:
            self._changed_sizes[digest] = new_size


class ChunkDirectoryTree:
    """All chunk directories below `root`, with the byte counts that the last process saved."""

    def __init__(self, root: str) -> None:
        self._root = root
        self.by_first_byte = [ChunkDirectory(os.path.join(root, name)) for name in DIRECTORY_NAMES]
        self.quarantine = ChunkDirectory(os.path.join(root, QUARANTINE))
        self.next_count: int | None = None
        """The directory that was counted longest ago, or None if any count is unknown."""
        self._saved_usage = b""
        with suppress(OSError, struct.error):
            if sys.platform == "linux":
                self._saved_usage = os.getxattr(root, USAGE_ATTRIBUTE)
            self.next_count, *sizes = _USAGE.unpack(self._saved_usage)
            for directory, size in zip(self.by_first_byte, sizes, strict=True):
                directory.bytes_used = size

    def directory_of(self, digest: bytes) -> ChunkDirectory:
        return self.by_first_byte[digest[0]]

    def bytes_used(self) -> int:
        return sum(directory.bytes_used or 0 for directory in self.by_first_byte)

    def recount_bytes(self, first_byte: int) -> None:
        self.by_first_byte[first_byte].recount_bytes()
        if all(directory.bytes_used is not None for directory in self.by_first_byte):
            self.next_count = (first_byte + 1) % len(self.by_first_byte)

    def recount_empty(self, first_bytes: Sequence[int]) -> int:
        for index, first_byte in enumerate(first_bytes):
            if not self.by_first_byte[first_byte].is_empty():
                return index
            self.recount_bytes(first_byte)
        return len(first_bytes)

    def save_usage(self) -> None:
        """Save the byte counts without a sync, if the file system has extended attributes."""
        if self.next_count is not None and sys.platform == "linux":
            usage = _USAGE.pack(
                self.next_count, *(directory.bytes_used for directory in self.by_first_byte)
            )
            if usage != self._saved_usage:
                with suppress(OSError):
                    os.setxattr(self._root, USAGE_ATTRIBUTE, usage)
                    self._saved_usage = usage

    def write_complete_marker(self) -> None:
        """Record at shutdown that no referenced chunk is known to be missing."""
        if sys.platform == "linux":
            with suppress(OSError):
                os.setxattr(self._root, COMPLETE_ATTRIBUTE, self._fingerprint())

    def take_complete_marker(self) -> bool:
        """Remove the marker of `write_complete_marker`. Return True unless its fingerprint has
        changed."""
        with suppress(OSError):
            if sys.platform == "linux":
                marker = os.getxattr(self._root, COMPLETE_ATTRIBUTE)
                os.removexattr(self._root, COMPLETE_ATTRIBUTE)
                return marker == self._fingerprint()
        return False

    def _fingerprint(self) -> bytes:
        """Identify the directories' state, and the boot, because a reboot may run fsck."""
        stats = [os.stat(directory.path) for directory in self.by_first_byte]
        state = disk_space(self._root).id, [(stat.st_ino, stat.st_ctime_ns) for stat in stats]
        return blake2b(repr(state).encode()).digest()


def file_size(path: str) -> int | None:
    try:
        return os.stat(path).st_size
    except OSError:
        return None
