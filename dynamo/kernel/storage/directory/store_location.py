"""Finds a member's store, and brings it to where `node.metadata_dir` wants it.

A missing database is replaced unasked only on proof: its SSD is mounted where it was, has nothing
else on it, and other hosts have replicas of all files. In any other case the operator decides.
"""

from contextlib import suppress
from pathlib import Path
from random import Random

import attrs

from dynamo.common.atomic_file import sync_directory
from dynamo.common.paths import is_dir, lexists
from dynamo.errors import DynamoError
from dynamo.kernel.settings import NodeConfig
from dynamo.kernel.storage.directory import store_link
from dynamo.kernel.storage.directory.store_link import (
    DISK_FILE,
    REPLICATED_FILE,
    STORE,
    has_database,
    read_link,
    read_path,
)
from dynamo.kernel.storage.directory.store_move import (
    find_current_store,
    is_own,
    measure_store,
    move_store,
    settle_move,
)
from dynamo.kernel.storage.disk.disk import PREALLOCATED_BYTES, RESERVE_BYTES
from dynamo.kernel.storage.disk.files import bytes_free, check_writable
from dynamo.kernel.storage.disk.mount_points import find_mount_point, find_unmounted
from dynamo.kernel.storage.disk.volatile_places import find_added_system_risk
from dynamo.log import make_logger
from dynamo.text.phrases import format_names, format_size

log = make_logger()


