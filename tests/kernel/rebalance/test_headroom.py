"""Changes whose data does not fit: the warning, the pause of the transfer, and each way out."""

import json
from hashlib import shake_128

import pytest

from dynamo.client.failure import EXIT_WARNING
from tests.support.operated_fleet import FILE_BYTES, OperatedFleet, make_paths

pytestmark = pytest.mark.long

PATHS = make_paths("old", 64)
HOSTS = ("n1", "n2", "n3", "n4")
INLINE_BYTES = 400


class TightFleet(OperatedFleet):
    """Four nodes, of which each has space for 95 % of the files. A fifth has yet to join."""

    def __init__(self, size=FILE_BYTES, share=0.95, **properties):
        super().__init__(1, 4, rebuild_after=None, spares=1)
        self.size = size
        self.create_bucket(1, "b", conflicts="latest", **properties)
        self.upload(PATHS)
        self.run(2)
        drives = [self.world.hosts[name].drive for name in HOSTS]
        total = sum(drive.bytes_used for drive in drives) // properties.get("n", 3)
        for drive in drives:
            drive.bytes_max = round(share * total)
        self.run(6)

    def upload(self, paths):
        for path in paths:
            self.put(1, path, shake_128(path.encode()).digest(self.size))

    def assert_readable(self, paths):
        for path in paths:
            assert self.get(1, path).body == shake_128(path.encode()).digest(self.size), path

    def assert_paused(self):
        """Check that the status explains the pause, and that reads and uploads work."""
        self.run(20)
        assert "is paused, to keep its remaining space for uploads" in self.say(
            "status", EXIT_WARNING
        )
        assert "is paused, to keep the remaining space" in self.say("wait --timeout 1", 1)
        self.assert_readable(PATHS)
        self.upload(["b/new"])
        assert not any(
            self.world.node(name).kernel.storage.disk.health.is_full for name in HOSTS[:3]
        )

    def take(self, way_out, weight=1.0):
        """Make space, and check that the transfer finishes with all replicas."""
        kept_paths = PATHS
        if way_out == "delete":
            kept_paths = PATHS[:32]
            for path in PATHS[32:]:
                self.delete(1, path)
        else:
            self.world.admit("n5", weight)
            self.world.start("n5")
        self.run(10)
        self.say("wait --timeout 300", 0)
        assert "paused" not in self.say("status")
        self.assert_readable([*kept_paths, "b/new"])


WAYS_OUT = pytest.mark.parametrize("way_out", ["delete", "node"])


@pytest.mark.parametrize("size", [FILE_BYTES, INLINE_BYTES])
@WAYS_OUT
def test_a_removal_that_does_not_fit_warns_and_pauses(way_out, size):
    cluster = TightFleet(size)
    cluster.fail("n4")
    cluster.run(20)
    if size == FILE_BYTES:
        status = cluster.say("status")
        assert "Its data would not fit" in status
        assert "dynamo ring replace n4" in status
        assert "fit" not in cluster.say("ring replace n4", 0)
    output = cluster.say("ring remove n4 --yes", 0)
    assert "n4 has left the ring" in output
    if size == FILE_BYTES:
        assert "The data does not fit" in output
        assert "dynamo ring replace n4" in output
        assert "Clients are not affected" not in output
    cluster.assert_paused()
    cluster.take(way_out, weight=3.0)  # With eight partitions, equal shares differ too much.


@WAYS_OUT
def test_a_leaving_node_stays_while_the_transfer_is_paused(way_out):
    cluster = TightFleet()
    output = cluster.say("ring leave n4 --yes", EXIT_WARNING)
    assert "The data does not fit" in output
    assert "is paused" in output
    cluster.assert_paused()
    assert cluster.layout.stage == "coming"
    assert "dynamo ring cancel n4" in cluster.say("doctor")
    cluster.take(way_out)
    assert not cluster.layout.has_member("n4")


@pytest.mark.parametrize(("way_out", "size"), [("delete", INLINE_BYTES), ("node", FILE_BYTES)])
def test_a_higher_n_that_does_not_fit_warns_and_pauses(way_out, size):
    cluster = TightFleet(size, n=2)
    output = cluster.say("bucket set b --n 4", 0)
    assert size != FILE_BYTES or "The data does not fit" in output
    cluster.assert_paused()
    cluster.take(way_out, weight=1.5)


def test_plans_say_whether_they_fit(tmp_path):
    cluster = TightFleet()
    assert "The data does not fit. n1 needs" in cluster.say("ring plan --weight n1:9", 0)
    assert "The data does not fit" in cluster.say("ring plan --zone n1:other", 0)
    assert "Clients are not affected" not in cluster.say("ring plan --join n9", 0)
    file = tmp_path / "buckets.yaml"
    file.write_text("buckets: {b: {n: 4}}")
    assert "The data does not fit" in cluster.say(f"apply {file} --dry-run", 0)
    for name in HOSTS:
        cluster.world.hosts[name].drive.bytes_max *= 2
    cluster.run(6)
    assert "fit" not in cluster.say(f"apply {file} --dry-run", 0)
    assert "Clients are not affected" in cluster.say("ring plan --leave n4", 0)
    assert json.loads(cluster.dynamo("ring plan --leave n4 --json").stdout)["fits"] is True


def test_a_node_within_its_headroom_gets_the_writes_that_it_missed():
    cluster = TightFleet()
    drive = cluster.world.hosts["n2"].drive
    drive.bytes_max = drive.bytes_used + 4 * FILE_BYTES
    cluster.fail("n2")
    cluster.upload(make_paths("missed", 2))
    cluster.revive("n2")
    cluster.run(10)
    cluster.say("wait --timeout 60", 0)


def test_a_leaving_node_stays_although_n_is_raised_and_lowered_during_the_pause():
    cluster = TightFleet()
    cluster.say("ring leave n4 --yes", EXIT_WARNING)
    cluster.say("bucket set b --n 4", 0)
    cluster.run(8)
    cluster.say("bucket set b --n 3 --yes", 0)
    cluster.assert_paused()
    assert cluster.layout.has_member("n4")


def test_strict_reads_leave_the_headroom_of_future_owners_alone():
    cluster = TightFleet(share=0.65, quorum="strict", n=2)
    cluster.say("ring leave n4 --yes", EXIT_WARNING)
    cluster.run(20)
    drives = [cluster.world.hosts[name].drive for name in HOSTS[:3]]
    chunk_counts = [len(drive.chunks_written) for drive in drives]
    cluster.assert_readable(PATHS)
    assert [len(drive.chunks_written) for drive in drives] == chunk_counts
    cluster.assert_paused()
    cluster.take("delete")


def test_lowering_n_during_its_transfer_leaves_the_headroom_alone():
    cluster = TightFleet(share=0.75, n=2)
    drives = [cluster.world.hosts[name].drive for name in HOSTS]
    cluster.say("bucket set b --n 4", 0)
    cluster.run(2)
    cluster.say("bucket set b --n 2 --yes", 0)
    for _ in range(40):
        cluster.run(0.25)
        assert all(drive.bytes_used < 0.95 * drive.bytes_max for drive in drives)
    cluster.say("wait --timeout 300", 0)
    cluster.assert_readable(PATHS)
