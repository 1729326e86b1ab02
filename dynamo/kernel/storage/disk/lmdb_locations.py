"""Where the data file and its copies are, and the rename that replaces one by the other.

If the disk has no space for a copy, the operator can provide the directory `store/spare` on another
one. `data.mdb` then becomes a symbolic link to the copy, until a second copy brings the store back.
"""

import os
import shutil
from contextlib import suppress
from pathlib import Path

from dynamo.common.paths import exists, lexists, list_matching
from dynamo.errors import StorageFault
from dynamo.kernel.storage.disk.files import bytes_free, disk_space
from dynamo.kernel.storage.disk.lmdb_opening import DATA_FILE
from dynamo.kernel.storage.disk.path_checks import PathReplacementDetector
from dynamo.kernel.storage.disk.spare_copies import SPARE_PREFIX, SpareCopies
from dynamo.kernel.storage.disk.volatile_places import find_added_risk

COPY_SUFFIX = ".compacting"
"""The suffix of the directory beside the data file that holds the copy."""

COPY_FOLDER = DATA_FILE + COPY_SUFFIX
SPARE_FOLDER = "spare"


class FileLocations:
    """The paths of the data file and its copies, for the store in `folder`."""

    def __init__(self, folder: str) -> None:
        self.data_file = Path(folder, DATA_FILE)
        self.spare_dir = Path(folder, SPARE_FOLDER)
        target = Path(os.path.realpath(self.data_file))
        is_in_spare = self.data_file.is_symlink() and target.parent.name.startswith(SPARE_PREFIX)
        self.spare_file = str(target) if is_in_spare else ""
        self.home_file = self.data_file if is_in_spare else target
        """The name that a copy replaces. A link of the operator's own is preserved."""
        self.copy_dir = Path(f"{self.home_file}{COPY_SUFFIX}")
        self.spare_copies = SpareCopies(Path(folder))
        self._folder = PathReplacementDetector(folder)

    def remove_unfinished_copy(self) -> None:
        with suppress(OSError):
            self.copy_dir.unlink()  # It is a link to a copy in the spare directory.
        shutil.rmtree(self.copy_dir, ignore_errors=True)

    def measure_free_bytes(self) -> int:
        return bytes_free(str(self.home_file.parent))

    def measure_spare(self) -> tuple[int | None, str, tuple[str, ...]]:
        """Return the last three fields of `StoreUsage`."""
        # The way back must not depend on the spare directory, which may be gone.
        if not self.spare_file:
            with suppress(OSError):
                spare_dir = os.path.realpath(self.spare_dir)
                space, home_space = disk_space(spare_dir), disk_space(str(self.home_file.parent))
                is_same_disk = (space.id, space.size) == (home_space.id, home_space.size)
                copies = sorted(map(str, list_matching(Path(spare_dir), f"{SPARE_PREFIX}*")))
                return 0 if is_same_disk else space.free, spare_dir, tuple(copies)
        return None, "", ()

    def check_way_back(self) -> None:
        """Raise `StorageFault` unless a file in the spare directory may return.

        Its own path need not exist any more, but the return must replace nothing except a link.
        """
        self._folder.check()
        if lexists(self.data_file) and not self.data_file.is_symlink():
            raise StorageFault(
                f"{self.data_file} was replaced by another file while this node runs. Move that "
                "file away."
            )

    def make_copy_dir(self, *, uses_spare: bool) -> Path:
        self.remove_unfinished_copy()
        if not uses_spare:
            self.copy_dir.mkdir(0o700)
            return self.copy_dir
        spare_dir = os.path.realpath(self.spare_dir)
        if risk := find_added_risk(spare_dir, str(self.home_file.parent)):
            raise StorageFault(
                f"The spare directory {spare_dir} is {risk}. It would hold the only copy of the "
                f"database, so link {self.spare_dir} to a permanent directory on a disk."
            )
        return self.spare_copies.make_folder(spare_dir)

    def replace_data_file(self, copy_file: Path) -> None:
        """Atomically make a synced copy the store's file."""
        if copy_file.parent == self.copy_dir:
            if self.spare_file:
                with suppress(OSError):  # The copy may not be on record yet.
                    self.spare_copies.add(Path(self.spare_file).parent)
            copy_file.replace(self.home_file)
            self.spare_file = ""
            return
        # This comes before the link, or the next start could delete the store as unfinished.
        self.spare_copies.mark_finished(copy_file.parent)
        self.copy_dir.symlink_to(copy_file)
        self.copy_dir.replace(self.home_file)
        self.spare_file = str(copy_file)


def find_unreachable_target(data_file: Path) -> str:
    """Return the path to which the data file links if no file can be found there, or ""."""
    is_broken = data_file.is_symlink() and not exists(data_file, if_unknown=False)
    return os.readlink(data_file) if is_broken else ""
