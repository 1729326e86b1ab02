"""Tests that copies out of the store stay in their folder, and are never there by half."""

import os
import stat
from contextlib import ExitStack, closing
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from dynamo.cli.support.local_target import DownloadDirectory
from dynamo.client.failure import Failure
from tests.cli.conftest import _own_environment

__all__ = ["_own_environment"]

PARTS = st.sampled_from(
    ["a", "b", "", ".", "..", "link", "x" * 300, "\n", "-", "~", "ä", "\\", " "]
)


def store(folder: DownloadDirectory, name: str, data: bytes = b"new") -> None:
    """Write a whole file."""
    with folder.open_file(name) as sink:
        sink.write(data)


@given(st.lists(st.lists(PARTS, min_size=1, max_size=5).map("/".join), max_size=8))
@example(["../x"])
@example(["/etc/passwd"])
@example(["link/x"])
@example(["a", "a/b"])
@example(["a/b", "a"])
@pytest.mark.long
def test_no_key_escapes_the_target_directory(names: list[str]) -> None:
    """Each name is either a file at exactly that place, or refused."""
    with TemporaryDirectory() as above:
        outside, inside = Path(above, "outside"), Path(above, "inside")
        outside.mkdir()
        inside.mkdir()
        (inside / "link").symlink_to(outside)
        stored = {}
        with closing(DownloadDirectory(str(inside))) as folder:
            for number, name in enumerate(names):
                data = str(number).encode()
                try:
                    store(folder, name, data)
                except Failure:
                    continue
                stored[name] = data
        assert sorted(os.listdir(above)) == ["inside", "outside"]
        assert os.listdir(outside) == []
        files = [path for path in inside.rglob("*") if path.is_file()]
        assert {str(path.relative_to(inside)): path.read_bytes() for path in files} == stored


def test_a_file_and_a_directory_of_one_name_are_explained(tmp_path: Path) -> None:
    with closing(DownloadDirectory(str(tmp_path))) as folder:
        store(folder, "a")
        with pytest.raises(Failure, match="conflicts with this path"):
            store(folder, "a/b")
        store(folder, "c/d")
        with pytest.raises(Failure, match="conflicts with this path"):
            store(folder, "c")
    assert (tmp_path / "a").read_bytes() == (tmp_path / "c" / "d").read_bytes() == b"new"


def test_an_unfinished_file_leaves_nothing() -> None:
    Path("a").write_bytes(b"old")
    scope = ExitStack()
    with closing(DownloadDirectory(".")) as folder:
        scope.enter_context(folder.open_file("a")).write(b"ne")
        assert Path("a").read_bytes() == b"old"
    # A thread may go on for a moment after the command was interrupted.
    with pytest.raises(Failure):
        scope.close()
    assert os.listdir() == ["a"]
    assert Path("a").read_bytes() == b"old"


def test_a_replaced_file_keeps_its_permissions(tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    secret.write_bytes(b"old")
    secret.chmod(0o600)
    with closing(DownloadDirectory(str(tmp_path))) as folder:
        store(folder, "secret")
        store(folder, "other")
    assert stat.S_IMODE(secret.stat().st_mode) == 0o600
    umask = os.umask(0)
    os.umask(umask)
    assert stat.S_IMODE((tmp_path / "other").stat().st_mode) == 0o666 & ~umask


def test_handles_are_released(tmp_path: Path) -> None:
    before = len(os.listdir("/dev/fd"))
    with closing(DownloadDirectory(str(tmp_path))) as folder:
        for name in ("a/b/c", "a", "../x", "a/b/c/d", "x" * 300):
            try:
                store(folder, name)
            except Failure:
                continue
    assert len(os.listdir("/dev/fd")) == before
