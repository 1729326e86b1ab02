"""Tests which folders a start takes for disks."""

import os
import shutil
from pathlib import Path

import pytest

from dynamo.config import ConfigError, build
from dynamo.errors import DynamoError
from dynamo.features.disks import folders
from dynamo.features.disks.rules.disk_list import (
    DiskList,
    Label,
    ListedDisk,
    find_fault,
    update_paths_from_labels,
)
from dynamo.features.disks.start import StartupDisks, prepare_startup_disks
from dynamo.kernel.storage.disk import mount_points
from tests.features.disks.conftest import GB, Machine


def summary(found: StartupDisks) -> dict[int, tuple[str, int, str]]:
    """Return the name of the folder, the size in GB and the fault of each disk."""
    assert found.disk_list is not None
    return {
        d.index: (Path(d.folder).name, d.size // GB, find_fault(d, "n1", found.probes[d.folder]))
        for d in found.disk_list.disks
    }


def test_a_node_without_disks_stores_nothing_about_them(machine: Machine) -> None:
    assert prepare_startup_disks(machine.configure()).disk_list is None
    assert not machine.data_dir.exists()


def test_the_first_start_measures_each_disk_and_two_directories_share_one(machine: Machine) -> None:
    machine.mount("a", 1)
    for name in "xy":
        (Path(machine.mount("b", 4)) / name).mkdir()
    found = machine.start("a", "b/x", "b/y")
    assert summary(found) == {1: ("a", 1, ""), 2: ("x", 2, ""), 3: ("y", 2, "")}
    assert machine.start().disk_list == found.disk_list


@pytest.mark.parametrize("wrong", ["is missing", "is not empty", "system's disk", "not mounted"])
def test_the_first_start_labels_nothing_if_a_directory_is_wrong(
    machine: Machine, wrong: str
) -> None:
    good, folder = machine.mount("a"), machine.root / "b"
    if wrong != "is missing":
        folder.mkdir()
    if wrong == "is not empty":
        (folder / "photos").touch()
    if wrong == "not mounted":
        Path(mount_points.FSTAB).write_text(f"# disks\nUUID=1 {folder} ext4 nofail 0 2\n")
    with pytest.raises(ConfigError, match=wrong):
        machine.start("a", "b")
    assert os.listdir(good) == []


def test_unmounted_disk_is_reported_missing_and_mount_point_stays_empty(machine: Machine) -> None:
    folder, _ = machine.mount("a"), machine.mount("b")
    before = machine.start("a", "b").disk_list
    assert before is not None
    machine.unmount("a")
    found = machine.start("a", "b")
    assert summary(found)[1] == ("a", 1, "is not mounted, or has lost its files")
    with pytest.raises(DynamoError):
        folders.require_label(Path(folder), before.disks[0].id)
    assert os.listdir(folder) == []


def test_disks_may_swap_their_mount_points(machine: Machine) -> None:
    a, b = machine.mount("a", 1), machine.mount("b", 2)
    machine.start("a", "b")
    for old, new in ((a, f"{a}.x"), (b, a), (f"{a}.x", b)):
        os.rename(old, new)
    assert summary(machine.start("a", "b")) == {1: ("b", 1, ""), 2: ("a", 2, "")}


def test_a_disk_of_another_node_is_reported(machine: Machine) -> None:
    folder = machine.mount("a")
    machine.start("a")
    folders.write_label(folder, Label("n2", "other", 1, GB, 1))
    assert "a disk of n2" in summary(machine.start("a"))[1][2]


def test_a_later_start_adds_only_a_mounted_directory_that_was_never_a_disk(
    machine: Machine,
) -> None:
    old, _ = machine.mount("a"), machine.mount("b")
    listed = machine.start("a", "b").disk_list
    assert listed is not None
    folders.update_disk_list(machine.data_dir, lambda _: listed.without(listed.disks[:1]))
    for name in os.listdir(old):
        os.rename(Path(old, name), machine.root / name)
    machine.mount("c", 3)
    (machine.root / "d").mkdir()
    found = machine.start("a", "b", "c", "d")
    assert summary(found) == {1: ("c", 3, ""), 2: ("b", 1, "")}
    assert ["system's disk" in warning for warning in found.warnings] == [True]
    assert [note.startswith(f"{old} is no longer a disk") for note in found.notes] == [True]


def test_a_node_with_files_keeps_its_processes_as_disks(machine: Machine) -> None:
    machine.mount("data", 4)
    for folder in ("store", "process-2/store/x"):
        (machine.data_dir / folder).mkdir(parents=True)
    machine.mount("a", 1)
    found = machine.start("a")
    assert summary(found) == {0: ("data", 2, ""), 1: ("process-2", 2, ""), 2: ("a", 1, "")}


def test_a_lost_list_does_not_make_the_data_directory_a_disk(machine: Machine) -> None:
    machine.mount("a")
    machine.start("a")
    machine.unmount("a")
    (machine.data_dir / folders.LIST).unlink()
    assert machine.start("a").disk_list is None
    folders.update_disk_list(machine.data_dir, lambda _: DiskList())  # The ring has told of disks.
    assert machine.start("a").disk_list == DiskList()


@pytest.mark.parametrize("loss", ["list", "damage", "directory"])
def test_lost_disk_list_is_rebuilt_from_the_labels(machine: Machine, loss: str) -> None:
    machine.mount("a", 1), machine.mount("b", 2)
    before = machine.start("a", "b").disk_list
    if loss == "directory":
        shutil.rmtree(machine.data_dir)
        with pytest.raises(ConfigError, match="the disks of this node have files"):
            machine.start("a", "b")
    elif loss == "list":
        (machine.data_dir / folders.LIST).unlink()
    else:
        (machine.data_dir / folders.LIST).write_text("{")
        assert folders.read_disk_list(machine.data_dir) == DiskList()
    assert machine.start("b", "a", seeds=("10.0.0.2:7001",)).disk_list == before


def test_rebuilt_list_does_not_confuse_retired_disk_and_replacement(machine: Machine) -> None:
    a, _, old = machine.mount("a"), machine.mount("b"), machine.mount("old")
    machine.start("a", "b")
    folders.write_label(old, Label("n1", "given up", 1, GB, 1))
    Path(old, "store").mkdir()
    (machine.data_dir / folders.LIST).unlink()
    found = machine.start("a", "b", "old")
    assert (summary(found), len(found.warnings)) == ({2: ("b", 1, "")}, 2)
    of_ring = DiskList().put(ListedDisk(1, GB, 1))
    assert update_paths_from_labels(of_ring, "n1", found.probes) == of_ring
    assert update_paths_from_labels(of_ring, "n1", {a: found.probes[a]}).disks[0].folder == a


@pytest.mark.parametrize("given", [["a", "a"], ["~/a"], [""], [3], {"a": 1}, 7])
def test_a_wrong_setting_is_rejected(given: object) -> None:
    listen = {"api": "127.0.0.1:8001", "cluster": "127.0.0.1:7001"}
    with pytest.raises(ConfigError, match=r"node\.disks"):
        build({"node": {"disks": given}, "listen": listen})


def test_one_variable_holds_all_directories() -> None:
    listen = {"api": "127.0.0.1:8001", "cluster": "127.0.0.1:7001"}
    config = build({"node": {"disks": "/mnt/my disk, /mnt/b"}, "listen": listen})
    assert config.node.disks == (Path("/mnt/my disk"), Path("/mnt/b"))
