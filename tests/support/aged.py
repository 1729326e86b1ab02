"""Bucket tables with a long history."""

from twisted.internet.defer import succeed

from dynamo.features.access.rules.entries import Right, StoredKey, encode_key, key_entry_name
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.storage.bucket_table import BucketTable
from dynamo.kernel.storage.disk.group_commit import GroupCommitter
from dynamo.kernel.storage.row_codec import STATE
from sim.world.memory_engine import MemoryEngine

JOB_MS = 1_000_000
"""The time between two CI jobs."""


def job_tombstones(jobs: int, first: int = 0) -> list[Bucket]:
    """Return what CI jobs leave that each created and deleted a key, a bucket and a grant."""
    tombstones = []
    for number in range(first, first + jobs):
        name = f"ci-{number:06}"
        stamp = (number + 1) * JOB_MS << LOGICAL_BITS
        grant = Right(Bucket(name, 1).bucket_id, name, "write").entry_name
        contents = {name: b"", grant: b"", key_entry_name(name): encode_key(StoredKey(name, b""))}
        for entry, content in contents.items():
            created = Bucket(entry).create(stamp, 1, BucketProperties(entry=content))
            tombstones.append(created.delete(stamp + 1))
    return tombstones


def plant(engine, states) -> None:
    """Write states as a release before 0.7.0 does, without the index."""
    for state in states:
        row = state.name.encode()
        engine.tables["buckets"].set(row, STATE.encode(row, state))


def open_table(engine: MemoryEngine | None = None, incarnation: int = 0) -> BucketTable:
    """Start a bucket table whose commits take no time."""
    engine = engine or MemoryEngine()
    table = BucketTable(engine, GroupCommitter(engine, lambda call: succeed(call())))
    table.load(incarnation)
    return table


def aged_table(states) -> BucketTable:
    engine = MemoryEngine()
    plant(engine, states)
    return open_table(engine)
