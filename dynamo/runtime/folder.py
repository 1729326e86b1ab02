"""A directory of small append-only files, such as log segments.

The methods block, may be called from any thread, and raise `OSError`.
"""

import os
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Protocol

import attrs


class Folder(Protocol):
    def sizes(self) -> dict[str, int]:
        """Return each file's size in bytes, by name."""

    def read(self, name: str, start: int = 0) -> bytes:
        """Read a file from offset `start`. Return b"" if it does not exist."""

    def append(self, name: str, data: bytes) -> None:
        """Append to a file without syncing, creating it if necessary."""

    def remove(self, name: str) -> None:
        """Delete a file if it exists."""

    def free_bytes(self) -> int:
        """Return the free space on the disk."""


@attrs.frozen
class DiskFolder:
    """A directory that is created on first write, readable only by its owner."""

    path: Path

    def sizes(self) -> dict[str, int]:
        sizes = {}
        with suppress(FileNotFoundError), os.scandir(self.path) as entries:
            for entry in entries:
                with suppress(FileNotFoundError):
                    sizes[entry.name] = entry.stat().st_size
        return sizes

    def read(self, name: str, start: int = 0) -> bytes:
        with suppress(FileNotFoundError), (self.path / name).open("rb") as file:
            file.seek(start)
            return file.read()
        return b""

    def append(self, name: str, data: bytes) -> None:
        self.path.mkdir(0o700, exist_ok=True)
        fd = os.open(self.path / name, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
        with open(fd, "ab") as file:
            file.write(data)

    def remove(self, name: str) -> None:
        (self.path / name).unlink(missing_ok=True)

    def free_bytes(self) -> int:
        return shutil.disk_usage(self.path.parent).free


@attrs.define(eq=False, repr=False)
class MemoryFolder:
    """An in-memory `Folder` for tests and the simulator."""

    files: dict[str, bytes] = attrs.field(factory=dict)
    free: int = 1 << 40

    def sizes(self) -> dict[str, int]:
        return {name: len(data) for name, data in self.files.items()}

    def read(self, name: str, start: int = 0) -> bytes:
        return self.files.get(name, b"")[start:]

    def append(self, name: str, data: bytes) -> None:
        self.files[name] = self.read(name) + data

    def remove(self, name: str) -> None:
        self.files.pop(name, None)

    def free_bytes(self) -> int:
        return self.free
