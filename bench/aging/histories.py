"""The histories that a cluster can have.

Real requests would take hours for most of them, so their remains are written into stopped stores.
Tombstones get a recent idempotency key, as from an AWS SDK, so none is purged for 15 minutes.
"""

import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from hashlib import md5
from itertools import islice
from pathlib import Path

import lmdb
from msgspec.structs import replace

from bench.aging.cluster import AgingCluster
from bench.harness.direct_fill import AT_ONCE
from bench.harness.nodes import wait_for_ring
from dynamo.api.audit import AuditEntry
from dynamo.config.schema import LogConfig
from dynamo.features.audit.segments import AuditSegmentStore
from dynamo.kernel.model.formats import upload_names
from dynamo.kernel.model.formats.versions import make_version_id, record_key
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.record import WRITE_BYTES, Record, make_draft
from dynamo.kernel.storage.disk.lmdb import LmdbEngine
from dynamo.kernel.storage.records.record_rows import RECORDS
from dynamo.kernel.storage.records.row_keys import BASE_BYTES
from dynamo.kernel.storage.row_codec import STATE
from dynamo.runtime.folder import DiskFolder
from dynamo.text.timestamps import timestamp
from tests.support.disk import build_records, now
from tests.support.memory_chunks import MemoryChunks

DAY_MS = 86_400_000

Aging = Callable[[AgingCluster, int], None]


@dataclass(frozen=True)
class History:
    """A kind of history. Its functions take the cluster and the size."""

    unit: str
    size: int
    """The default of N."""

    plant: Aging | None = None
    """Runs once the earlier release has stored the live data, and stops the nodes."""

    play: Aging | None = None
    """Runs after the upgrade."""


def plant_jobs(cluster: AgingCluster, count: int) -> None:
    """Run one CI job, and copy the tombstones of its key, bucket and grant under other names."""
    cluster.admin("POST", "/v1/keys", {"id": "ci-template"})
    cluster.rest("PUT", "/v1/buckets/ci-template")
    cluster.rest("PUT", "/v1/buckets/ci-template/keys/ci-template", {"right": "write"})
    cluster.rest("DELETE", "/v1/buckets/ci-template?purge=true")
    cluster.admin("DELETE", "/v1/keys/ci-template")
    cluster.stop()
    rows: list[tuple[bytes, bytes]] = []
    for store in _list_stores(cluster):
        with (
            lmdb.open(str(store), max_dbs=64, map_size=1 << 34) as database,
            database.begin(database.open_db(b"buckets"), write=True) as txn,
        ):
            rows = rows or sorted(_copy_job(txn.cursor(), count))
            txn.cursor().putmulti(rows)


def _copy_job(rows: Iterable[tuple[bytes, bytes]], count: int) -> Iterator[tuple[bytes, bytes]]:
    for state in [STATE.decode(row, data) for row, data in rows if b"ci-template" in row]:
        for job in range(count):
            name = state.name.replace("template", f"{job:08}")
            yield name.encode(), STATE.encode(name.encode(), replace(state, name=name))


def plant_versions(cluster: AgingCluster, count: int) -> None:
    """Store noncurrent versions of one file."""
    stamps = _list_stamps(count, DAY_MS)
    _plant(cluster, "state", [(_name_version(stamp), _make_file(stamp)) for stamp in stamps])


