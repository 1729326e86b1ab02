"""Atomic, durable replacement of a file: after a crash it has either its old or its new content.

The steps are: write a temporary file, sync it, rename it, and sync the directory. Neither sync
implies the other (Pillai et al., "All file systems are not created equal", 2014).
"""

import errno
import os
import re
import sys
from contextlib import suppress

AnyPath = str | os.PathLike[str]


def replace_file(
    path: AnyPath,
    data: bytes,
    *,
    mode: int | None = 0o600,
    owner_of: AnyPath | None = None,
    temporary_dir: AnyPath | None = None,
    sync_parent: bool = True,
) -> None:
    """Create or replace a file atomically, and return when it is on disk.

    `mode` gives the exact permissions; None leaves them to the umask. A file written by root gets
    the owner of `owner_of`. `temporary_dir` must be on the same file system. A caller that writes
    many files can turn off `sync_parent`, and must then call `sync_directory` itself.

    Of concurrent writers, the last one wins. Raise an `OSError` that names `path` on failure.
    """
    parent, name = os.path.split(os.path.abspath(path))
    temporary_path = os.path.join(
        temporary_dir or parent, f".{name[:40]}.{os.urandom(6).hex()}.new"
    )
    try:
        _write_new_file(temporary_path, data, mode, owner_of)
        os.replace(temporary_path, path)
        if sync_parent:
            sync_directory(parent, if_supported=True)
    except BaseException as error:
        with suppress(OSError):
            os.unlink(temporary_path)
        if isinstance(error, OSError):
            raise OSError(error.errno, error.strerror, os.fspath(path)) from error
        raise


def is_leftover_temp_file(name: str) -> bool:
    """Return True for the name of a temporary file that a crash in `replace_file` leaves behind."""
    return re.fullmatch(r"\..+\.[0-9a-f]{12}\.new", name) is not None


def sync_directory(path: AnyPath, *, if_supported: bool = False) -> None:
    """Make the names in a directory durable. Some network file systems do not support this."""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    except OSError as error:
        if not (if_supported and error.errno == errno.EINVAL):
            raise
    finally:
        os.close(fd)


def chown_like(reference: AnyPath, path: AnyPath) -> None:
    """If running as root, chown `path` to the owner of `reference`, the user that runs the node."""
    if os.geteuid() == 0:
        owner = os.stat(reference)
        with suppress(OSError):  # Not every file system has owners.
            os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)


def _write_new_file(path: str, data: bytes, mode: int | None, owner_of: AnyPath | None) -> None:
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o666 if mode is None else mode)
    with open(fd, "wb") as file:
        if mode is not None:
            with suppress(OSError):  # Not every file system has permissions.
                os.fchmod(fd, mode)
        if owner_of is not None:
            chown_like(owner_of, path)
        file.write(data)
        file.flush()
        os.fsync(fd)
        if sys.platform != "darwin" and hasattr(os, "posix_fadvise"):
            # A later verification of the file must read the disk, not the page cache.
            os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
