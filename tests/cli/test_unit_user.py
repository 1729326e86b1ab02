"""The systemd unit never makes systemd rename a data directory that is a mount point."""

from __future__ import annotations

import pytest
from click.testing import CliRunner

from dynamo.cli.setup import unit


@pytest.mark.parametrize(
    ("found", "has_user", "is_static"),
    [("mount", False, True), ("", True, True), ("", False, False), ("link", True, False)],
)
def test_the_user_suits_the_data_directory(tmp_path, monkeypatch, found, has_user, is_static):
    path = tmp_path / "dynamo"
    monkeypatch.setattr(unit, "DATA_DIR", str(path))
    monkeypatch.setattr(unit, "_has_user", lambda: has_user)
    monkeypatch.setattr(unit, "MOUNT_TABLES", [str(tmp_path / "fstab")])
    if found == "mount":
        (tmp_path / "fstab").write_text(f"/dev/sdb {path} ext4 defaults 0 2\n")
    elif found == "link":
        path.symlink_to("private/dynamo")
    result = CliRunner().invoke(unit.command)
    lines = result.stdout.splitlines()
    assert ("User=dynamo" in lines, "DynamicUser=yes" in lines) == (is_static, not is_static)
    assert "RequiresMountsFor=/var/lib/dynamo" in lines
    assert ("useradd" in result.stderr) == (is_static and not has_user)
