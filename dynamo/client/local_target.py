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
from dynamo.text.phrases import escape_control_chars

_FOLDER_FLAGS = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
_PATH_CONFLICT_ERRNOS = (errno.EISDIR, errno.ENOTDIR, errno.ENOTEMPTY, errno.EEXIST, errno.ELOOP)


class DownloadSink(Protocol):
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
        self._has_written = False

    def write(self, block: bytes) -> None:
        self._has_written = True
        with _translate_disk_errors():
            self._stream.write(block)

    def restart(self) -> None:
        if self._has_written:
            raise Failure(
                "The file was overwritten during the copy. Discard the output and try again."
            )

    def finish(self) -> None:
        with _translate_disk_errors():
            self._stream.flush()


class DownloadDirectory:
    """A download directory. As a context manager, it removes incomplete files on exit."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._lock = Lock()
        self._is_closed = False
        self._drafts: set[_PartialFile] = set()
        try:
            os.makedirs(path or ".", exist_ok=True)
            self._folder_fd = os.open(path or ".", _FOLDER_FLAGS)
        except OSError as error:
            raise Failure(
                f"The directory {escape_control_chars(path)} cannot be used: {error.strerror}."
            ) from None

    def __enter__(self) -> DownloadDirectory:
        return self

    def __exit__(self, *_: object) -> None:
        with self._lock:
            self._is_closed = True
            for draft in self._drafts:
                draft.remove()
        os.close(self._folder_fd)

    def begin_file(self, name: str) -> _PartialFile:
        """Start a new file at the relative path `name`, creating its parent directories.

        Raise `Failure` if the path is invalid or would escape this directory.
        """
        *folders, file_name = name.split("/")
        if any(part in ("", ".", "..") for part in (*folders, file_name)):
            raise Failure(
                "This name is not a valid local path. Copy the file separately under another name."
            )
        folder_fd = os.dup(self._folder_fd)
        try:
            for part in folders:
                parent_fd, folder_fd = folder_fd, _open_subfolder(folder_fd, part)
                os.close(parent_fd)
            draft = _PartialFile(folder_fd, file_name)
        except OSError as error:
            os.close(folder_fd)
            raise _disk_failure(error) from None
        with self._lock:
            self._drafts.add(draft)
        return draft

    def end_file(self, draft: _PartialFile, *, complete: bool) -> None:
        """Rename a complete file into place, or remove an incomplete one."""
        try:
            with self._lock:
                self._drafts.discard(draft)
                if complete and not self._is_closed:
                    draft.publish()
                else:
                    draft.remove()
        finally:
            draft.close()


class _PartialFile:
    """A temporary file in the directory with the descriptor `folder_fd`."""

    def __init__(self, folder_fd: int, name: str) -> None:
        self._folder_fd = folder_fd
        self._name = name
        self._temp_name = f".dynamo-{secrets.token_hex(6)}.part"
        mode = self._existing_mode()
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
        self._fd = os.open(self._temp_name, flags, mode or 0o666, dir_fd=folder_fd)
        if mode is not None:
            os.fchmod(self._fd, mode)

    def write(self, block: bytes) -> None:
        remainder = memoryview(block)
        with _translate_disk_errors():
            while remainder:
                remainder = remainder[os.write(self._fd, remainder) :]

    def restart(self) -> None:
        os.ftruncate(self._fd, 0)
        os.lseek(self._fd, 0, os.SEEK_SET)

    def finish(self) -> None:
        """Do nothing. `DownloadDirectory.end_file` publishes the file."""

    def publish(self) -> None:
        """Rename the temporary file into place, replacing any existing file."""
        try:
            os.replace(
                self._temp_name, self._name, src_dir_fd=self._folder_fd, dst_dir_fd=self._folder_fd
            )
        except OSError as error:
            self.remove()
            raise _disk_failure(error) from None

    def remove(self) -> None:
        with suppress(OSError):
            os.unlink(self._temp_name, dir_fd=self._folder_fd)

    def close(self) -> None:
        os.close(self._fd)
        os.close(self._folder_fd)

    def _existing_mode(self) -> int | None:
        """Return the permissions of the file that will be replaced, or None if there is none."""
        try:
            status = os.stat(self._name, dir_fd=self._folder_fd, follow_symlinks=False)
        except FileNotFoundError:
            return None
        return stat.S_IMODE(status.st_mode) if stat.S_ISREG(status.st_mode) else None


def _open_subfolder(folder_fd: int, name: str) -> int:
    """Open the subdirectory `name`, creating it if needed, and return its descriptor."""
    with suppress(FileExistsError):
        os.mkdir(name, dir_fd=folder_fd)
    return os.open(name, _FOLDER_FLAGS | os.O_NOFOLLOW, dir_fd=folder_fd)


@contextmanager
def _translate_disk_errors() -> Iterator[None]:
    """Convert disk errors to `Failure`. A broken pipe propagates unchanged."""
    try:
        yield
    except BrokenPipeError:
        raise
    except OSError as error:
        raise _disk_failure(error) from None


def _disk_failure(error: OSError) -> Failure:
    if error.errno in _PATH_CONFLICT_ERRNOS:
        return Failure("An existing file, directory or symbolic link conflicts with this path.")
    ends_all = error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EROFS)
    return Failure(f"The file cannot be written: {error.strerror}.", ends_all=ends_all)
