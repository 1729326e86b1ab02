"""Local files and streams as download targets.

A file is written under a temporary name and renamed when complete. Keys are untrusted: neither a
key such as `../x` nor an existing symbolic link may lead outside the target directory.

A download locks its temporary file. One without a lock is thus that of a killed command.
"""

import errno
import fcntl
import os
import re
import secrets
import stat
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from threading import Lock
from typing import BinaryIO, Protocol

from dynamo.client.download import RESTARTS_MAX, Download, FileReplaced, overwritten_error
from dynamo.client.failure import Failure
from dynamo.client.node_client import NodeClient
from dynamo.client.paths import StoredPath
from dynamo.client.upload_source import ProgressCallback
from dynamo.common.paths import is_dir

_SAFE_NAME_BYTES = 128
_TEMP_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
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


class _StreamSink:
    def __init__(self, stream: BinaryIO) -> None:
        self._stream = stream
        self._has_written = False

    def write(self, block: bytes) -> None:
        self._has_written = True
        self._stream.write(block)

    def restart(self) -> None:
        if self._has_written:
            raise Failure(
                "The file was overwritten during the copy. Discard the output and try again."
            )


class _FileSink:
    def __init__(self, fd: int) -> None:
        self._fd = fd

    def write(self, block: bytes) -> None:
        remainder = memoryview(block)
        with _translate_disk_errors():
            while remainder:
                remainder = remainder[os.write(self._fd, remainder) :]

    def restart(self) -> None:
        os.ftruncate(self._fd, 0)
        os.lseek(self._fd, 0, os.SEEK_SET)


class DownloadDirectory:
    """A download directory. Closing it removes the incomplete files of all threads."""

    def __init__(self, path: str, *, replaces: bool = True) -> None:
        self.path = path
        self._replaces = replaces
        self._lock = Lock()
        self._is_closed = False
        self._temp_files: dict[str, int] = {}
        """The descriptor of each one's directory."""

        self._cleaned_folders: set[tuple[str, ...]] = set()
        try:
            os.makedirs(path or ".", exist_ok=True)
            self._folder_fd = os.open(path or ".", _FOLDER_FLAGS)
        except OSError as error:
            raise Failure(t"The directory {path} cannot be used: {error.strerror}.") from None

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
        for temp_name in list(self._temp_files):
            self._remove(temp_name)
        os.close(self._folder_fd)

    @contextmanager
    def open_file(self, path: str) -> Iterator[DownloadSink]:
        """Write a file and its parents. Raise `Failure` if the path would escape this directory."""
        *folders, name = _split_name(path)
        with _translate_disk_errors(), ExitStack() as scope:
            folder_fd = self._open_folder(scope, folders)
            mode = _find_mode(folder_fd, name)
            temp_name, fd = self._create_temp_file(scope, folder_fd, mode or 0o666)
            if mode is not None:
                os.fchmod(fd, mode)
            yield _FileSink(fd)
            if self._replaces or not _link(folder_fd, temp_name, name):
                os.replace(temp_name, name, src_dir_fd=folder_fd, dst_dir_fd=folder_fd)
                self._temp_files.pop(temp_name, None)

    def _open_folder(self, scope: ExitStack, names: list[str]) -> int:
        folder_fd = _open_subfolder(self._folder_fd, names[0] if names else ".")
        scope.callback(lambda: os.close(folder_fd))
        for name in names[1:]:
            parent_fd, folder_fd = folder_fd, _open_subfolder(folder_fd, name)
            os.close(parent_fd)
        if tuple(names) not in self._cleaned_folders:
            self._cleaned_folders.add(tuple(names))
            _remove_abandoned_files(folder_fd)
        return folder_fd

    def _create_temp_file(self, scope: ExitStack, folder_fd: int, mode: int) -> tuple[str, int]:
        for _ in range(RESTARTS_MAX):
            name = f".dynamo-{secrets.token_hex(6)}.part"
            with self._lock:
                if self._is_closed:
                    break
                self._temp_files[name] = folder_fd
                scope.callback(self._remove, name)
                fd = os.open(name, _TEMP_FLAGS, mode, dir_fd=folder_fd)
            scope.callback(os.close, fd)
            with suppress(OSError):  # Without locks, no command removes the file either.
                fcntl.flock(fd, fcntl.LOCK_EX)
            if os.fstat(fd).st_nlink:  # Another command may have come before the lock.
                return name, fd
        raise Failure("The download was interrupted.")

    def _remove(self, temp_name: str) -> None:
        if temp_name in self._temp_files:
            with self._lock, suppress(KeyError, OSError):
                os.unlink(temp_name, dir_fd=self._temp_files.pop(temp_name))


def _link(folder_fd: int, temp_name: str, name: str) -> bool:
    """Take the name only if it is free. Return False if the file system has no hard links."""
    try:
        os.link(temp_name, name, src_dir_fd=folder_fd, dst_dir_fd=folder_fd)
    except OSError as error:
        if error.errno == errno.EEXIST or _find_mode(folder_fd, name) is not None:
            raise Failure("The file exists.", code="file_exists") from None
        return False
    return True


def _find_mode(folder_fd: int, name: str) -> int | None:
    """Return the permissions of the file that will be replaced, or None if there is none."""
    with suppress(FileNotFoundError):
        mode = os.stat(name, dir_fd=folder_fd, follow_symlinks=False).st_mode
        return stat.S_IMODE(mode) if stat.S_ISREG(mode) else None
    return None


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
        if error.errno in _PATH_CONFLICT_ERRNOS:
            raise Failure(_PATH_CONFLICT) from None
        ends_all = error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EROFS)
        raise Failure(t"The file cannot be written: {error.strerror}.", ends_all=ends_all) from None


@contextmanager
def open_stream(path: str) -> Iterator[DownloadSink]:
    """Write to a pipe or a device, or for `-` to the standard output."""
    with _translate_disk_errors(), ExitStack() as scope:
        stream = sys.stdout.buffer if path == "-" else scope.enter_context(open(path, "wb"))
        yield _StreamSink(stream)
        stream.flush()
