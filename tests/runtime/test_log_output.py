"""Logging copes with a log file that is moved, truncated or full, and never stops the node."""

import os
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

from dynamo import log
from dynamo.log import LogFile, LogOutput


@pytest.fixture(autouse=True)
def _forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    """Forget the faults of earlier tests."""
    monkeypatch.setattr(log, "_last_error", "")


@pytest.fixture
def file(tmp_path: Path) -> Iterator[LogFile]:
    made = LogFile(str(tmp_path / "n.log"))
    yield made
    made.close()


def test_a_moved_or_removed_log_file_is_created_again(file: LogFile, tmp_path: Path) -> None:
    """Log rotators move the file, and some send no signal afterwards."""
    file.write("one\n")
    (tmp_path / "n.log").rename(tmp_path / "old")
    file.write("two\n")
    (tmp_path / "n.log").unlink()
    file.write("three\n")
    file.reopen()
    assert stat.S_IMODE((tmp_path / "n.log").stat().st_mode) == 0o600
    assert (tmp_path / "old").read_text() == "one\n"
    assert (tmp_path / "n.log").read_text() == "three\n"


def test_a_truncated_log_file_continues_at_its_beginning(file: LogFile, tmp_path: Path) -> None:
    """Otherwise zeros would fill the place of the old lines (`copytruncate` does this)."""
    file.write("one\n")
    os.truncate(tmp_path / "n.log", 0)
    file.write("two\n")
    assert (tmp_path / "n.log").read_bytes() == b"two\n"


def test_a_log_file_that_is_too_large_is_rotated(
    file: LogFile, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only the last files are kept."""
    monkeypatch.setattr(log, "ROTATE_BYTES", 10)
    monkeypatch.setattr(log, "ROTATED_FILES_MAX", 2)
    for line in ("first\n", "second\n", "third\n", "fourth\n"):
        file.write(line)
    kept = {path.name: path.read_text() for path in tmp_path.iterdir()}
    assert kept == {"n.log": "fourth\n", "n.log.1": "third\n", "n.log.2": "second\n"}


def test_lines_that_cannot_be_written_are_counted(tmp_path: Path) -> None:
    """When the log works again, it first says how many lines are missing."""
    path = tmp_path / "n.log"
    path.symlink_to("/dev/full")
    file = LogFile(str(path))
    file.write("lost\n")
    file.write("lost\n")
    assert log.last_write_error() == "No space left on device"
    path.unlink()
    file.write("kept\n")
    assert log.last_write_error() == ""
    assert path.read_text() == "(2 lines are missing here: No space left on device)\nkept\n"
    file.close()


def test_output_to_a_closed_pipe_does_no_harm() -> None:
    """Python itself writes to standard output once more when it ends, and that has to work too."""
    reading, writing = os.pipe()
    os.close(reading)
    LogOutput(writing).write("lost\n")
    assert os.write(writing, b"more") == 4
    os.close(writing)


@pytest.mark.filterwarnings("error::pytest.PytestUnraisableExceptionWarning")
def test_a_file_that_cannot_be_opened_leaves_no_second_error(tmp_path):
    with pytest.raises(IsADirectoryError):
        LogFile(str(tmp_path))
