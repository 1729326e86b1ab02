"""Local files and streams as download targets.

A file is written under a temporary name and renamed when complete. Keys are untrusted: neither a
key such as `../x` nor an existing symbolic link may lead outside the target directory.

A download locks its temporary file. One without a lock is thus that of a killed command.
"""

from __future__ import annotations

import errno
import fcntl
import os
import re
import secrets
import stat
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from threading import Lock
from typing import BinaryIO, Protocol

from dynamo.client.download import RESTARTS_MAX, Download, FileReplaced, overwritten_error
from dynamo.client.failure import Failure
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import StoredPath
from dynamo.client.upload_source import ProgressCallback
from dynamo.runtime.paths import is_dir
from dynamo.text.phrases import escape_control_chars

_SAFE_NAME_BYTES = 128
_FOLDER_FLAGS = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
_TEMP_NAME = re.compile(r"\.dynamo-[0-9a-f]{12}\.part")
_PATH_CONFLICT = "An existing file, directory or symbolic link conflicts with this path."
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

    def __init__(self, path: str, *, replaces: bool = True) -> None:
        self.path = path
        self._replaces = replaces
        self._lock = Lock()
        self._is_closed = False
        self._drafts: set[_PartialFile] = set()
        self._cleaned_folders: set[str] = set()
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
        *folders, file_name = _split_name(name)
        folder_fd = os.dup(self._folder_fd)
        try:
            for part in folders:
                parent_fd, folder_fd = folder_fd, _open_subfolder(folder_fd, part)
                os.close(parent_fd)
            draft = _PartialFile(folder_fd, file_name)
            with self._lock:
                if self._is_closed:
                    raise OSError(errno.ECANCELED, os.strerror(errno.ECANCELED))
                if (folder := name.removesuffix(file_name)) not in self._cleaned_folders:
                    self._cleaned_folders.add(folder)
                    _remove_abandoned_files(folder_fd)
                self._drafts.add(draft)
                try:
                    draft.create()
                except OSError:
                    self._drafts.discard(draft)
                    draft.remove()
                    raise
        except OSError as error:
            os.close(folder_fd)
            raise _disk_failure(error) from None
        return draft

    def end_file(self, draft: _PartialFile, *, complete: bool) -> None:
        """Rename a complete file into place, or remove an incomplete one."""
        try:
            if complete:
                draft.publish(replaces=self._replaces)
            else:
                draft.remove()
        except BaseException:
            draft.remove()
            raise
        finally:
            with self._lock:
                self._drafts.discard(draft)
            draft.close()


class _PartialFile:
    """A temporary file in the directory with the descriptor `folder_fd`."""

    def __init__(self, folder_fd: int, name: str) -> None:
        self._folder_fd = folder_fd
        self._name = name
        self._temp_name = ""
        self._mode = self._existing_mode()

    def create(self) -> None:
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
        for _ in range(RESTARTS_MAX):
            self._temp_name = f".dynamo-{secrets.token_hex(6)}.part"
            self._fd = os.open(self._temp_name, flags, self._mode or 0o666, dir_fd=self._folder_fd)
            with suppress(OSError):  # Without locks, no command removes the file either.
                fcntl.flock(self._fd, fcntl.LOCK_EX)
            if os.fstat(self._fd).st_nlink:  # Another command may have come before the lock.
                break
            os.close(self._fd)
        else:
            raise OSError(errno.ENOENT, os.strerror(errno.ENOENT))
        if self._mode is not None:
            os.fchmod(self._fd, self._mode)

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

    def publish(self, *, replaces: bool) -> None:
        """Rename the temporary file into place."""
        folder_fd = self._folder_fd
        with _translate_disk_errors():
            if replaces or not self._link():
                os.replace(self._temp_name, self._name, src_dir_fd=folder_fd, dst_dir_fd=folder_fd)
            else:
                self.remove()

    def _link(self) -> bool:
        """Take the name only if it is free. Return False if the file system has no hard links."""
        folder_fd = self._folder_fd
        try:
            os.link(self._temp_name, self._name, src_dir_fd=folder_fd, dst_dir_fd=folder_fd)
        except OSError as error:
            if error.errno == errno.EEXIST or self._existing_mode() is not None:
                raise Failure("The file exists.", code="file_exists") from None
            return False
        return True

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


def download_to_sink(
    source: StoredPath,
    sink: DownloadSink,
    client: NodeClient,
    version: str | None,
    on_progress: ProgressCallback,
) -> None:
    """Download a file into `sink`, restarting if the file is overwritten meanwhile."""
    for _ in range(RESTARTS_MAX):
        received_bytes = 0
        try:
            for block in Download(client, source, version):
                sink.write(block)
                received_bytes += len(block)
                on_progress(received_bytes)
            return
        except FileReplaced:
            sink.restart()
    raise overwritten_error()


def check_download_path(folder: str, name: str) -> None:
    """Raise `Failure` if a `DownloadDirectory` would refuse a name, without creating anything."""
    parts = _split_name(name)
    with _translate_disk_errors(), suppress(FileNotFoundError):
        for part in (part for part in parts if len(os.fsencode(part)) > _SAFE_NAME_BYTES):
            with suppress(FileNotFoundError):  # The file system decides whether it is too long.
                os.lstat(os.path.join(folder if is_dir(folder) else ".", part))
        for depth in range(1, len(parts) + 1):
            is_directory = stat.S_ISDIR(os.lstat(os.path.join(folder, *parts[:depth])).st_mode)
            if is_directory != (depth < len(parts)):
                raise Failure(_PATH_CONFLICT)


def _split_name(name: str) -> list[str]:
    parts = name.split("/")
    if any(part in ("", ".", "..") for part in parts):
        raise Failure(
            "This name is not a valid local path. Copy the file separately under another name."
        )
    return parts


def _open_subfolder(folder_fd: int, name: str) -> int:
    """Open the subdirectory `name`, creating it if needed, and return its descriptor."""
    with suppress(FileNotFoundError):
        return os.open(name, _FOLDER_FLAGS | os.O_NOFOLLOW, dir_fd=folder_fd)
    with suppress(FileExistsError):
        os.mkdir(name, dir_fd=folder_fd)
    return os.open(name, _FOLDER_FLAGS | os.O_NOFOLLOW, dir_fd=folder_fd)


def _remove_abandoned_files(folder_fd: int) -> None:
    for name in filter(_TEMP_NAME.fullmatch, os.listdir(folder_fd)):
        with suppress(OSError), ExitStack() as scope:
            fd = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=folder_fd)
            scope.callback(os.close, fd)
            fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
            os.unlink(name, dir_fd=folder_fd)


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
        return Failure(_PATH_CONFLICT)
    ends_all = error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EROFS)
    return Failure(f"The file cannot be written: {error.strerror}.", ends_all=ends_all)
