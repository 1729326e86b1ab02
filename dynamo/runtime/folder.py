"""A folder of small files that only grow, such as the parts of a log.

The methods block, and may be called from any thread. They raise `OSError`.
"""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Protocol

import attrs


class Folder(Protocol):
    """Files by their names."""

    def sizes(self) -> dict[str, int]:
        """Return the bytes of each file."""

    def read(self, name: str, start: int = 0) -> bytes:
        """Return a file from the byte `start` on, b"" if it is gone."""

    def append(self, name: str, data: bytes) -> None:
        """Add bytes to a file, which is made if necessary. They are not synced."""

    def remove(self, name: str) -> None:
        """Delete a file, if it is there."""

    def free_bytes(self) -> int:
        """Return the room that is left on the disk."""


@attrs.frozen
class DiskFolder:
    """The folder `path`, which is made with its first file. Only this user can read it."""

    path: Path

    def sizes(self) -> dict[str, int]:
        found = {}
        with suppress(FileNotFoundError), os.scandir(self.path) as entries:
            for entry in entries:
                with suppress(FileNotFoundError):
                    found[entry.name] = entry.stat().st_size
        return found

    def read(self, name: str, start: int = 0) -> bytes:
        with suppress(FileNotFoundError), (self.path / name).open("rb") as file:
            file.seek(start)
            return file.read()
        return b""

    def append(self, name: str, data: bytes) -> None:
        self.path.mkdir(0o700, exist_ok=True)
        handle = os.open(self.path / name, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
        with open(handle, "ab") as file:
            file.write(data)

    def remove(self, name: str) -> None:
        (self.path / name).unlink(missing_ok=True)

    def free_bytes(self) -> int:
        return shutil.disk_usage(self.path.parent).free


@attrs.define(eq=False)
class MemoryFolder:
    """A folder for tests and the simulator."""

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
