"""Lets a chunk wait for the space of a compaction that gives way to uploads.

Such a compaction locks the directory of its copy, and abandons the copy once uploads have less than
`UPLOAD_ROOM_BYTES` left. The lock shows that to all processes on the disk, and ends with a crash.
"""

import fcntl
import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import attrs
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from dynamo.kernel.storage.disk.engine import COMMIT_ROOM_BYTES
from dynamo.runtime.worker_threads import Executor

POLL_S = 0.05
WAIT_MAX_S = 5.0


class SpaceHeld(Exception):
    """A chunk needs space that an optional copy is about to give up."""


def lock_copy(folder: Path) -> int:
    """Mark a copy as one that gives way, until the returned descriptor is closed."""
    fd = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    with suppress(OSError):  # Some network file systems lock files only.
        fcntl.flock(fd, fcntl.LOCK_EX)
    return fd


@attrs.define(eq=False, repr=False)
class OptionalCopies:
    """The directories in which this process and the others of its host make their copies."""

    _copy_dirs: Sequence[Path]
    _clock: IReactorTime

    def check_space(self, chunks_dir: str, remaining_bytes: int) -> None:
        """Raise `SpaceHeld` if a chunk that leaves `remaining_bytes` should wait. Blocks."""
        if remaining_bytes < COMMIT_ROOM_BYTES and any(
            _is_locked(folder, chunks_dir) for folder in self._copy_dirs
        ):
            raise SpaceHeld

    async def run_write[T](self, run: Executor, write: Callable[[bool], T]) -> T:
        """Run `write(may_wait)`, and repeat it while it raises `SpaceHeld`."""
        deadline = self._clock.seconds() + WAIT_MAX_S
        while True:
            with suppress(SpaceHeld):
                return await run(partial(write, self._clock.seconds() < deadline))
            await deferLater(self._clock, POLL_S)


def _is_locked(folder: Path, chunks_dir: str) -> bool:
    try:
        fd = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            if os.fstat(fd).st_dev == os.stat(chunks_dir).st_dev:
                fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
        finally:
            os.close(fd)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False
