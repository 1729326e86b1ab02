"""Opens a data directory after verifying that its store and chunks exist and belong together.

All checks precede any change. A missing or foreign part prevents startup, because a disk may merely
be unmounted and the operator must decide. A corrupt part is repaired automatically.
"""

import os
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from random import Random
from shlex import quote

import attrs

from dynamo.common.paths import exists, has_entries, lexists
from dynamo.errors import Corrupt, DynamoError
from dynamo.kernel.hosts import hosts_of
from dynamo.kernel.model.actors import node_of, random_epoch
from dynamo.kernel.settings import Settings
from dynamo.kernel.storage.directory.decisions import RECLAIM_NAME
from dynamo.kernel.storage.directory.identity import (
    check_owner,
    describe_departure,
    describe_replacement,
    read_inode,
)
from dynamo.kernel.storage.directory.store_link import STORE, has_database, read_link
from dynamo.kernel.storage.directory.store_location import StoreLocation
from dynamo.kernel.storage.disk.disk import PREALLOCATED_BYTES, LocalDisk
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.disk.files import (
    OWNER_FILE,
    DirectoryLock,
    check_unlocked,
    check_writable,
    drop_cache,
    is_disk_full,
    make_private_directory,
)
from dynamo.kernel.storage.disk.label import (
    LABEL_FOLDER,
    ChunkDirectoryLabel,
    read_label,
    read_members,
)
from dynamo.kernel.storage.disk.lmdb_locations import find_unreachable_target
from dynamo.kernel.storage.disk.lmdb_opening import DATA_FILE, LOCK_FILE
from dynamo.kernel.storage.disk.quarantine import QUARANTINE, UNCLAIMED
from dynamo.kernel.storage.disk.reserve import SpaceReserve
from dynamo.kernel.storage.disk.transaction import frees_space, sole_outcome
from dynamo.kernel.storage.facts import INODE_KEY, read_fact, write_fact
from dynamo.kernel.storage.row_codec import LAYOUT, MEMBER_LIST
from dynamo.kernel.storage.salvage.inspection import InspectionResult, inspect_data_file
from dynamo.kernel.storage.salvage.recheck import recheck_lost_records
from dynamo.kernel.storage.salvage.replacement import (
    RebuildInputs,
    create_store,
    replace_store,
    write_rollback,
)
from dynamo.kernel.storage.state.layout_store import LAYOUT_ROW, OUT_ROW
from dynamo.kernel.storage.state.node_state import ACTOR, CLUSTER, IDENTITY, MEMBERS_KEY
from dynamo.kernel.storage.state.standing_store import SUCCESSOR_ROW
from dynamo.kernel.storage.state.store_format import check_format, highest_format
from dynamo.log import make_logger
from dynamo.runtime.node_reactor import INodeReactor

STORE_ID_KEY = b"store"
RUN_ID_KEY = b"run"
"""`meta` keys of the random store id and run id, which `dynamo.kernel.storage.disk.label` also
writes beside the chunks."""

ACCEPT_LOSS_MARKER = "accept_loss"
"""Marker file with which an operator allows one start despite a missing store or missing chunks."""

SUSPECT_MARKER = "suspect"
"""Marker file in `store` that triggers a full integrity check at the next start."""

log = make_logger()


def request_integrity_check(data_dir: Path) -> None:
    """Request a full integrity check of the store at the next start. Thread-safe."""
    for _ in range(2):
        with suppress(OSError):
            (data_dir / "store" / SUSPECT_MARKER).touch(0o600)
            return
        SpaceReserve(str(data_dir / "store" / DATA_FILE), PREALLOCATED_BYTES, 0).release()


