"""Tests of the oracle's check that a node stores a record only after the record's chunks."""

import random
from collections.abc import Callable

import msgspec
import pytest
from twisted.internet.task import Clock

from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.disk.chunks import digest_of
from sim.world.disk import SimulatedDrive
from tests.sim.test_oracle_disk_registry import Drives, put
from tests.support.random_seeds import self_test
from tests.support.sim_disk import drive_on, step, wait

pytestmark = [pytest.mark.long, self_test]

DATA = b"data"
DIGEST = digest_of(DATA)


class Chunked(Drives):
    """`Drives`, with a simulated drive for each node."""

    def __init__(self) -> None:
        super().__init__()
        self.clock = Clock()
        self.drives = {name: drive_on(self.clock) for name in ("n1", "n2")}
        self.disks = {name: drive.open() for name, drive in self.drives.items()}
        self.registry.drives = self.drives

    def store(self, at: str, data: bytes = DATA) -> None:
        wait(self.clock, self.disks[at].chunks.write(digest_of(data), data))

    def name(self, record: Record, write: str, *chunks: bytes) -> Record:
        draft = msgspec.structs.replace(self.write(write), body=b"", chunk_size=4, chunks=chunks)
        return put(record, draft)


def test_a_record_without_its_chunks_on_the_same_drive_is_a_violation() -> None:
    """Chunks on other drives do not count."""
    drives = Chunked()
    record = drives.name(Record(), "w1", DIGEST)
    drives.store("n1")
    drives.keep("n1", record)
    drives.keep("n1", record, table="held")
    assert drives.broken() == []
    assert drives.tally.exercised["I6"] == 2
    drives.keep("n2", record)
    assert drives.broken() == ["I6"]
    assert (
        "n2 stored a record of b/k in table records, but lacks"
        in drives.tally.violations[0].message
    )
    assert DIGEST.hex()[:12] in drives.tally.violations[0].message


def test_only_chunks_that_are_new_in_a_record_must_be_there() -> None:
    """An old chunk may have been lost to corruption."""
    drives = Chunked()
    drives.store("n1")
    first = drives.name(Record(), "w1", DIGEST)
    drives.keep("n1", first)
    drives.disks["n1"].chunks.delete(DIGEST)
    other = digest_of(b"more")
    drives.store("n1", b"more")
    second = drives.name(first, "w2", DIGEST, other)
    drives.keep("n1", second)
    assert drives.broken() == []
    drives.keep("n1", drives.name(second, "w3", DIGEST, digest_of(b"none")))
    assert drives.broken() == ["I6"]


def test_a_record_whose_chunk_is_not_synced_is_a_violation() -> None:
    drives = Chunked()
    drives.disks["n1"].chunks.write(DIGEST, DATA)
    while drives.drives["n1"].stored_at(DIGEST) is None:
        step(drives.clock)
    drives.keep("n1", drives.name(Record(), "w1", DIGEST))
    assert drives.broken() == ["I6"]
    assert "has not synced" in drives.tally.violations[0].message


def flip(drive: SimulatedDrive) -> None:
    assert drive.flip_chunk_bit(random.Random(1)) is not None


@pytest.mark.parametrize(("damage", "told"), [(flip, []), (lambda drive: None, ["I6"])])
def test_a_chunk_that_was_lost_to_corruption_is_excused(
    damage: Callable[[SimulatedDrive], None], told: list[str]
) -> None:
    """The node may find the damage while the record is on its way to the disk.

    The excuse ends when the chunk is written again.
    """
    drives = Chunked()
    drives.store("n1")
    damage(drives.drives["n1"])
    drives.disks["n1"].chunks.delete(DIGEST)
    drives.keep("n1", drives.name(Record(), "w1", DIGEST))
    assert drives.broken() == told
    drives.store("n1")
    drives.disks["n1"].chunks.delete(DIGEST)
    drives.keep("n1", drives.name(Record(), "w2", DIGEST), key="l")
    assert drives.broken() == [*told, "I6"]
