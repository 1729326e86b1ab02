"""Tests of `GET /v1/room`, of its metrics and its words, on a cluster with made-up disks."""

import json
from typing import Any

import pytest

from dynamo.api.cluster import RoomJson
from dynamo.api.model import DiskSpace
from dynamo.cli.capacity import capacity_lines
from dynamo.kernel.storage.disk.disk import RESERVE_BYTES
from dynamo.ops.capacity.store import USAGE_HISTORY_KEY
from tests.support.replies import build
from tests.support.s3 import S3Cluster

GB, DAY = 10**9, 86400


class Store:
    """Three nodes, whose wall clocks can jump."""

    def __init__(self) -> None:
        self.s3 = S3Cluster()
        self.cluster, self.days = self.s3.cluster, 0
        self.s3.make_bucket("photos")
        self.s3.put("a", b"x" * 1000, "photos")

    def pass_days(self, days: int, free: int) -> None:
        self.days += days
        for node in self.cluster.up:
            store = node.self_check.capacity.store
            store.disk.health.space = DiskSpace(100 * GB, free + RESERVE_BYTES)
            store.wall_clock = lambda: 1.8e9 + self.days * DAY
        self.cluster.pass_time(6)

    def restart(self) -> Any:
        self.cluster.nodes["n2"].kill()
        return self.cluster.start("n2")

    def get(self, path: str) -> bytes:
        port = self.cluster.up[0].config.listen.api.port
        return self.s3.ask("GET", path, at="n2", port=port).body

    def room(self) -> dict[str, Any]:
        return json.loads(self.get("/v1/room"))


@pytest.mark.long
def test_capacity_is_reported_and_its_history_survives_a_restart() -> None:
    store = Store()
    store.pass_days(0, free=90 * GB)
    store.s3.put("b", b"x" * 4000, "photos")
    store.restart()
    store.cluster.until(store.cluster.whole, "n2 is back")
    store.pass_days(7, free=62 * GB)
    room = store.room()
    assert [sample["used"] for sample in room["history"]] == [1000, 5000, 5000]
    assert list(capacity_lines(build(RoomJson, room))) == [
        "Files take 5 kB. Remaining capacity: 62 GB with 3 replicas each. The disks have 186 GB "
        "free of 300 GB.",
        "Buckets: photos 5 kB.",
        "Usage grew by 4 kB in 7 days. At this rate the disk of n1 will be full in 16 days.",
    ]
    assert b"The disk of n2 will be full in 16 days" in store.get("/v1/problems")
    metrics = store.get("/metrics").decode().splitlines()
    assert 'dynamo_bucket_bytes{bucket="photos"} 5000.0' in metrics
    assert "dynamo_disk_free_bytes 6.2e+10" in metrics
    assert "dynamo_disk_growth_bytes_per_day 4e+09" in metrics


@pytest.mark.long
def test_a_member_that_is_down_is_reported_and_the_files_still_count() -> None:
    store = Store()
    assert list(capacity_lines(build(RoomJson, store.room()))) == [], "no disk is known"
    store.pass_days(0, free=90 * GB)
    store.cluster.up[2].kill()
    store.cluster.pass_time(30)
    room = store.room()
    assert (room["used"], room["fits"], room["not_counted"]) == (1000, 90 * GB, ["n3"])


def test_a_damaged_history_starts_over() -> None:
    store = Store()
    store.pass_days(0, free=90 * GB)
    store.cluster.nodes["n2"].engine.commit(
        [lambda txn: txn.put("meta", USAGE_HISTORY_KEY, b"garbage")]
    )
    assert store.restart().self_check.capacity.store.history.samples == ()


def test_inodes_limit_the_capacity_and_are_reported_before_they_run_out() -> None:
    store = Store()
    for node in store.cluster.up:
        space = DiskSpace(100 * GB, 91 * GB, inodes=100_000, inodes_free=10_000)
        node.self_check.capacity.store.disk.health.space = space
    store.cluster.pass_time(6)
    assert store.room()["fits"] == GB
    problems = store.get("/v1/problems")
    assert b"10,000 of its 100,000 inodes are free" in problems
    assert b"df -i" in problems
    assert b"dynamo_disk_free_inodes 10000.0" in store.get("/metrics")


def test_a_shared_disk_gains_no_capacity_when_one_of_its_nodes_dies() -> None:
    store = Store()
    for node in store.cluster.up:
        node.kernel.storage.disk.health.space = DiskSpace(100 * GB, 90 * GB + RESERVE_BYTES, "one")
    assert store.room()["fits"] == 30 * GB
    store.cluster.up[2].kill()
    store.cluster.pass_time(30)
    assert store.room()["fits"] == 30 * GB
