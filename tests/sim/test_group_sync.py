"""Cuts the power of a simulated disk at every step between a chunk write and its commit."""

from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from dynamo.errors import MissingChunks
from dynamo.kernel.replica.chunk_verification import find_unverified
from dynamo.kernel.replica.local import LocalReplica
from dynamo.kernel.storage.disk.chunks import digest_of
from dynamo.kernel.storage.records.row_repair import merge_with_lost_chunks
from sim.world.disk_chunks import GROUP_CHUNKS
from tests.support.disk import BUCKET_ID, build_records, now, record
from tests.support.sim_disk import drive_on, step, wait

CHUNKS = {digest_of(b"chunk %d" % n): b"chunk %d" % n for n in range(GROUP_CHUNKS + 2)}
"""A writer flushes the first group, and the commit flushes the rest."""

RECORD = record("file", "other", 1, *CHUNKS)


class PowerCut(Exception):
    pass


class Machine:
    """A replica on a simulated drive, whose power fails at step `cut_at`."""

    def __init__(self, seed: int = 0, cut_at: int = -1) -> None:
        self.clock = Clock()
        self.drive = drive_on(self.clock, seed)
        self.start()
        self.steps, self.cut_at = count(), cut_at
        files = self.drive.chunk_files
        for name in ("sync_data", "rename", "sync"):
            setattr(files, name, partial(self.take_step, getattr(files, name)))

    def start(self) -> None:
        disk, unused = self.drive.open(), list[Any]([None] * 6)
        self.records = build_records(disk.engine, disk.chunks, disk.run)
        self.replica = LocalReplica("n1", self.records, *unused)

    def take_step(self, operation: Callable[..., None], *args: Any) -> None:
        if next(self.steps) == self.cut_at:
            self.drive.crash()
            raise PowerCut
        operation(*args)

    def run(self, work: Any) -> Any:
        return wait(self.clock, Deferred.fromCoroutine(work))

    async def write_chunks(self) -> None:
        for digest, data in CHUNKS.items():
            await self.replica.write_chunk(digest, data)

    async def commit(self) -> None:
        await self.records.merge(BUCKET_ID, b"key", RECORD)

    async def upload(self) -> None:
        await self.write_chunks()
        await self.commit()


def upload_until_power_cut(seed: int, cut_at: int) -> bool:
    """Check what survives. Return True if the upload was acknowledged first."""
    machine = Machine(seed, cut_at)
    drive, uploaded = machine.drive, Deferred.fromCoroutine(machine.upload())
    while drive.is_open and not uploaded.called:
        try:
            machine.take_step(step, machine.clock)
        except PowerCut:
            break
    if uploaded.called:
        now(uploaded)
        drive.crash()
    machine.cut_at = -1
    machine.start()
    assert drive.chunks_written.items() <= CHUNKS.items(), "a torn file has a chunk's name"
    if machine.records.read(BUCKET_ID, b"key").versions:
        assert drive.chunks_written == CHUNKS
    else:
        assert not uploaded.called
    return uploaded.called


@pytest.mark.long
def test_no_power_cut_leaves_a_torn_chunk_or_a_record_without_its_chunks() -> None:
    for seed in range(4):
        steps = next(cut_at for cut_at in range(200) if upload_until_power_cut(seed, cut_at))
        assert steps > 5 * len(CHUNKS)


def test_a_record_is_rejected_if_a_restart_has_discarded_its_staged_chunks() -> None:
    machine = Machine()
    machine.run(machine.write_chunks())
    machine.drive.kill()
    machine.start()
    with pytest.raises(MissingChunks) as caught:
        machine.run(machine.commit())
    assert set(caught.value.digests) == set(list(CHUNKS)[GROUP_CHUNKS:])
    machine.run(machine.upload())
    assert machine.drive.chunks_durable == CHUNKS


def test_the_repair_of_a_referenced_chunk_is_durable_without_a_commit() -> None:
    machine = Machine()
    machine.run(merge_with_lost_chunks(machine.records, (BUCKET_ID, b"key", RECORD, False), CHUNKS))
    machine.run(machine.write_chunks())
    assert machine.drive.chunks_durable == CHUNKS


def test_a_merge_that_changes_nothing_still_syncs_the_chunks_of_its_record() -> None:
    machine = Machine()
    machine.run(machine.write_chunks())
    machine.run(merge_with_lost_chunks(machine.records, (BUCKET_ID, b"key", RECORD, False), CHUNKS))
    assert machine.drive.chunks_durable == CHUNKS


def test_chunks_that_a_replica_reports_as_present_or_intact_are_durable() -> None:
    asked, verified = Machine(), Machine()
    for machine in (asked, verified):
        machine.run(machine.write_chunks())
    assert not asked.records.missing_chunks(CHUNKS)
    assert not verified.run(find_unverified(verified.replica, list(CHUNKS)))
    assert asked.drive.chunks_durable == verified.drive.chunks_durable == CHUNKS


def test_chunks_are_synced_before_a_pending_list_references_them() -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("dynamo.kernel.storage.records.chunk_references.CHUNKS_PER_JOB", 2)
        machine = Machine()
        machine.run(machine.upload())
    assert machine.drive.chunks_durable == CHUNKS
