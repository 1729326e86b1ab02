"""Tests which paths a unit is found to protect. tests/deploy has a real systemd."""

from pathlib import Path

import pytest

from dynamo.runtime import systemd_sandbox, systemd_service
from dynamo.runtime.systemd_sandbox import find_protecting_unit

STRICT = "ProtectSystem=strict\nStateDirectory=dynamo\n"


@pytest.fixture
def units(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Let this process belong to a strict dynamo.service, and return the folder of the units."""
    (tmp_path / "cgroup").write_text("0::/system.slice/dynamo.service\n")
    (tmp_path / "mounts").write_text(
        "1 0 8:1 / / ro - ext4 /dev/sda1 rw\n2 1 8:2 / /disks/failed ro - ext4 /dev/sdb ro,data=x\n"
    )
    (tmp_path / "dynamo.service").write_text(STRICT)
    (tmp_path / "dynamo.service.d").mkdir()
    monkeypatch.setattr(systemd_sandbox, "CGROUPS", tmp_path / "cgroup")
    monkeypatch.setattr(systemd_sandbox, "MOUNTS", tmp_path / "mounts")
    monkeypatch.setattr(systemd_sandbox, "UNIT_FOLDERS", [tmp_path])
    monkeypatch.setattr(systemd_sandbox, "_is_mount_read_only", lambda path: True)
    return tmp_path


@pytest.mark.parametrize(
    ("drop_in", "path", "is_protected"),
    [
        ("", "/disks/a", True),
        ("", "/var/lib/dynamo/a", False),
        ("", "/disks/failed/a", False),
        ("ReadWritePaths=/disks", "/disks/a", False),
        ("ReadWritePaths=/disks/a", "/disks/ab", True),
        ('ReadWritePaths = /x \\\n  "-/disks/my 5%%"', "/disks/my 5%", False),
        ("# ReadWritePaths=/disks", "/disks/a", True),
        ("ReadWritePaths=/disks\nReadWritePaths=", "/disks/a", True),
        ("ReadWritePaths=/disks/%i", "/disks/a", False),
        ("ReadWritePaths='/unclosed", "/disks/a", False),
        ("BindPaths=/x:/disks:rbind", "/disks/a", False),
        ("ProtectSystem=full", "/disks/a", False),
        ("ProtectSystem=full", "/etc/dynamo/data", True),
        ("ProtectSystem=full\nProtectHome=read-only", "/home/disk", True),
        ("ProtectSystem=\nDynamicUser=yes", "/disks/a", True),
    ],
)
def test_a_path_is_protected_unless_a_setting_exempts_it(units, drop_in, path, is_protected):
    (units / "dynamo.service.d/override.conf").write_text(f"[Service]\n{drop_in}\n")
    assert find_protecting_unit(path) == ("dynamo.service" if is_protected else "")


@pytest.mark.parametrize(
    ("cgroup", "unit"),
    [
        ("/user.slice/session-1.scope", ""),
        ("/system.slice/other.service", ""),
        ("/system.slice/system-store.slice/store@a.service", "store@a.service"),
    ],
)
def test_only_the_unit_of_this_process_counts(units: Path, cgroup: str, unit: str) -> None:
    (units / "store@.service").write_text(STRICT)
    (units / "cgroup").write_text(f"0::{cgroup}\n")
    assert find_protecting_unit("/disks/a") == unit


def test_settings_without_an_effect_protect_nothing(units, monkeypatch) -> None:
    monkeypatch.setattr(systemd_sandbox, "_is_mount_read_only", lambda path: False)
    assert find_protecting_unit("/disks/a") == ""


def test_commands_get_the_variables_of_the_service_only_for_its_configuration(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "unit").write_text("ExecStart=twistd dynamo --conf /srv/node.yaml\n")
    (tmp_path / "variables").write_text("# A=0\nB=a b#c \nC='d\\e'\nD=\"f g\"\nE=\nF=file\n")
    monkeypatch.setattr(systemd_service, "UNIT_FILE", str(tmp_path / "unit"))
    monkeypatch.setattr(systemd_service, "ENVIRONMENT_FILE", str(tmp_path / "variables"))
    environ = systemd_service.add_service_variables("/srv/node.yaml", {"F": "shell"})
    assert environ.pop(systemd_service.MEMORY_VARIABLE) == systemd_service.MEMORY_DIR
    assert environ == {"B": "a b#c", "C": "d\\e", "D": "f g", "E": "", "F": "shell"}
    assert systemd_service.add_service_variables("/srv/other.yaml", {}) == {}
