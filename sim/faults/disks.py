"""Disk fault injection.

Bit flips, wipes and rollbacks destroy data. They are confined to one node until all replicas have
recovered, since no store could survive the loss of every replica.
"""

from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Any

from dynamo.kernel.model.actors import random_epoch
from dynamo.kernel.rebalance.outdated_recovery import AWAITS_LAYOUT
from dynamo.kernel.storage.directory.decisions import SET_ASIDE_RECORDS
from dynamo.kernel.storage.disk.chunks import digest_of
from dynamo.kernel.storage.disk.lmdb_file import UnreadableRange
from dynamo.kernel.storage.records import record_rows
from dynamo.kernel.storage.records.fragment_rows import FRAGMENTS
from dynamo.kernel.storage.records.row_keys import BASE_BYTES
from dynamo.kernel.storage.row_codec import FRAGMENT
from dynamo.kernel.storage.salvage.rebuild import DERIVED_TABLES, StoreRebuilder
from dynamo.kernel.storage.salvage.replacement import RebuildInputs, finish_store
from sim.faults.observer import FaultOracle
from sim.faults.processes import ProcessFaultInjector
from sim.world.disk import DriveSnapshot, SimulatedDrive
from sim.world.memory_engine import MemoryEngine
from sim.world.memory_tables import StoreView
from sim.world.plan import PlannedFault
from sim.world.world import Host, World

DISK_STATE_KINDS = {
    "disk_full": "A disk is full.",
    "disk_filled": "Another program fills a disk, so that not even the reserve is left.",
    "disk_slow": "A disk needs `amount` times as long for everything.",
    "disk_stalled": "A disk completes no operation until the end of the fault.",
}
DISK_KINDS = {
    **DISK_STATE_KINDS,
    "chunk_flip": "A bit flips in a chunk on a disk, which also misreads others for a while.",
    "record_flip": "A bit flips in a record on a disk.",
    "wipe": "A process is killed and its disk replaced by an empty one. "
    "If `amount` is between 0.5 and 1, its store is damaged and rebuilt instead.",
    "roll_back": "A process is killed, and its disk gets the contents of `seconds` before.",
}
DESTRUCTIVE_KINDS = frozenset(("chunk_flip", "record_flip", "wipe", "roll_back"))
"""Fault types that destroy data."""

MISREAD_S = 5.0
OPERATOR_POLL_S = 0.5

DAMAGED_TABLE_SHARE = 0.4
"""Probability that each table of a damaged store loses rows."""


