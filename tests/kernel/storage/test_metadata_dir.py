"""A store moves to `node.metadata_dir` and back, and only opens together with its chunks."""

import errno
import os
import shutil
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from random import Random
from unittest.mock import Mock

import attrs
import pytest
from msgspec.structs import replace

from dynamo.config import Config, ConfigError, load
from dynamo.errors import DynamoError
from dynamo.features.disks.retired_disk import RetiredDisk
from dynamo.features.metadata_dir.service import find_unused_stores, record_replication
from dynamo.features.multicore import directories
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import RingMember
from dynamo.kernel.storage.directory import store_location, store_move
from dynamo.kernel.storage.directory.identity import detect_copied_directory
from dynamo.kernel.storage.directory.opening import check_directory, open_directory
from dynamo.kernel.storage.disk import mount_points
from dynamo.kernel.storage.disk.chunks import FileChunks, digest_of
from dynamo.kernel.storage.disk.disk import LocalDisk
from dynamo.kernel.storage.facts import read_fact, write_fact
from dynamo.kernel.storage.row_codec import LAYOUT
from dynamo.kernel.storage.state.layout_store import LAYOUT_ROW
from dynamo.kernel.storage.state.node_state import REFILL, NodeState
from dynamo.runtime.worker_threads import run_inline
from tests.support.disk import BUCKET_ID, build_records, draft, now


@attrs.frozen
class Member:
    """The directory `disk`, configured with or without an SSD."""

    disk: Path
    ssd: Path | None
    name: str = "n1"

    def on(self, ssd: Path | None) -> Member:
        return attrs.evolve(self, ssd=ssd)

    @property
    def config(self) -> Config:
        path = self.disk.with_suffix(".yaml")
        node = f"name: n1, data_dir: {self.disk}, metadata_dir: {self.ssd or 'null'}"
        listen = "listen: {api: '127.0.0.1:8001', cluster: '127.0.0.1:7001'}"
        path.write_text(f"node: {{{node}}}\n{listen}")
        config = load(str(path), host_name="host", environ={})
        return replace(config, node=replace(config.node, name=self.name))

    @contextmanager
    def running(self) -> Iterator[LocalDisk]:
        disk = open_directory(self.config, Mock(seconds=lambda: 0.0))
        try:
            yield disk
        finally:
            disk.chunks.needs_audit = False
            disk.engine.close()
            now(disk.stop())

    def put(self, data: bytes) -> None:
        with self.running() as disk:
            records = build_records(disk.engine, FileChunks(self.disk / "chunks", run_inline))
            cluster = f"{self.config.cluster.name}/{self.config.cluster.partitions}"
            now(NodeState(disk.engine, records.committer).save(self.name, cluster))
            now(records.chunks.write(digest_of(data), data))
            version = draft("1", b"", digest_of(data))
            options = {"actor": self.name, "stamp": 1, "context": None}
            now(records.store_client_write(BUCKET_ID, data, version, **options))

    def count_files(self) -> int:
        with self.running() as disk:
            return disk.engine.count("records")

    def join_cluster(self) -> None:
        layout = Layout().bootstrap([RingMember(name) for name in ("n1", "n2", "n3")], 1)
        with self.running() as disk:
            disk.engine.commit([lambda txn: write_fact(txn, LAYOUT_ROW, LAYOUT.encode(layout))])
        record_replication(self.config.node, True)


def make_folder(path: Path) -> Path:
    shutil.rmtree(path, ignore_errors=True)
    path.mkdir()
    return path


def databases(folder: Path) -> list[Path]:
    return sorted(folder.rglob("data.mdb"))


def contents(folder: Path) -> dict[Path, bytes]:
    paths = (path for path in folder.rglob("*") if path.is_file())
    return {p: p.read_bytes() for p in paths if p.name != "owner.lock" and p.suffix != ".yaml"}


@pytest.fixture
def member(tmp_path: Path) -> Member:
    member = Member(tmp_path / "hdd", make_folder(tmp_path / "ssd"))
    member.put(b"first")
    return member


@pytest.fixture(params=["copy", "link"])
def either_file_system(request, monkeypatch) -> None:
    if request.param == "copy":
        monkeypatch.setattr(store_move, "_try_hard_link", lambda source, target: False)


def test_the_database_is_on_the_ssd_and_private(member: Member) -> None:
    (database,) = databases(member.ssd)
    assert (databases(member.disk), member.count_files()) == ([], 1)
    assert database.parent.stat().st_mode & 0o077 == 0


@pytest.mark.usefixtures("either_file_system")
def test_a_restart_moves_the_database_and_needs_no_audit(member: Member, tmp_path: Path) -> None:
    (member.disk / "store/damaged-1").mkdir()
    (member.disk / "store/damaged-1/report.txt").write_text("kept")
    for ssd in (make_folder(tmp_path / "larger"), None, member.ssd):
        with member.on(ssd).running() as disk:
            assert (disk.engine.count("records"), disk.chunks.needs_audit) == (1, False)
        (database,) = databases(tmp_path)
        assert database.parent.parent == (ssd or member.disk)
        assert (database.parent / "damaged-1/report.txt").read_text() == "kept"
        assert sorted(os.listdir(member.disk)) == ["chunks", "store"]


