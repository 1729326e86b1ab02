"""A machine whose folders seem to be file systems of their own."""

from pathlib import Path

import pytest

from dynamo.api.model import DiskSpace
from dynamo.config import Config, build
from dynamo.features.disks import folders
from dynamo.features.disks.rules.changes import RESERVED_BYTES
from dynamo.features.disks.start import StartupDisks, prepare_startup_disks
from dynamo.kernel.storage.disk import mount_points

GB = 10**9


class Machine:
    """The machine of the node n1. Its disks are folders in `root`, which moving takes along."""

    def __init__(self, root: Path) -> None:
        self.root, self.data_dir = root, root / "data"
        self._sizes: dict[int, int] = {}

    def mount(self, name: str, gigabytes: int = 1) -> str:
        """Make an empty disk with so much room for files, and return its path."""
        (self.root / name).mkdir(exist_ok=True)
        self._sizes[(self.root / name).stat().st_ino] = gigabytes * GB + RESERVED_BYTES
        return str(self.root / name)

    def unmount(self, name: str) -> Path:
        """Leave an empty folder in place of a disk, and return where the disk is now."""
        (self.root / name).rename(elsewhere := self.root / f"{name}.away")
        (self.root / name).mkdir()
        return elsewhere

    def space(self, path: str) -> DiskSpace:
        for folder in (Path(path), *Path(path).parents):
            if size := self._sizes.get(inode := folder.stat().st_ino):
                return DiskSpace(size, size, str(inode))
        return DiskSpace(100 * GB, 100 * GB, "system")

    def configure(self, *names: str, seeds: tuple[str, ...] = ()) -> Config:
        node = {"name": "n1", "data_dir": "data", "disks": list(names)}
        listen = {"api": "127.0.0.1:8001", "cluster": "127.0.0.1:7001"}
        values = {"node": node, "listen": listen, "cluster": {"seeds": list(seeds)}}
        return build(values, base=self.root)

    def start(self, *names: str, seeds: tuple[str, ...] = ()) -> StartupDisks:
        """Find the disks as a start does, and leave stores behind as a run does."""
        found = prepare_startup_disks(self.configure(*names, seeds=seeds))
        labelled = (Path(folder) for folder, seen in found.probes.items() if seen.label)
        for folder in (self.data_dir, *labelled):
            (folder / "store").mkdir(exist_ok=True)
        return found


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    made = Machine(tmp_path)
    monkeypatch.setattr(folders, "disk_space", made.space)
    monkeypatch.setattr(
        folders, "probe_in_thread", lambda path, tell, **_: tell(folders.probe_folder(path))
    )
    monkeypatch.setattr(mount_points, "FSTAB", str(tmp_path / "fstab"))
    return made