def open_directory(
    config: Settings,
    reactor: INodeReactor,
    on_damage: Callable[[str], object] = lambda reason: None,
    *,
    has_only_replicas: bool = False,
    neighbor_dirs: Sequence[Path] = (),
    list_host_dirs: Callable[[], Sequence[Path]] = tuple,
) -> LocalDisk:
    """Open the node's storage. Raise `DynamoError` or `OSError` if the node must not start.

    If corruption is found later, `on_damage(reason)` is called from any thread, and the next start
    repairs the store. `has_only_replicas` means that the directory is known to have held the only
    replicas of some files. `neighbor_dirs` is passed to `LocalDisk`. `list_host_dirs` returns the
    directories whose databases are lost together with this one.
    """
    opener = _DirectoryOpener(config, Random(os.urandom(32)), has_only_replicas, list_host_dirs)
    opener.prepare()

    def handle_damage(reason: str) -> None:
        request_integrity_check(config.node.data_dir)
        on_damage(reason)

    try:
        disk = LocalDisk(config.node.data_dir, reactor, handle_damage, neighbor_dirs)
    except Corrupt:
        opener.prepare("LMDB refuses to open it")
        disk = LocalDisk(config.node.data_dir, reactor, handle_damage, neighbor_dirs)
    opener.write_new_run_id(disk)
    return disk


def check_directory(
    config: Settings,
    *,
    has_only_replicas: bool = False,
    list_host_dirs: Callable[[], Sequence[Path]] = tuple,
) -> None:
    """Raise as `open_directory` and the kernel would for this store, but change nothing."""
    opener = _DirectoryOpener(config, Random(0), has_only_replicas, list_host_dirs)
    if not opener.check_store_exists():
        return
    check_unlocked(str(opener.store_dir))
    opener.check_store()
    opener.location.check_destination()
    # The supervisor clears the directory of any other process that has left.
    if OUT_ROW in opener.inspection.meta and not config.node.process:
        raise DynamoError(describe_departure(config))
    successor = opener.inspection.read_fact(SUCCESSOR_ROW).decode()
    if successor and not exists(config.node.data_dir / RECLAIM_NAME):
        raise DynamoError(describe_replacement(config, successor))


def check_directory_writable(data_dir: Path) -> None:
    """Raise `OSError` if a node could not write its directory. A node starts on a full disk."""
    store_dir = data_dir / "store"
    chunks_dir = data_dir / "chunks"
    files = (store_dir / DATA_FILE, store_dir / OWNER_FILE)
    for path in (data_dir, store_dir, *files, chunks_dir, chunks_dir / "tmp"):
        try:
            check_writable(path)
        except OSError as error:
            if not (is_disk_full(error.errno) and exists(store_dir / DATA_FILE)):
                raise


