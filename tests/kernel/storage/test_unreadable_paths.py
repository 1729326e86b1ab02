"""A path that cannot be examined does not count as absent, so nothing is created or erased."""

from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from dynamo.common import paths
from dynamo.config import ConfigError
from dynamo.config.first_start import prepare_secrets
from dynamo.config.verbatim import VERBATIM_FILE, needs_legacy_parsing
from dynamo.errors import DynamoError
from dynamo.features.disks.retired_disk import find_retired_disks
from dynamo.features.multicore import directories
from dynamo.features.multicore.directory_marker import OTHER_PARTS
from dynamo.kernel.storage.disk.quarantine import DAMAGED_PREFIX, LOST_FILES, QUARANTINE, UNCLAIMED
from dynamo.node import open_data_directory
from tests.kernel.storage.test_directory_opening import config_of

LOOP = "symbolic links"


def make_unreadable(path: Path) -> Path:
    """Make a link to itself. Unlike a missing permission, that also stops root."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.symlink_to(path.name)
    return path


@pytest.mark.parametrize("check", [paths.exists, paths.is_dir, paths.is_file, paths.has_entries])
def test_only_a_missing_path_is_absent(tmp_path: Path, check: Callable[..., Any]) -> None:
    (tmp_path / "file").touch()
    assert check(tmp_path / "file" if check is paths.is_file else tmp_path)
    for name in ("missing", "file/below", "\0"):
        assert not check(tmp_path / name, if_unknown=True)
    path = make_unreadable(tmp_path / "loop")
    assert check(path, if_unknown=True)
    assert not check(path, if_unknown=False)
    with pytest.raises(OSError, match=LOOP):
        check(path)


@pytest.mark.parametrize("part", ["chunks/label", "chunks/7f", f"process-2/{OTHER_PARTS}"])
def test_no_store_is_created_beside_a_trace_of_another(tmp_path: Path, part: str) -> None:
    config = config_of(tmp_path / "n1", "n1")
    make_unreadable(config.node.data_dir / part)
    with pytest.raises((OSError, DynamoError), match=f"{LOOP}|has no store"):
        open_data_directory(config, Mock(seconds=lambda: 0.0))
    assert not (config.node.data_dir / "store").exists()


@pytest.mark.parametrize("part", ["store", "chunks"])
def test_no_secret_is_generated(tmp_path: Path, part: str) -> None:
    config = config_of(tmp_path / "n1", "n1")
    make_unreadable(config.node.data_dir / part)
    with pytest.raises(OSError, match=LOOP):
        prepare_secrets(config, Mock(side_effect=AssertionError))


@pytest.mark.parametrize(
    "part",
    [
        "store",
        f"store/{DAMAGED_PREFIX}1/{LOST_FILES}",
        f"chunks/{UNCLAIMED}",
        f"chunks/{QUARANTINE}",
    ],
)
def test_a_directory_that_may_have_quarantined_data_is_not_erased(
    tmp_path: Path, part: str
) -> None:
    path = make_unreadable(tmp_path / part)
    with pytest.raises(OSError, match=LOOP):
        directories.delete(tmp_path)
    assert path.is_symlink()


def test_a_process_with_an_unreadable_store_is_not_forgotten(tmp_path: Path) -> None:
    make_unreadable(tmp_path / "process-2/store")
    assert directories.find_used_indexes(tmp_path) == {1}


def test_a_salvage_does_not_silently_skip_a_directory(tmp_path: Path) -> None:
    make_unreadable(tmp_path / "process-2")
    with pytest.raises(OSError, match=LOOP):
        find_retired_disks(tmp_path)


def test_an_unreadable_list_of_verbatim_settings_does_not_change_a_secret(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / VERBATIM_FILE).touch()
    monkeypatch.setattr(Path, "read_text", Mock(side_effect=PermissionError))
    with pytest.raises(ConfigError, match="cannot be read"):
        needs_legacy_parsing(tmp_path, "cluster.secret")
