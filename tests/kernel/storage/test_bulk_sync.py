"""Tests of when `syncfs` is used, and that its errors are reported."""

import errno
import io
import os
from types import SimpleNamespace

import pytest

from dynamo.kernel.storage.disk import bulk_sync
from dynamo.kernel.storage.disk.files import XFS


def fake_proc(monkeypatch, content: str | bytes | None) -> None:
    def read(path, *_, **__):
        if content is None:
            raise FileNotFoundError(path)
        return io.StringIO(content) if isinstance(content, str) else io.BytesIO(content)

    monkeypatch.setattr(bulk_sync, "open", read, raising=False)


@pytest.mark.needs("linux")
def test_an_error_of_the_system_call_is_raised(monkeypatch) -> None:
    monkeypatch.setattr(os, "utime", lambda handle: None)
    with pytest.raises(OSError, match=os.strerror(errno.EBADF)):
        bulk_sync.syncfs(-1)


def test_a_file_system_that_rejects_changes_after_the_sync_is_an_error(monkeypatch) -> None:
    monkeypatch.setattr(bulk_sync, "_libc", SimpleNamespace(syncfs=lambda handle: 0))
    with pytest.raises(OSError, match=os.strerror(errno.EBADF)):
        bulk_sync.syncfs(2**30)


@pytest.mark.parametrize(
    ("release", "signature", "is_reliable"),
    [
        ("5.14.0-70.el9.x86_64", None, False),
        ("5.15.35", None, False),
        ("5.15.36-lts", None, True),
        ("5.15.0-25-generic", "Ubuntu 5.15.0-25.25-generic 5.15.30\n", False),
        ("5.15.0-91-generic", "Ubuntu 5.15.0-91.101-generic 5.15.131\n", True),
        ("5.16.20", None, False),
        ("5.17.0", None, True),
        ("6.1.0-18-amd64", None, True),
    ],
)
def test_syncfs_needs_a_kernel_that_reports_errors(monkeypatch, release, signature, is_reliable):
    fake_proc(monkeypatch, signature)
    monkeypatch.setattr(os, "uname", lambda: SimpleNamespace(release=release))
    monkeypatch.setattr(bulk_sync, "file_system_type", {"/xfs": XFS}.get)
    assert bulk_sync.has_reliable_syncfs("/xfs") == is_reliable
    assert not bulk_sync.has_reliable_syncfs("/fuse")


@pytest.mark.parametrize(
    ("paths", "dirty_mib", "calls"),
    [(2, 0, 2), (4, 8, 1), (4, 9, 4), (64, 32, 1), (64, 33, 64), (64, None, 64)],
)
def test_the_data_of_other_programs_is_not_written_back(monkeypatch, paths, dirty_mib, calls):
    synced: list[object] = []
    half = 512 * (dirty_mib or 0)
    meminfo = b"Cached: 9 kB\nDirty:  %d kB\nWriteback:  %d kB\n" % (half, half)
    fake_proc(monkeypatch, None if dirty_mib is None else meminfo)
    monkeypatch.setattr(bulk_sync, "has_reliable_syncfs", lambda directory: True)
    monkeypatch.setattr(bulk_sync, "syncfs", synced.append)
    monkeypatch.setattr(bulk_sync, "sync_path", synced.append)
    mount_point = "/dev"  # Other programs may write below one, too.
    bulk_sync.BulkFileSyncer(mount_point).sync(["file"] * paths)
    assert len(synced) == calls