@attrs.define(repr=False)
class _DirectoryOpener:
    """The checks and repairs of a data directory during one startup."""

    config: Settings
    rng: Random
    has_only_replicas: bool
    list_host_dirs: Callable[[], Sequence[Path]]
    label: ChunkDirectoryLabel | None = None
    inspection: InspectionResult = attrs.field(factory=InspectionResult)

    is_same_state: bool = False
    """True if the store last used these chunks, and has not been rolled back since."""

    is_replaced: bool = False
    """True if the disk of a linked store is known to be a new one, and peers have all files."""

    was_moved: bool = False
    """True if this start has moved the store, which is thus no copy despite its new inode."""

    @property
    def location(self) -> StoreLocation:
        return StoreLocation(self.config.node)

    @property
    def store_dir(self) -> Path:
        return self.location.find()

    @property
    def is_outdated(self) -> bool:
        """True if a later state of an intact store has used the chunks."""
        commit = self.label.commit if self.label else 0
        return (
            not (self.inspection.damage or self.inspection.is_foreign)
            and commit > self.inspection.commit
        )

    @property
    def chunks_dir(self) -> Path:
        return self.config.node.data_dir / "chunks"

    def prepare(self, damage: str = "") -> None:
        """Check the directory. Rebuild the store if it is corrupt, or if `damage` gives a
        reason."""
        make_private_directory(str(self.config.node.data_dir))
        if not self.check_store_exists():
            self.location.create(self.rng)
            self.store_dir.mkdir(exist_ok=True)
            if self.label is None:
                self.location.settle(self.rng)
                return
        with closing(DirectoryLock(str(self.store_dir))):
            suspect_marker = self.store_dir / SUSPECT_MARKER
            self.check_store(damage, is_suspect=exists(suspect_marker))
            if not self.inspection.is_foreign:
                self._repair()
            if exists(suspect_marker) and not self.inspection.damage:
                log.info("This node has read its whole store, and found no damage.")
            suspect_marker.unlink(missing_ok=True)
            self.location.check_destination()
            is_original = read_inode(self.store_dir) == self.inspection.read_fact(INODE_KEY)
            self.was_moved = self.location.settle(self.rng) and is_original

    def check_store_exists(self) -> bool:
        """Return whether a store exists. Raise `DynamoError` if one is missing."""
        self.label = read_label(self.config.node.data_dir)
        if has_database(self.store_dir):
            return True
        if read_link(self.location.link) is not None:
            self._check_linked_store_is_lost()
        elif lexists(self.store_dir / LOCK_FILE):
            return True
        else:
            self._check_store_is_new()
        self.location.check_destination()
        return False

    def check_store(self, damage: str = "", *, is_suspect: bool = False) -> None:
        if target := find_unreachable_target(self.store_dir / DATA_FILE):
            self._refuse_start(
                f"{self.store_dir / DATA_FILE} links to {target}, which is missing or unreadable. "
                "That file is this node's database, as during a compaction through a spare "
                "directory. Mount its disk, or move it back.",
                "that file is lost",
            )
        self.inspection = inspect_data_file(
            path := str(self.store_dir / DATA_FILE), is_suspect=is_suspect
        )
        if self.inspection.damage:  # The page cache may hold a misread.
            drop_cache(path)
            self.inspection = inspect_data_file(path, is_suspect=is_suspect)
        self.inspection.damage = self.inspection.damage or damage
        if not self.inspection.is_foreign:
            self._check_store_matches_chunks()

    def write_new_run_id(self, disk: LocalDisk) -> None:
        """Write a new run id to both the store and the chunk directory's label."""
        name = self.config.node.name
        label = self.label
        engine = disk.engine
        chunks = disk.chunks
        store_id = self.inspection.read_fact(STORE_ID_KEY).decode() or (
            label.store if label else self._random_id()
        )
        run_id = self._random_id()
        # Peers that have restarted may not know that another state of the store has run since.
        is_superseded = label is not None and not (self.is_same_state or self.inspection.damage)
        must_recover = self._is_linked() and is_superseded and not self._is_only_host()

        @frees_space
        def job(txn: Transaction) -> None:
            write_fact(txn, STORE_ID_KEY, store_id.encode())
            write_fact(txn, RUN_ID_KEY, run_id.encode())
            if self.was_moved:
                write_fact(txn, INODE_KEY, read_inode(self.store_dir))
            if must_recover:
                write_rollback(txn, random_epoch(self.rng))

        def current_label() -> tuple[ChunkDirectoryLabel, bytes]:
            members = None
            with suppress(DynamoError):  # The store may be closed already.
                members = read_fact(engine.view(), MEMBERS_KEY)
            is_verified = is_run_stored and not chunks.needs_audit
            return ChunkDirectoryLabel(
                name, store_id, run_id if is_verified else "", engine.last_commit
            ), members or b""

        outcomes = engine.commit([job])
        if must_recover:
            sole_outcome(outcomes)  # The new label would hide that the store is outdated.
        is_run_stored = outcomes == [None]
        recheck_job = frees_space(partial(recheck_lost_records, self.store_dir))
        is_unchanged = engine.commit([recheck_job]) == [0]
        is_complete = (
            is_unchanged and self.is_same_state and all(map(chunks.has, self.inspection.chunks))
        )
        if not is_complete and (self.inspection.chunks or self._has_chunks()):
            chunks.request_audit()
        disk.maintain_label(current_label)
        with suppress(OSError):
            (self.config.node.data_dir / ACCEPT_LOSS_MARKER).unlink()

    def _is_linked(self) -> bool:
        return self.config.node.metadata_dir is not None or self.store_dir.name != STORE

    def _check_linked_store_is_lost(self) -> None:
        if not self._has_had_store() and exists(self.store_dir) and not lexists(self.chunks_dir):
            return  # The first start was interrupted.
        advice = self.location.explain_absence()
        self.is_replaced = not (advice or self.has_only_replicas or self.label is None)
        if not self.is_replaced:
            self._refuse_start(
                f"The database of {self.config.node.data_dir} is not in {self.store_dir}. "
                f"{advice or 'Mount all disks of this node'}.",
                "that database is lost",
                self.list_host_dirs,
            )

    def _check_store_is_new(self) -> None:
        if unlinked_store := self.location.find_unlinked_store():
            command = f"ln -s {quote(str(unlinked_store))} {quote(str(self.store_dir))}"
            self._refuse_start(
                f"{self.config.node.data_dir} has no store, but {unlinked_store} is its database. "
                f"If its disk is not mounted, mount it. If only the link is gone, run `{command}`.",
                "that directory is lost",
            )
        elif self._has_had_store():
            self._refuse_start(
                f"{self.store_dir} has no store, but {self.chunks_dir} belongs to one. If the "
                "store is on a separate disk, mount it. If it was moved, move it back.",
                "the store is lost",
            )
        elif self.has_only_replicas:
            self._refuse_start(
                f"{self.config.node.data_dir} has no store, but this node stores some of its "
                "files there, and no other node has replicas. If that directory is on "
                "a separate disk, mount it. If it was moved, move it back. If it is being copied, "
                "let the copy finish.",
                "those files are lost",
            )

    def _check_store_matches_chunks(self) -> None:
        """Raise `DynamoError` unless this node may use the store and the chunks together."""
        inspection = self.inspection
        label = self.label
        facts = [(row, inspection.meta[row]) for row in (ACTOR, IDENTITY) if row in inspection.meta]
        if highest_format(inspection.meta) or not inspection.damage:
            check_format(highest_format(inspection.meta), facts)
        owner = node_of(inspection.read_fact(ACTOR).decode())
        store_id = inspection.read_fact(STORE_ID_KEY).decode()
        if label is not None and (
            store_id not in ("", label.store) or (not store_id and owner not in ("", label.node))
        ):
            chunks_owner = (
                "another store of that node" if owner == label.node else f"node {label.node}"
            )
            self._refuse_start(
                f"{self.store_dir} has a store of node {owner or 'without a name'}, but "
                f"{self.chunks_dir} belongs to {chunks_owner}. Mount the right disks, or "
                "restore the right directories.",
                "the right directory is lost",
            )
        if (
            not owner
            and label is not None
            and (inspection.damage or label.commit > inspection.commit)
        ):
            owner = label.node
        check_owner(self.config, owner, inspection.read_fact(CLUSTER).decode())
        if (
            inspection.damage
            and self.has_only_replicas
            and (inspection.missing_bytes or not inspection.commit)
        ):
            self._refuse_start(
                f"{self.store_dir / DATA_FILE} is incomplete ({inspection.damage}), and no "
                "other node has replicas of some of its files. If it is being copied, let "
                "the copy finish.",
                "the rest of it is lost",
            )
        if not (inspection.damage or inspection.meta) and self._has_chunks():
            self._check_store_is_new()
        self._check_chunks_are_present(store_id)
        if self._is_linked() and self.is_outdated:
            self._refuse_start(
                f"The database in {self.store_dir} is older than {self.chunks_dir}, so it may lack "
                "files. Mount the disk with the current database.",
                "you have restored a snapshot, or the current one is lost",
                self.list_host_dirs,
            )

    def _check_chunks_are_present(self, store_id: str) -> None:
        """Refuse to start without the chunks, or warn if other members may restore them."""
        # An empty directory may be the mount point of an unmounted disk.
        is_unmounted = lexists(self.chunks_dir) and not has_entries(self.chunks_dir)
        are_chunks_missing = (
            self.inspection.chunks and self.label is None and not self._has_chunks()
        )
        if (is_unmounted and store_id) or (
            are_chunks_missing and (exists(self.chunks_dir) or self._is_only_host())
        ):
            self._refuse_start(
                f"{self.chunks_dir} is empty or missing, but the store keeps the contents of large "
                "files there. If the chunks are on a separate disk, mount it. If they were "
                "moved, move them back.",
                "the chunks are lost",
            )
        if are_chunks_missing:
            log.warn(
                "The chunks in {folder} are missing. This node fetches them from other members, "
                "if there are any.",
                folder=self.chunks_dir,
            )

    def _refuse_start(
        self, reason: str, loss: str, list_affected: Callable[[], Sequence[Path]] = tuple
    ) -> None:
        """Raise `DynamoError`, unless the operator has accepted the loss."""
        data_dir = self.config.node.data_dir
        if not exists(data_dir / ACCEPT_LOSS_MARKER):
            folders = dict.fromkeys((data_dir, *list_affected()))
            markers = " ".join(quote(str(folder / ACCEPT_LOSS_MARKER)) for folder in folders)
            raise DynamoError(
                f"{reason} Nothing was changed. Only if {loss} permanently, run "
                f"`touch {markers}` and start again. The node then deletes nothing, and "
                "recovers missing data from other members, if there are any."
            )

    def _repair(self) -> None:
        inspection = self.inspection
        label = self.label
        data_file = self.store_dir / DATA_FILE
        if not inspection.damage:
            if inspection.missing_bytes:
                log.warn("{file} was too short, but only lacked unused pages.", file=data_file)
                os.truncate(data_file, data_file.stat().st_size + inspection.missing_bytes)
            if self.is_outdated:
                log.warn(
                    "{file} is older than the chunks beside it, as after a restore from a copy. "
                    "Unreferenced chunks are retained. If a newer store exists, stop this "
                    "node and restore that store.",
                    file=data_file,
                )
            elif label is not None:
                self.is_same_state = label.run == inspection.read_fact(RUN_ID_KEY).decode() != ""
            return
        is_empty = not find_unreachable_target(data_file) and not (
            exists(data_file) and data_file.stat().st_size
        )
        if is_empty and not self._has_had_store():
            log.warn("{file} is empty. This node starts with a new store.", file=data_file)
            return  # Most likely the very first start was interrupted.
        self._rebuild(data_file)

    def _rebuild(self, data_file: Path) -> None:
        inspection = self.inspection
        inputs = RebuildInputs(
            damage=inspection.damage,
            is_alone=self._is_only_host(),
            copies=self.config.replication.n,
            actor_epoch=random_epoch(self.rng),
            facts={MEMBERS_KEY: read_members(self.config.node.data_dir)}
            if self._read_member_names()
            else {},
        )
        if self.is_replaced:
            log.warn(
                "{file} is gone. This node recovers its records from the other nodes, and keeps "
                "the chunks that it has.",
                file=data_file,
            )
            create_store(self.store_dir, inputs)
            self.is_replaced = False
            return
        log.error(
            "{file} is damaged: {why}. This node rebuilds it from what can be read, which may take "
            "some minutes.",
            file=data_file,
            why=inspection.damage,
        )
        report, is_loss = replace_store(self.store_dir, inputs)
        (log.error if is_loss else log.warn)("{told}", told=report)

    def _is_only_host(self) -> bool:
        """Return True if neither the data directory nor the configuration mentions another host.

        Other processes on this host do not count, since they hold no replicas of these files.
        """
        if self.is_replaced:
            return False
        config = self.config
        local_hosts = [self.config.node.host]
        if layout := self.inspection.read_fact(LAYOUT_ROW):
            return hosts_of(LAYOUT.decode(layout).names()) == local_hosts
        if members := self._read_member_names():
            return hosts_of(members) == local_hosts
        seeds = set(config.cluster.seeds) - {config.listen.cluster, config.advertise.cluster}
        return not seeds

    def _read_member_names(self) -> set[str]:
        """Return the names of the other members in the persisted member list."""
        try:
            members = MEMBER_LIST.decode(read_members(self.config.node.data_dir))
        except Corrupt:
            return set()
        return {member.name for member in members if not member.has_left} - {self.config.node.name}

    def _has_had_store(self) -> bool:
        """Return True if there is a label or a chunk. Raise `OSError` for an unreadable label."""
        return has_entries(self.config.node.data_dir / LABEL_FOLDER) or self._has_chunks()

    def _has_chunks(self) -> bool:
        folders = [UNCLAIMED, QUARANTINE, *(f"{number:02x}" for number in range(256))]
        return any(has_entries(self.chunks_dir / name, if_unknown=True) for name in folders)

    def _random_id(self) -> str:
        return self.rng.randbytes(8).hex()