CHANGING_CALLS = ("rename", "replace", "unlink", "rmdir", "mkdir", "symlink", "link", "fsync")


class Crash(BaseException):
    pass


def crash_at_call(number: int, member: Member) -> bool:
    """Move a store, but change nothing from a call on. Return False if the move has ended."""
    location = store_location.StoreLocation(member.config.node)
    calls = count()
    thread = threading.current_thread()

    def guard(function):
        def call(*arguments, **options):
            if threading.current_thread() is thread and next(calls) >= number:
                raise Crash
            return function(*arguments, **options)

        return call

    with pytest.MonkeyPatch.context() as patch, suppress(Crash):
        for name in CHANGING_CALLS:
            patch.setattr(os, name, guard(getattr(os, name)))
        location.settle(Random(number))
        return False
    return True


@pytest.mark.parametrize(
    ("old", "new", "either_file_system"),
    [
        (None, "ssd", "copy"),
        (None, "ssd", "link"),
        ("ssd", None, "copy"),
        ("ssd", "larger", "copy"),
    ],
    indirect=["either_file_system"],
)
@pytest.mark.parametrize("goes_on", [True, False])
@pytest.mark.long
def test_a_crash_at_any_step_of_a_move_loses_nothing(
    member, tmp_path, old, new, either_file_system, goes_on
) -> None:
    make_folder(tmp_path / "larger")
    before, after = (member.on(name and tmp_path / name) for name in (old, new))
    for number in count():
        assert before.count_files() == 1
        has_crashed = crash_at_call(number, after)
        survivor = after if goes_on else before
        check_directory(survivor.config)
        assert survivor.count_files() == 1
        (database,) = databases(tmp_path)
        assert database.parent.parent == (survivor.ssd or member.disk)
        assert not list(member.disk.glob("store.*"))
        if not has_crashed:
            break
    assert number > 10


def test_a_move_that_fails_leaves_no_copy(member: Member, tmp_path: Path, monkeypatch) -> None:
    def fill_disk(source, target):
        target.write_bytes(b"half")
        raise OSError(errno.ENOSPC, "No space left on device")

    assert member.on(None).count_files() == 1
    with monkeypatch.context() as patch:
        patch.setattr(store_move, "_try_hard_link", lambda source, target: False)
        patch.setattr(shutil, "copyfile", fill_disk)
        with pytest.raises(OSError, match="No space"):
            member.count_files()
    assert (os.listdir(member.ssd), member.on(None).count_files()) == ([], 1)


@pytest.mark.usefixtures("either_file_system")
def test_a_copy_of_a_disk_does_not_take_the_database_from_its_original(member, tmp_path) -> None:
    clone = Member(tmp_path / "clone", None)
    shutil.copytree(member.disk, clone.disk, symlinks=True)
    clone.put(b"second")
    assert (clone.count_files(), member.count_files()) == (2, 1)


def test_an_ssd_is_found_at_its_new_mount_point(member: Member, tmp_path: Path) -> None:
    moved = member.ssd.rename(tmp_path / "elsewhere")
    assert member.on(moved).count_files() == 1
    assert (member.disk / "store").resolve().parent == moved


def lose_directory(member: Member) -> None:
    shutil.rmtree(member.ssd)


def mount_foreign_ssd(member: Member) -> None:
    store = make_folder(make_folder(member.ssd) / "n2.1.0123abcd.store")
    (store / "data.mdb").write_bytes(b"foreign")


def leave_bare_mount_point(member: Member) -> None:
    make_folder(member.ssd)
    (member.disk / "replicated").write_text(f"{member.ssd}\n")


def forget_mount(member: Member) -> None:
    make_folder(member.ssd)
    Path(mount_points.FSTAB).write_text(f"UUID=1 {member.ssd} ext4 nofail 0 2\n")


def lose_only_replicas(member: Member) -> None:
    record_replication(member.config.node, False)
    make_folder(member.ssd)


@pytest.mark.parametrize(
    ("change", "says"),
    [
        (lose_directory, "Mount its disk"),
        (mount_foreign_ssd, "has n2.1.0123abcd.store instead"),
        (leave_bare_mount_point, "which was at .*/ssd"),
        (forget_mount, r"Mount .*/ssd\."),
        (lose_only_replicas, "only replica"),
    ],
)
def test_a_database_that_may_still_exist_is_not_replaced(
    member, tmp_path, monkeypatch, change, says
):
    monkeypatch.setattr(mount_points, "FSTAB", str(tmp_path / "fstab"))
    member.join_cluster()
    change(member)
    before = contents(tmp_path)
    for start in (member.count_files, lambda: check_directory(member.config)):
        with pytest.raises(DynamoError, match=f"{says}.*touch {member.disk}/accept_loss"):
            start()
    assert contents(tmp_path) == before


