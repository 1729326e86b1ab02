"""The ids by which members notice that they share a disk."""

import os
from pathlib import Path

import pytest

from dynamo.kernel.storage.disk import devices


@pytest.mark.parametrize(
    ("device", "disk"), [("sda", "sda"), ("sda/sda2", "sda"), ("dm-0", "sda"), ("md0", "md0")]
)
def test_partitions_and_volumes_belong_to_their_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, device: str, disk: str
) -> None:
    for folder in ("sda/sda1/partition", "sda/sda2/partition", "sdb", "dm-0/slaves", "md0/slaves"):
        (tmp_path / folder).mkdir(parents=True)
    for volume, part in (("dm-0", "sda/sda1"), ("md0", "sda/sda2"), ("md0", "sdb")):
        (tmp_path / volume / "slaves" / Path(part).name).symlink_to(tmp_path / part)
    number = tmp_path.stat().st_dev
    (tmp_path / f"{os.major(number)}:{os.minor(number)}").symlink_to(device)
    monkeypatch.setattr(devices, "BLOCK_DEVICES", tmp_path)
    monkeypatch.setattr(devices, "_boot_id", lambda: "boot")
    assert devices.identify_devices(str(tmp_path)) == {f"boot-{number:x}", f"boot/{disk}"}


@pytest.mark.parametrize("boot_ids", [("original", "clone"), ("", "")])
def test_machines_with_equal_file_systems_share_no_device(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, boot_ids: tuple[str, str]
) -> None:
    def identify(boot_id: str) -> set[str]:
        monkeypatch.setattr(devices, "_boot_id", lambda: boot_id)
        return devices.identify_devices(str(tmp_path))

    assert not set.intersection(*map(identify, boot_ids))