def plant_removed_versions(cluster: AgingCluster, count: int) -> None:
    """Store versions of one file that were deleted by id. Half are newer than the current one."""
    stamps = [*_list_stamps(count // 2, DAY_MS), *_list_stamps(count // 2, 0)]
    _plant(cluster, "state", [(_name_version(stamp), _make_tombstone(stamp)) for stamp in stamps])


def plant_queue(cluster: AgingCluster, count: int) -> None:
    """Store deleted files that sort before the live ones of the queue."""
    stamps = _list_stamps(count, 0)
    _plant(cluster, "files/0", [(f"queue/{stamp}", _make_tombstone(stamp)) for stamp in stamps])


def plant_uploads(cluster: AgingCluster, count: int) -> None:
    """Store aborted multipart uploads of one file, with one part each."""
    records = []
    for stamp in _list_stamps(count, 0):
        upload_id = upload_names.make_upload_id(stamp >> LOGICAL_BITS, f"{stamp:032x}")
        marker = upload_names.marker_key("files/0", upload_id)
        part = upload_names.part_key("files/0", upload_id, 1)
        records += [(marker, _make_tombstone(stamp)), (part, _make_tombstone(stamp))]
    _plant(cluster, "files/0", records)


def plant_audit_entries(cluster: AgingCluster, count: int) -> None:
    """Log so many deletes on each node."""
    cluster.stop()
    first_ms = int(time.time() * 1000) - DAY_MS
    for node in cluster.nodes:
        folder = DiskFolder(cluster.folder / node.name / "audit")
        segments = AuditSegmentStore(folder, LogConfig().audit_bytes, node.name)
        segments.append(_make_audit_entry(first_ms + number) for number in range(count))


def _make_audit_entry(time_ms: int) -> AuditEntry:
    return AuditEntry(
        time=timestamp(time_ms),
        number=time_ms * 1000,
        key="bench",
        address="127.0.0.1",
        action="DeleteObject",
        target=f"plain/queue/{time_ms}",
        file=f"plain/queue/{time_ms}",
        outcome="done",
        status=204,
        kind="delete",
    )


def take_locks(cluster: AgingCluster, count: int) -> None:
    for _ in range(count):
        cluster.take_lock()


def replace_nodes(cluster: AgingCluster, count: int) -> None:
    """Replace the last node again and again. Each new one overwrites the files."""
    for _ in range(count):
        predecessor = cluster.nodes[-1]
        successor = cluster.add_node()
        cluster.wait_until_ready()
        wait_for_ring(cluster.nodes)
        cluster.decommission(predecessor)
        cluster.write_files(successor)


def _list_stores(cluster: AgingCluster) -> list[Path]:
    return [cluster.folder / node.name / "store" for node in cluster.nodes]


def _list_stamps(count: int, age_ms: int) -> range:
    first = (int(time.time() * 1000) - age_ms) << LOGICAL_BITS
    return range(first, first + count)


def _name_version(stamp: int) -> str:
    return record_key("state", make_version_id(stamp, 0))


def _make_file(stamp: int) -> Record:
    etag = md5(b"content").hexdigest()
    draft = make_draft(write=stamp.to_bytes(WRITE_BYTES), size=7, etag=etag, body=b"content")
    return Record().put(draft, actor="bench", stamp=stamp, latest=True)


def _make_tombstone(stamp: int) -> Record:
    write = md5(stamp.to_bytes(8)).digest()
    deleted_at = max(stamp + 1, _list_stamps(1, 0)[0])
    return _make_file(stamp).put(None, actor="bench", stamp=deleted_at, write=write, latest=True)


def _plant(cluster: AgingCluster, neighbor: str, records: list[tuple[str, Record]]) -> None:
    """Stop the nodes, and store records in the bucket that has the file `neighbor`."""
    cluster.stop()
    for store in _list_stores(cluster):
        engine = LmdbEngine(store)
        record_store = build_records(engine, MemoryChunks())
        rows = engine.view().keys(RECORDS, b"")
        bucket_id = next(
            r[:BASE_BYTES] for r in rows if r.startswith(neighbor.encode(), BASE_BYTES)
        )
        del rows
        mergings = ((bucket_id, key.encode(), record, True) for key, record in records)
        flush = partial(record_store.key_index.flush, record_store.committer)
        while batch := list(islice(mergings, AT_ONCE)):
            now(record_store.merge_all(batch))
            while now(flush(record_store.merkle_index.copies_of)):
                pass
        engine.close()


HISTORIES = {
    "jobs": History("CI jobs that each deleted a key, a bucket and a grant", 2000, plant_jobs),
    "versions": History("noncurrent versions of one file", 1000, plant_versions),
    "removed": History("deleted versions of one file", 1000, plant_removed_versions),
    "lock": History("conditional creations and deletes of one file", 100, play=take_locks),
    "queue": History("deleted files under one prefix", 1000, plant_queue),
    "uploads": History("aborted uploads of one file", 500, plant_uploads),
    "nodes": History("replaced nodes", 1, play=replace_nodes),
    "audit": History("audit entries on each node", 10_000, plant_audit_entries),
}
