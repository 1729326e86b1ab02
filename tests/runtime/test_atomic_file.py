"""A replaced file has its old or its new content, whichever step fails."""

import errno
import os

import pytest

from dynamo.common.atomic_file import replace_file


def test_the_content_is_synced_before_the_rename_and_the_directory_after(tmp_path, monkeypatch):
    file, synced = tmp_path / "file", []
    file.write_bytes(b"old")
    monkeypatch.setattr(os, "fsync", lambda fd: synced.append((os.fstat(fd), file.read_bytes())))
    replace_file(file, b"newer")
    (content, before), (directory, after) = synced
    assert (content.st_ino, content.st_size, before) == (file.stat().st_ino, 5, b"old")
    assert (directory.st_ino, after) == (tmp_path.stat().st_ino, b"newer")
    assert file.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("step", ["fsync", "replace"])
def test_a_failure_keeps_the_old_content_and_leaves_no_temporary_file(tmp_path, monkeypatch, step):
    def fail(*_):
        raise OSError(errno.ENOSPC, "No space left")

    file = tmp_path / "file"
    file.write_bytes(b"old")
    monkeypatch.setattr(os, step, fail)
    with pytest.raises(OSError, match="No space") as caught:
        replace_file(file, b"new")
    assert (caught.value.errno, caught.value.filename) == (errno.ENOSPC, str(file))
    assert [each.read_bytes() for each in tmp_path.iterdir()] == [b"old"]