@attrs.frozen
class StoreLocation:
    """The store of the member `node`. The methods block, and may raise `OSError`."""

    node: NodeConfig

    @property
    def link(self) -> Path:
        """The name under which the node opens its store."""
        return self.node.data_dir / STORE

    def find(self) -> Path:
        """Return the directory that has the store now, or should have it."""
        current = find_current_store(self.node.data_dir)
        if (target := read_link(current)) is None:
            return current
        # The operator may have mounted or copied the SSD elsewhere.
        configured = (self.node.metadata_dir or target.parent) / target.name
        return configured if current == self.link and has_database(configured) else target

    def explain_absence(self) -> str:
        """Return why a linked database that is missing cannot be replaced unasked, or ""."""
        target, folder = read_link(self.link), self.node.metadata_dir
        assert target is not None
        if folder is None or not is_dir(folder):
            return "Mount its disk"
        if mount_point := find_unmounted(folder):
            return f"Mount {mount_point}"
        if strangers := self._list_strangers(folder, target.name):
            return f"{folder} has {format_names(strangers[:3])} instead. Mount the right disk there"
        earlier_mount_point = read_path(self.node.data_dir / REPLICATED_FILE)
        if earlier_mount_point is None:
            return "It may have the only replica of some files, so mount its disk"
        if earlier_mount_point != find_mount_point(folder):
            return f"Mount its disk, which was at {earlier_mount_point}"
        return ""

    def _list_strangers(self, folder: Path, own_name: str) -> list[str]:
        """Return the entries that a new SSD lacks, even if other processes have begun to use it."""

        def is_expected(path: Path) -> bool:
            if (store := store_link.parse_store(path)) is None:
                return path.name == "lost+found"
            is_sibling = store.host == self.node.host and store.process != self.node.process
            return is_sibling or path.name == own_name

        return sorted(path.name for path in folder.iterdir() if not is_expected(path))

    def find_unlinked_store(self) -> Path | None:
        """Return a database that the primary process has used with this directory."""
        folder = self.node.metadata_dir
        if folder is None or self.node.process or lexists(self.link):
            return None
        paths = (store.path for store in store_link.list_stores(folder))
        return next((p for p in paths if read_path(p / DISK_FILE) == self.node.data_dir), None)

    def check_destination(self) -> None:
        """Raise `DynamoError` unless `create` or `settle` can put the store where it belongs."""
        source = self.find()
        has_store = has_database(source)
        if has_store and self._is_in_place(source):
            return
        destination = self.node.data_dir
        if self.node.metadata_dir is not None:
            self._check_link_possible()
            destination = self._check_metadata_dir(self.node.metadata_dir)
        if has_store and source.stat().st_dev != destination.stat().st_dev:
            needed_bytes = measure_store(source) + RESERVE_BYTES + PREALLOCATED_BYTES
            if (free_bytes := bytes_free(str(destination))) < needed_bytes:
                raise DynamoError(
                    f"The database in {source} needs {format_size(needed_bytes)} in {destination}, "
                    f"which has {format_size(free_bytes)} free. It was not moved. Free up space "
                    "there, or undo the change of node.metadata_dir."
                )

    def _is_in_place(self, store_dir: Path) -> bool:
        folder = self.node.metadata_dir
        if store_link.parse_store(store_dir) is None:
            return folder is None
        return folder is not None and store_dir.parent.resolve() == folder.resolve()

    def _check_link_possible(self) -> None:
        link = self.link
        if lexists(link) and read_link(link) is None and (link.is_symlink() or link.is_mount()):
            raise DynamoError(
                f"{link} is a link or a mount point, so its database cannot move to "
                "node.metadata_dir. Remove that setting, or stop the node and put the contents "
                f"into an ordinary directory {link}."
            )

    def _check_metadata_dir(self, folder: Path) -> Path:
        """Return the directory, or its parent if that proves that the disk is mounted."""
        parent, data_dir = folder.parent, self.node.data_dir
        if mount_point := find_unmounted(folder):
            reason = f"is below {mount_point}, which /etc/fstab names but is not mounted. Mount it"
        elif not (is_dir(folder) or parent == data_dir or _is_mounted_disk(parent)):
            reason = "is missing. Mount the SSD, and create that directory for the node's user"
        elif not self.node.process and (
            risk := find_added_system_risk(str(folder), map(str, (data_dir, *self.node.disks)))
        ):
            reason = f"is {risk}. Choose a permanent directory on a disk or a volume"
        else:
            check_writable(folder)
            return folder if is_dir(folder) else parent
        raise DynamoError(f"node.metadata_dir {folder} {reason}.")

    def create(self, rng: Random) -> None:
        """Provide the directory of a new store, after `check_destination`."""
        old_target, folder = read_link(self.link), self.node.metadata_dir
        if folder is None:
            if old_target is not None:
                self.link.unlink()
            return
        target = folder / (old_target.name if old_target else self._choose_name(rng))
        _make_folder(folder)
        if lexists(self.link) and old_target is None:
            move_store(self.node.data_dir, target)  # It may have the reports of earlier stores.
        else:
            _make_folder(target)
            store_link.write_link(self.link, target)

    def settle(self, rng: Random) -> bool:
        """Bring the locked store to where it belongs, after `check_destination`.

        Return True if that has left no original behind.
        """
        data_dir, folder = self.node.data_dir, self.node.metadata_dir
        source = self.find()
        if find_current_store(data_dir) == self.link and read_link(self.link) not in (None, source):
            store_link.write_link(self.link, source)
        settle_move(data_dir)
        is_moved = False
        if not self._is_in_place(source := self.find()):
            is_moved = is_own(self.link, data_dir)
            log.info(
                "Moving the database from {old} to {new}.", old=source, new=folder or self.link
            )
            if folder is not None:
                _make_folder(folder)
            move_store(data_dir, folder and folder / self._choose_name(rng))
        with suppress(OSError):  # A node starts on a full disk.
            if folder is None:
                (data_dir / REPLICATED_FILE).unlink(missing_ok=True)
            else:
                store_link.write_path(self.link / DISK_FILE, data_dir)
        return is_moved

    def _choose_name(self, rng: Random) -> str:
        return store_link.name_store(self.node.host, self.node.process, rng.randbytes(4))


def _is_mounted_disk(folder: Path) -> bool:
    return bool(folder.name) and is_dir(folder) and find_mount_point(folder) == folder.resolve()


def _make_folder(folder: Path) -> None:
    folder.mkdir(0o700, exist_ok=True)
    sync_directory(folder.parent)