class DiskFaultInjector:
    """Injects disk faults.

    Corruption preferably targets records that have a stale replica
    (`FaultOracle.has_stale_replica`). A repair that reads too few replicas then loses data, which
    the oracle detects.
    """

    def __init__(self, world: World, processes: ProcessFaultInjector, oracle: FaultOracle) -> None:
        self._world = world
        self._processes = processes
        self._oracle = oracle
        self._damaged_node = ""
        """The node whose disk lost data last."""
        self._rng = Random(f"{world.seed}:flips")
        self._misread_rng = Random(f"{world.seed}:misreads")
        self._active_faults: dict[int, PlannedFault] = {}
        self._snapshots: dict[int, Any] = {}

    def begin(self, fault_id: int, fault: PlannedFault) -> str:
        """Inject a fault. Return "", or the reason why it was skipped."""
        hosts = self._processes.available_targets(fault)
        if not hosts:
            return f"{', '.join(fault.targets)} down"
        (host,) = hosts
        if fault.kind in DESTRUCTIVE_KINDS and not self.claim_data_loss_victim(host.name):
            return f"{self._damaged_node} has not recovered yet"
        if fault.kind.endswith("_flip"):
            return self._flip_bit(host, fault.kind)
        self._active_faults[fault_id] = fault
        if fault.kind == "wipe":
            self._processes.take_down(fault_id, host.name, "kill")
            self._destroy_store(host, fault)
            self._oracle.record_data_loss(host.name)
        elif fault.kind == "roll_back":
            self._processes.take_down(fault_id, host.name, "kill")
            self._snapshots[fault_id] = host.drive.snapshot()
            self._processes.restart_downed_nodes(fault_id)
        else:
            self._apply_faults(host)
        return ""

    def end(self, fault_id: int) -> None:
        fault = self._active_faults.pop(fault_id, None)
        if fault is None:
            return
        host = self._world.hosts[fault.targets[0]]
        if fault.kind == "wipe":
            self._processes.restart_downed_nodes(fault_id)
        elif fault.kind == "roll_back":
            self.roll_back(host, partial(host.drive.roll_back, self._snapshots.pop(fault_id)))
        else:
            self._apply_faults(host)

    def claim_data_loss_victim(self, name: str) -> bool:
        """Select a node for data loss. Return False if another node's loss is not yet repaired."""
        if self._damaged_node not in ("", name) and not self._oracle.check_converged():
            return False
        self._damaged_node = name
        return True

    def inject_bit_rot(self) -> None:
        """Flip a bit in a record and a bit in a chunk of the same disk, if possible."""
        running_hosts = [host for host in self._world.hosts.values() if host.node is not None]
        self._rng.shuffle(running_hosts)
        for host in running_hosts:
            if self.claim_data_loss_victim(host.name):
                skip_reasons = [
                    self._flip_bit(host, kind) for kind in ("record_flip", "chunk_flip")
                ]
                if not all(skip_reasons):
                    return

    def _flip_bit(self, host: Host, kind: str) -> str:
        """Flip a bit in data that a running peer can restore. Return "", or the reason for
        skipping."""
        peer_drives = self._other_drives(host)
        peer_views = [drive.view() for drive in peer_drives]
        if kind == "chunk_flip":
            fallback_chunks = {drive: _fallback_chunks(drive.view()) for drive in peer_drives}
            coded_chunks = _reconstructible_chunks(host.drive.view(), peer_views)

            def is_recoverable(digest: bytes) -> bool:
                owner_drives = [
                    drive for drive in peer_drives if digest not in fallback_chunks[drive]
                ]
                return digest in coded_chunks or _has_intact_replica(digest, owner_drives)

            location = host.drive.flip_chunk_bit(self._rng, is_recoverable)
            sampled_chunks = (
                digest
                for digest in sorted(host.drive.chunks_written)
                if self._misread_rng.random() < 0.3
            )
            host.drive.misread_chunks(filter(is_recoverable, sampled_chunks))
            self._world.schedule.callLater(MISREAD_S, host.drive.misread_chunks)
        else:
            is_replicated = partial(_is_replicated, peer_views=peer_views)
            location = host.drive.flip_record_bit(
                self._rng, is_replicated, self._oracle.has_stale_replica
            )
        if location is None:
            return "no data on this disk has a copy elsewhere"
        self._oracle.record_data_loss(host.name, is_detectable=True)
        self._world.trace.add(host.name, f"disk: {location} flips")
        return ""

    def _other_drives(self, host: Host) -> list[SimulatedDrive]:
        """Return the drives of the other running nodes. Stopped nodes may never return."""
        return [h.drive for h in self._world.hosts.values() if h is not host and h.node is not None]

    def _destroy_store(self, host: Host, fault: PlannedFault) -> None:
        if 0.5 < fault.amount < 1:
            replicas = host.config.replication.n
            peer_views = [drive.view() for drive in self._other_drives(host)]
            host.drive.roll_back(
                damage_and_rebuild(host.drive.snapshot(), self._rng, replicas, peer_views)
            )
        else:
            host.drive.wipe()

    def roll_back(self, host: Host, restore: Callable[[], None]) -> None:
        """Kill a node, call `restore`, and start it again."""
        if host.node is not None:
            self._world.kill(host.name)
        restore()
        self._oracle.record_data_loss(host.name)
        self._processes.start_node(host.name)
        self._poll_as_operator(host)

    def _poll_as_operator(self, host: Host) -> None:
        """Act as the operator of a rolled-back node that waits although all others are up.

        It has files without a second replica, and the operator sets them aside.
        """
        self._world.schedule.callLater(OPERATOR_POLL_S, self._poll_as_operator, host)
        view = None if host.node is None else host.node.view
        if view is None or view.readiness.outdated_detail in ("", AWAITS_LAYOUT):
            return
        if all(map(view.is_healthy, view.layout.names())):
            host.data_folder.append(SET_ASIDE_RECORDS, b"")

    def _apply_faults(self, host: Host) -> None:
        faults = [fault for fault in self._active_faults.values() if host.name in fault.targets]
        set_drive_state(host.drive, faults)