def test_a_new_ssd_gets_a_database_that_cannot_found_a_cluster(member: Member) -> None:
    member.join_cluster()
    make_folder(member.ssd)
    with member.running() as disk:
        assert (disk.chunks.needs_audit, disk.chunks.has(digest_of(b"first"))) == (True, True)
        assert (disk.engine.count("records"), disk.health.quarantined.stores) == (0, ())
    assert member.config.earlier_store == member.disk / "replicated"


def test_the_old_ssd_can_return_after_its_loss_was_accepted(member, tmp_path) -> None:
    old = member.ssd.rename(tmp_path / "old")
    member.ssd.mkdir()
    (member.disk / "accept_loss").touch()
    with member.running() as disk:
        disk.chunks.set_aside(digest_of(b"first"))
        assert [store.is_loss for store in disk.health.quarantined.stores] == [True]
    shutil.rmtree(member.ssd)
    old.rename(member.ssd)
    (member.disk / "accept_loss").touch()
    with member.running() as disk:
        assert (disk.engine.count("records"), disk.chunks.has(digest_of(b"first"))) == (1, True)


def restore_older_ssd(member: Member) -> None:
    snapshot = shutil.copytree(member.ssd, member.ssd.with_name("snapshot"))
    member.put(b"second")
    shutil.rmtree(member.ssd)
    snapshot.rename(member.ssd)


@pytest.mark.parametrize("has_peers", [False, True])
def test_an_older_ssd_is_refused_until_that_is_accepted(member: Member, has_peers: bool) -> None:
    if has_peers:
        member.join_cluster()
    restore_older_ssd(member)
    for configured in (member, member.on(None)):
        with pytest.raises(DynamoError, match="is older than"):
            configured.count_files()
    (member.disk / "accept_loss").touch()
    with member.running() as disk:
        assert (is_recovering(disk), disk.chunks.needs_audit) == (has_peers, True)


def is_recovering(disk: LocalDisk) -> bool:
    return bool(read_fact(disk.engine.view(), REFILL))


def test_a_replaced_ssd_that_returns_recovers_even_if_no_peer_knows(member, tmp_path) -> None:
    member.join_cluster()
    for number in range(5):  # The old store has more commits than the new one.
        member.put(b"%d" % number)
    with member.running() as disk:
        assert not is_recovering(disk)
    old = member.ssd.rename(tmp_path / "old")
    member.ssd.mkdir()
    assert member.count_files() == 0
    shutil.rmtree(member.ssd)
    old.rename(member.ssd)
    with member.running() as disk:
        assert is_recovering(disk)


@pytest.mark.usefixtures("either_file_system")
@pytest.mark.parametrize("is_clone", [False, True])
def test_only_a_clone_counts_as_copied_after_a_move(member, tmp_path, is_clone) -> None:
    with member.running() as disk:
        assert not detect_copied_directory(disk.engine, member.disk, Random(0))
    moved = Member(tmp_path / "clone" if is_clone else member.disk, None)
    if is_clone:
        shutil.copytree(member.disk, moved.disk, symlinks=True)
    with moved.running() as disk:
        assert detect_copied_directory(disk.engine, moved.disk, Random(0)) == is_clone


def test_an_unmounted_disk_gets_no_second_database(member: Member, tmp_path: Path) -> None:
    member.disk.rename(tmp_path / "unmounted")
    with pytest.raises(DynamoError, match=r"is its database\. If its disk is not mounted"):
        member.count_files()
    assert len(databases(tmp_path)) == 1


@pytest.mark.parametrize(
    ("ssd", "says"), [("typo/dynamo", "is missing. Mount"), ("hdd/chunks/ssd", "is inside")]
)
def test_a_doubtful_metadata_dir_is_refused(member: Member, tmp_path: Path, ssd, says) -> None:
    with pytest.raises((DynamoError, ConfigError), match=says):
        member.on(tmp_path / ssd).count_files()
    assert member.count_files() == 1


def test_a_link_of_the_operator_stays(member: Member, tmp_path: Path) -> None:
    plain = member.on(None)
    plain.count_files()
    (member.disk / "store").symlink_to((member.disk / "store").rename(tmp_path / "own"))
    with pytest.raises(DynamoError, match="is a link or a mount point"):
        member.count_files()
    assert (plain.count_files(), databases(tmp_path)) == (1, [tmp_path / "own/data.mdb"])


def test_a_drained_disk_takes_its_database_along(member: Member) -> None:
    member.join_cluster()
    directories.delete(member.disk)
    assert (os.listdir(member.ssd), member.disk.exists()) == ([], False)


def test_the_database_of_a_dead_disk_is_reported_and_not_reused(member, tmp_path) -> None:
    dead = Member(tmp_path / "dead", member.ssd, "n1/2")
    dead.put(b"second")
    leftover = {(dead.disk / "store").resolve(): dead.disk}
    assert find_unused_stores(member.config.node, {0, 1}) == {}
    assert find_unused_stores(member.config.node, {0}) == leftover
    assert len(list(filter(None, RetiredDisk(dead.disk).list_files()))) == 1
    successor = Member(tmp_path / "new", member.ssd, "n1/2")
    assert successor.count_files() == 0
    assert find_unused_stores(successor.config.node, {0, 1}) == leftover
