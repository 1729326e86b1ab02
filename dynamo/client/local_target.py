"""Local files and streams as download targets.

A file is written under a temporary name and renamed when complete. Keys are untrusted: neither a
key such as `../x` nor an existing symbolic link may lead outside the target directory.
"""

from __future__ import annotations

import errno
import os
import secrets
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from threading import Lock
from typing import BinaryIO, Protocol

from dynamo.client.failure import Failure
from dynamo.text.phrases import printable

_FOLDER = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
_CLASH = (errno.EISDIR, errno.ENOTDIR, errno.ENOTEMPTY, errno.EEXIST, errno.ELOOP)


class Sink(Protocol):
    """The destination of one download."""

    def write(self, block: bytes) -> None:
        """Append bytes, or raise `Failure`."""

    def restart(self) -> None:
        """Discard everything written so far."""

    def finish(self) -> None:
        """Complete the download."""


class StreamSink:
    """A sink that writes to a pipe, a device or the terminal."""

    def __init__(self, stream: BinaryIO) -> None:
        self._stream = stream
        self._began = False

    def write(self, block: bytes) -> None:
        self._began = True
        with _writing():
            self._stream.write(block)

    def restart(self) -> None:
        if self._began:
            raise Failure(
                "The file was overwritten during the copy. Discard the output and try again."
            )

    def finish(self) -> None:
        with _writing():
            self._stream.flush()


class TargetFolder:
    """A download directory. As a context manager, it removes incomplete files on exit."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._lock = Lock()
        self._closed = False
        self._drafts: set[_Draft] = set()
        try:
            os.makedirs(path or ".", exist_ok=True)
            self._handle = os.open(path or ".", _FOLDER)
        except OSError as error:
            raise Failure(
                f"The directory {printable(path)} cannot be used: {error.strerror}."
            ) from None

    def __enter__(self) -> TargetFolder:
        return self

    def __exit__(self, *_: object) -> None:
        with self._lock:
            self._closed = True
            for draft in self._drafts:
                draft.remove()
        os.close(self._handle)

    def begin(self, name: str) -> _Draft:
        """Start a new file at the relative path `name`, creating its parent directories.

        Raise `Failure` if the path is invalid or would escape this directory.
        """
        *folders, file_name = name.split("/")
        if any(part in ("", ".", "..") for part in (*folders, file_name)):
            raise Failure(
                "This name is not a valid local path. Copy the file separately under another name."
            )
        folder_fd = os.dup(self._handle)
        try:
            for part in folders:
                parent_fd, folder_fd = folder_fd, _enter(folder_fd, part)
                os.close(parent_fd)
            draft = _Draft(folder_fd, file_name)
        except OSError as error:
            os.close(folder_fd)
            raise _failure(error) from None
        with self._lock:
            self._drafts.add(draft)
        return draft

    def end(self, draft: _Draft, *, complete: bool) -> None:
        """Rename a complete file into place, or remove an incomplete one."""
        try:
            with self._lock:
                self._drafts.discard(draft)
                if complete and not self._closed:
                    draft.publish()
                else:
                    draft.remove()
        finally:
            draft.close()


class _Draft:
    """A temporary file in the directory with the descriptor `folder_fd`."""

    def __init__(self, folder_fd: int, name: str) -> None:
        self._folder = folder_fd
        self._name = name
        self._draft = f".dynamo-{secrets.token_hex(6)}.part"
        mode = self._mode()
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
        self._file = os.open(self._draft, flags, mode or 0o666, dir_fd=folder_fd)
        if mode is not None:
            os.fchmod(self._file, mode)

    def write(self, block: bytes) -> None:
        remainder = memoryview(block)
        with _writing():
            while remainder:
                remainder = remainder[os.write(self._file, remainder) :]

    def restart(self) -> None:
        os.ftruncate(self._file, 0)
        os.lseek(self._file, 0, os.SEEK_SET)

    def finish(self) -> None:
        """Do nothing. `TargetFolder.end` publishes the file."""

    def publish(self) -> None:
        """Rename the temporary file into place, replacing any existing file."""
        try:
            os.replace(self._draft, self._name, src_dir_fd=self._folder, dst_dir_fd=self._folder)
        except OSError as error:
            self.remove()
            raise _failure(error) from None

    def remove(self) -> None:
        with suppress(OSError):
            os.unlink(self._draft, dir_fd=self._folder)

    def close(self) -> None:
        os.close(self._file)
        os.close(self._folder)

    def _mode(self) -> int | None:
        """Return the permissions of the file that will be replaced, or None if there is none."""
        try:
            status = os.stat(self._name, dir_fd=self._folder, follow_symlinks=False)
        except FileNotFoundError:
            return None
        return stat.S_IMODE(status.st_mode) if stat.S_ISREG(status.st_mode) else None


def _enter(folder_fd: int, name: str) -> int:
    """Open the subdirectory `name`, creating it if needed, and return its descriptor."""
    with suppress(FileExistsError):
        os.mkdir(name, dir_fd=folder_fd)
    return os.open(name, _FOLDER | os.O_NOFOLLOW, dir_fd=folder_fd)


@contextmanager
def _writing() -> Iterator[None]:
    """Convert disk errors to `Failure`. A broken pipe propagates unchanged."""
    try:
        yield
    except BrokenPipeError:
        raise
    except OSError as error:
        raise _failure(error) from None


def _failure(error: OSError) -> Failure:
    if error.errno in _CLASH:
        return Failure("An existing file, directory or symbolic link conflicts with this path.")
    ends_all = error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EROFS)
    return Failure(f"The file cannot be written: {error.strerror}.", ends_all=ends_all)
