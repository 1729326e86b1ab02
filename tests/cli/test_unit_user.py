"""The user of the systemd unit, and the paths that it may use."""

import pwd
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from dynamo.cli.root import root
from dynamo.cli.setup import unit
from dynamo.cli.setup.service_paths import ServicePaths, ServiceUser, list_access_problems
from dynamo.features.disks.folders import update_disk_list
from dynamo.features.disks.rules.disk_list import DiskList, ListedDisk
from dynamo.runtime import systemd_service

STATIC_ID = 999
DYNAMIC_ID = 61234
LISTEN = "listen: {api: 127.0.0.1:8001, cluster: 127.0.0.1:7001}\n"


@pytest.fixture
def print_unit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """Return a function that runs the command on a machine whose files are in `tmp_path`."""
    monkeypatch.setattr(unit, "DATA_DIR", str(tmp_path / "dynamo"))
    monkeypatch.setattr(unit, "MOUNT_TABLES", [str(tmp_path / "fstab")])
    monkeypatch.setattr(systemd_service, "ENVIRONMENT_FILE", str(tmp_path / "environment"))

    def run(user_id: int | None) -> Result:
        entry = pwd.struct_passwd(("dynamo", "x", user_id or 0, user_id or 0, "", "/", ""))
        monkeypatch.setattr(pwd, "getpwnam", ({"dynamo": entry} if user_id else {}).__getitem__)
        return CliRunner().invoke(root, ["unit", "--conf", str(tmp_path / "node.yaml")])

    return run


def test_the_service_waits_for_its_ssd_and_may_write_to_both_during_a_move(tmp_path, print_unit):
    (tmp_path / "dynamo").mkdir()
    (tmp_path / "dynamo/store").symlink_to("/old/ssd/n1.1.0123abcd.store")
    node = f"node: {{data_dir: {tmp_path}/dynamo, metadata_dir: /new/ssd}}\n"
    (tmp_path / "node.yaml").write_text(node + LISTEN)
    assert {
        f"RequiresMountsFor={tmp_path}/dynamo /new/ssd",
        "ReadWritePaths=-/old/ssd",
        "ReadWritePaths=-/new/ssd",
    } <= set(print_unit(None).stdout.splitlines())


@pytest.mark.parametrize(
    ("mount_point", "is_link", "user_id", "is_static"),
    [
        ("dynamo", False, None, True),
        ("", False, STATIC_ID, True),
        ("", False, None, False),
        ("", True, DYNAMIC_ID, False),
        ("", True, STATIC_ID, True),
        (unit.PRIVATE_DATA_DIR, True, STATIC_ID, False),
    ],
)
def test_systemd_never_has_to_rename_a_mount_point(
    tmp_path, print_unit, mount_point, is_link, user_id, is_static
):
    if mount_point:
        (tmp_path / "fstab").write_text(f"/dev/sdb {tmp_path / mount_point} ext4 defaults 0 2\n")
    if is_link:
        (tmp_path / "dynamo").symlink_to("private/dynamo")
    result = print_unit(user_id)
    lines = result.stdout.splitlines()
    assert ("User=dynamo" in lines, "DynamicUser=yes" in lines) == (is_static, not is_static)
    assert f"RequiresMountsFor={tmp_path}/dynamo" in lines
    assert ("useradd" in result.stderr) == (is_static and user_id is None)


@pytest.mark.parametrize(
    ("user_id", "paths"),
    [
        (STATIC_ID, ['"-/home/my disk"', "-/home/added"]),
        (None, ["-/mnt -/media -/srv", "-/b", '"-/home/my disk"', "-/home/added", "-/var/log/d"]),
    ],
)
def test_the_unit_exempts_each_configured_folder_that_it_protects(
    tmp_path, print_unit, user_id, paths
):
    settings = "node: {data_dir: dynamo}\nlog: {audit: /var/log/d/audit.log}\n"
    (tmp_path / "node.yaml").write_text(LISTEN + settings)
    (tmp_path / "environment").write_text("DYNAMO_NODE_DISKS=/mnt/a,/b,/home/my disk\n")
    (tmp_path / "dynamo").mkdir()
    added_disk = ListedDisk(1, 1, 1, "/home/added")
    update_disk_list(tmp_path / "dynamo", lambda _: DiskList().put(added_disk))
    lines = print_unit(user_id).stdout.splitlines()
    listed_paths = [line.partition("=")[2] for line in lines if line.startswith("ReadWritePaths")]
    assert listed_paths == paths


def test_an_invalid_configuration_still_yields_a_unit(tmp_path, print_unit):
    (tmp_path / "node.yaml").write_text(LISTEN + "node: {disks: 7}\n")
    result = print_unit(STATIC_ID)
    assert (result.exit_code, "User=dynamo" in result.stdout) == (0, True)
    assert "The unit ignores the paths in" in result.stderr


def test_the_advice_names_each_path_that_the_user_cannot_use(tmp_path, monkeypatch):
    monkeypatch.setattr("dynamo.cli.setup.service_paths.find_private_ancestor", lambda *_: "")
    for name, mode in (("disk", 0o755), ("shared", 0o770), ("key", 0o600), ("cert", 0o644)):
        (tmp_path / name).touch()
        (tmp_path / name).chmod(mode)
    folders = tuple(str(tmp_path / name) for name in ("disk", "shared", "unmounted"))
    paths = ServicePaths("", folders, (str(tmp_path / "key"), str(tmp_path / "cert")))
    user = ServiceUser("dynamo", None, ((tmp_path / "shared").stat().st_gid,))
    commands = [advice.partition("chown ")[2] for advice in list_access_problems(paths, user)]
    assert commands == [f"-R dynamo: {tmp_path}/disk", f"dynamo {tmp_path}/key"]
