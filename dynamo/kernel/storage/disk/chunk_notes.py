"""Small files beside the chunks, which outlive a database on another disk.

A feature notes there what it could not recognize in the chunks without its rows. Notes are not
synced, so they may only save work, and their reader must verify them.
"""

import os
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Protocol

import attrs
from twisted.internet.defer import Deferred

from dynamo.runtime.worker_threads import Executor

NOTES_FOLDER = "notes"


class ChunkNotes(Protocol):
    """Notes in the groups 0 to 255. No call fails: what cannot be read or written is absent."""

    def read(self, group: int, name: bytes) -> Deferred[bytes]: ...
    def write(self, group: int, name: bytes, data: bytes) -> Deferred[None]: ...
    def remove(self, group: int, name: bytes) -> Deferred[None]: ...
    def list_names(self, group: int) -> Deferred[set[bytes]]: ...


@attrs.frozen
class FileChunkNotes:
    """The notes in `chunks/notes/xx/`."""

    _chunks_dir: Path
    _run: Executor

    def read(self, group: int, name: bytes) -> Deferred[bytes]:
        return self._run(partial(_read, self._folder(group) / name.hex()))

    def write(self, group: int, name: bytes, data: bytes) -> Deferred[None]:
        return self._run(partial(_write, self._folder(group) / name.hex(), data))

    def remove(self, group: int, name: bytes) -> Deferred[None]:
        return self._run(partial(_remove, self._folder(group) / name.hex()))

    def list_names(self, group: int) -> Deferred[set[bytes]]:
        return self._run(partial(_list_names, self._folder(group)))

    def _folder(self, group: int) -> Path:
        return self._chunks_dir / NOTES_FOLDER / f"{group:02x}"


def _read(file: Path) -> bytes:
    with suppress(OSError):
        return file.read_bytes()
    return b""


def _write(file: Path, data: bytes) -> None:
    with suppress(OSError):
        file.parent.parent.mkdir(exist_ok=True)
        file.parent.mkdir(exist_ok=True)
        try:
            file.write_bytes(data)
        except OSError:
            file.unlink()  # A partial note would not be written again.


def _remove(file: Path) -> None:
    with suppress(OSError):
        file.unlink()


def _list_names(folder: Path) -> set[bytes]:
    names = set()
    with suppress(OSError):
        for name in os.listdir(folder):
            with suppress(ValueError):
                names.add(bytes.fromhex(name))
    return names
