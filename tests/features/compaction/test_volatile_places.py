"""Which spare directories do not survive a restart."""

from pathlib import PurePath

import pytest

from dynamo.kernel.storage.disk import volatile_places
from dynamo.kernel.storage.disk.volatile_places import find_added_risk, parse_mounts

MOUNTS = r"""1 0 8:1 / / rw shared:1 - ext4 /dev/sda1 rw
2 1 8:17 / /mnt/other rw - xfs /dev/sdb1 rw
3 1 0:20 / /mnt/tmpfs rw - tmpfs tmpfs rw
4 1 0:21 / /mnt/ram\040fs rw shared:2 master:3 - ramfs  rw
5 1 252:0 / /mnt/zram rw - ext4 /dev/zram0 rw
6 1 0:22 / /mnt/layer rw - overlay overlay rw
7 6 8:17 /volume /mnt/layer/volume rw - xfs /dev/sdb1 rw
8 1 8:1 /var/tmp/lent /mnt/bound rw - ext4 /dev/sda1 rw
9 1 8:1 /var/tmp/systemd-private-1/tmp /var/tmp rw - ext4 /dev/sda1 rw
10 1 8:33 / /mnt/covered rw - ext4 /dev/sdc1 rw
11 10 0:23 / /mnt/covered rw - tmpfs tmpfs rw
"""


@pytest.mark.parametrize(
    ("spare", "store", "risk"),
    [
        ("/mnt/other/spare", "/srv/store", ""),
        ("/mnt/other/tmp", "/srv/store", ""),
        ("/var/tmp2", "/srv/store", ""),
        ("/mnt/layer/volume/spare", "/srv/store", ""),
        ("/tmp", "/srv/store", "below /tmp"),
        ("/var/tmp/a/b", "/srv/store", "below /var/tmp"),
        ("/mnt/bound/spare", "/srv/store", "below /var/tmp"),
        ("/mnt/tmpfs/spare", "/srv/store", "in memory"),
        ("/mnt/ram fs", "/srv/store", "in memory"),
        ("/mnt/zram", "/srv/store", "in memory"),
        ("/mnt/covered", "/srv/store", "in memory"),
        ("/mnt/layer/spare", "/mnt/layer/volume/store", "in a container's own layer"),
        ("/tmp/spare", "/tmp/store", ""),
        ("/mnt/tmpfs/spare", "/mnt/covered/store", ""),
        ("/mnt/layer/spare", "/mnt/layer/store", ""),
        ("/var/tmp", "/mnt/tmpfs/store", "below /var/tmp"),
        ("/var/tmp", "/tmp/store", "below /var/tmp"),
        ("/mnt/tmpfs/spare", "/tmp/store", "in memory"),
    ],
)
@pytest.mark.needs("linux")
def test_a_spare_must_be_as_durable_as_the_store(spare, store, risk, tmp_path, monkeypatch):
    (tmp_path / "mountinfo").write_text(MOUNTS)
    monkeypatch.setattr(volatile_places, "MOUNTS", tmp_path / "mountinfo")
    assert find_added_risk(spare, store).partition(",")[0] == risk


def test_a_mount_may_have_spaces_optional_fields_and_no_source():
    assert parse_mounts(MOUNTS)[3] == ("0:21", PurePath("/"), PurePath("/mnt/ram fs"), "ramfs", "")
