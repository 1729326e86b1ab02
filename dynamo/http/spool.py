"""Spills the partial chunks of slow and stalled uploads to a temporary file, to free memory.

The file is unlinked, so it disappears with the process. It is encrypted with in-memory keys,
because an upload may require encryption at rest.
"""

import os
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import IO

import attrs
from blake3 import blake3
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from dynamo.errors import Overloaded
from dynamo.runtime.byte_source import LARGE_READ
from dynamo.runtime.worker_threads import Executor

SLOT_BYTES = LARGE_READ
"""Maximum bytes spilled per upload."""

SLOTS_MAX = 1024
"""Maximum number of spilled uploads. Any more stay in memory."""

KEY_BYTES = 32
BLOCK_BYTES = 16


@attrs.define(eq=False, repr=False)
class SpoolSlot:
    """The region of the spool file that holds one upload's data."""

    number: int
    key: bytes
    size: int = 0
    hasher: blake3 = attrs.field(factory=blake3)
    ref_count: int = 1
    """Reference count: the upload, plus any I/O in flight."""


@attrs.define(eq=False, repr=False)
class Spool:
    """A temporary file for stalled uploads. `spare_bytes` is the disk space to leave free."""

    _folder: Path
    _in_thread: Executor
    _random_bytes: Callable[[int], bytes]
    _spare_bytes: int = 0
    _file: IO[bytes] | None = None
    # Allocate low offsets first, because some file systems lack sparse files.
    _free_slots: list[int] = attrs.field(factory=lambda: list(reversed(range(SLOTS_MAX))))

    @property
    def file_bytes(self) -> int | None:
        """The size of the spool's file, or None while it has none."""
        return None if self._file is None else os.fstat(self._file.fileno()).st_size

    @property
    def free_slot_count(self) -> int:
        """The number of chunks that can still be put."""
        return len(self._free_slots)

    async def put(self, pieces: Sequence[bytes]) -> SpoolSlot | None:
        """Write to a new slot, which the caller must `free`. Return None if full or on I/O
        errors."""
        if not self._free_slots:
            return None
        slot = SpoolSlot(self._free_slots.pop(), self._random_bytes(KEY_BYTES))
        try:
            if self._file is None:
                await self._open()
            await self.append(slot, pieces)
        except BaseException as error:
            self.free(slot)
            if isinstance(error, OSError):
                return None
            raise
        return slot

    async def append(self, slot: SpoolSlot, pieces: Sequence[bytes]) -> None:
        """Add to a slot. After an `OSError` it keeps its earlier data, and must get no more."""
        assert slot.size + sum(map(len, pieces)) <= SLOT_BYTES
        await self._run_in_thread(
            slot, lambda file: _write_slot(file, slot, pieces, self._spare_bytes)
        )

    async def _open(self) -> None:
        file = await self._in_thread(lambda: tempfile.TemporaryFile(dir=self._folder))  # noqa: SIM115
        if self._file is None:
            self._file = file
        else:  # Another upload opened the file concurrently.
            self._in_thread(file.close).addErrback(lambda _: None)

    async def read(self, slot: SpoolSlot) -> bytes:
        """Read a slot. Raise `Overloaded` if its data is unreadable or corrupt."""
        data = await self._run_in_thread(slot, lambda file: _read_slot(file, slot))
        if data is None:
            raise Overloaded("memory for bodies")
        return data

    def free(self, slot: SpoolSlot) -> None:
        """Release a slot. The file is deleted when no slot is in use."""
        slot.ref_count -= 1
        if slot.ref_count:
            return
        self._free_slots.append(slot.number)
        if len(self._free_slots) == SLOTS_MAX and self._file is not None:
            file, self._file = self._file, None
            self._in_thread(file.close).addErrback(lambda _: None)

    def _run_in_thread[T](self, slot: SpoolSlot, call: Callable[[int], T]) -> Deferred[T]:
        """Run `call(fd)` in a thread, holding the slot until it returns, even if cancelled.

        Otherwise a late write could overwrite another upload's data.
        """
        assert self._file is not None
        fd = self._file.fileno()
        result: Deferred[T] = Deferred()

        def finish(outcome: T | Failure) -> None:
            self.free(slot)
            result.callback(outcome)

        slot.ref_count += 1
        self._in_thread(lambda: call(fd)).addBoth(finish)
        return result


def _apply_cipher(slot: SpoolSlot, offset: int, data: bytes) -> bytes:
    """Encrypt or decrypt with AES in counter mode. A key is used once, so it needs no nonce."""
    block_number, skipped_bytes = divmod(offset, BLOCK_BYTES)
    mode = modes.CTR(block_number.to_bytes(BLOCK_BYTES))
    encryptor = Cipher(algorithms.AES(slot.key), mode).encryptor()
    encryptor.update(bytes(skipped_bytes))
    return encryptor.update(data)


def _write_slot(fd: int, slot: SpoolSlot, pieces: Sequence[bytes], spare_bytes: int) -> None:
    disk = os.fstatvfs(fd)
    if disk.f_bavail * disk.f_frsize < spare_bytes + SLOT_BYTES:
        raise OSError("The disk is nearly full.")
    data = _apply_cipher(slot, slot.size, b"".join(pieces))
    if os.pwrite(fd, data, slot.number * SLOT_BYTES + slot.size) < len(data):
        raise OSError("The disk is full.")
    slot.size += len(data)
    slot.hasher.update(data)


def _read_slot(fd: int, slot: SpoolSlot) -> bytes | None:
    try:
        data = os.pread(fd, slot.size, slot.number * SLOT_BYTES)
    except OSError:
        return None
    return _apply_cipher(slot, 0, data) if blake3(data).digest() == slot.hasher.digest() else None