def set_drive_state(drive: SimulatedDrive, faults: Sequence[PlannedFault]) -> None:
    """Set the state of a disk according to its active faults."""
    drive.has_reserve = not any(f.kind == "disk_filled" for f in faults)
    drive.full = any(f.kind == "disk_full" for f in faults) or not drive.has_reserve
    drive.slowdown = max((f.amount for f in faults if f.kind == "disk_slow"), default=1.0)
    is_stalled = any(f.kind == "disk_stalled" for f in faults)
    if drive.stalled != is_stalled:
        drive.stalled = is_stalled


def damage_and_rebuild(
    snapshot: DriveSnapshot, rng: Random, replicas: int, peer_views: list[StoreView]
) -> DriveSnapshot:
    """Drop random row ranges from a snapshot, and return the store as rebuilt from the rest.

    Records and bodies without a replica in `peer_views` are spared, since their loss would
    correctly cause 503 responses.
    """
    engine = MemoryEngine()
    rebuild = StoreRebuilder(None, engine, is_alone=False, copies=replicas)
    for table_name, table in snapshot.tables.items():
        keys = list(table.keys)
        if keys and rng.random() < DAMAGED_TABLE_SHARE:
            first_key, last_key = sorted(rng.choices(keys, k=2))
            rebuild.gaps[table_name].append(
                gap := UnreadableRange(first_key, last_key + b"\x00", "its pages are lost")
            )
            keys = [
                key
                for key in keys
                if not gap.has(key) or _is_last_copy(table_name, key, peer_views)
            ]
        if table_name == "meta":
            rebuild.meta = {key: table.values[key] for key in keys}
        elif table_name not in DERIVED_TABLES:
            for key in keys:
                engine.tables[table_name].set(key, table.values[key])
    inputs = RebuildInputs(
        damage="", is_alone=False, copies=replicas, actor_epoch=random_epoch(rng), facts={}
    )
    finish_store(rebuild, inputs)
    return DriveSnapshot(engine.tables, snapshot.chunks, engine.commit_number())


def _is_last_copy(table: str, row: bytes, peer_views: list[StoreView]) -> bool:
    return table in ("records", "bodies") and all(
        view.get(table, row) is None for view in peer_views
    )


def _fallback_chunks(view: StoreView) -> set[bytes]:
    """Return the chunks that a node stores as a fallback, until hinted handoff."""
    decoded_rows = (
        record_rows.decode_stored("held", row, data) for row, data in view.scan("held", b"")
    )
    return {digest for decoded_row in decoded_rows for digest in decoded_row.record.chunk_digests()}


def _reconstructible_chunks(view: StoreView, peer_views: list[StoreView]) -> set[bytes]:
    """Return the chunks of a node's fragments that erasure coding can reconstruct."""
    digests: set[bytes] = set()
    for row, data in view.scan(FRAGMENTS, b""):
        fragment = FRAGMENT.decode(row, data)
        decoded_rows = (
            record_rows.read_stored(peer_view, "records", row[:BASE_BYTES], fragment.key)
            for peer_view in peer_views
        )
        if any(
            v.coded and v.chunks == fragment.chunks
            for decoded_row in decoded_rows
            for v in decoded_row.record.versions
        ):
            digests.update(fragment.own_chunks)
    return digests


def _has_intact_replica(digest: bytes, peer_drives: list[SimulatedDrive]) -> bool:
    """Return True if another disk has an intact replica of a chunk, and a record referencing it."""
    for drive in peer_drives:
        data = drive.chunks_durable.get(digest)
        is_referenced = drive.view().get("refs", digest) is not None
        if is_referenced and data is not None and digest_of(data) == digest:
            return True
    return False


def _is_replicated(table: str, row: bytes, value: bytes, peer_views: list[StoreView]) -> bool:
    """Return True if another owner has the same record on its disk."""
    decoded_row = record_rows.decode_stored(table, row, value)
    if decoded_row.is_corrupt:
        return False
    return any(
        record_rows.decode_stored("records", row, peer_data).record == decoded_row.record
        for view in peer_views
        if (peer_data := view.get("records", row))
    )
