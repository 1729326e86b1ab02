"""Writes through an owner whose disk hangs, before or after their records were made."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import pytest
from twisted.internet.defer import Deferred

from dynamo.errors import StorageFault
from dynamo.kernel.storage.disk.engine import Job, Transaction
from tests.support.cluster import TestCluster


class HangingSync:
    """Lets the next commit of n1 run its jobs, and then wait for a sync that the test ends."""

    def __init__(self, cluster: TestCluster) -> None:
        self._committer = committer = cluster.nodes["n1"].records.committer
        self._run, committer._run = committer._run, self._hang
        self._engine, self._synced = committer._engine, Deferred[Any]()

    def _hang(self, commit: Callable[[], Any]) -> Deferred[Any]:
        self._committer._run, self._committer._engine = self._run, self
        commit()
        self._committer._engine = self._engine
        return self._synced

    def commit(self, jobs: Sequence[Job]) -> None:
        def run_and_undo(txn: Transaction) -> None:
            for job in jobs:
                job(txn)
            raise StorageFault("The sync has not ended.")

        self._engine.commit([run_and_undo])

    def fail(self) -> None:
        self._synced.errback(StorageFault("The disk has given up."))


@pytest.fixture
def cluster() -> TestCluster:
    made = TestCluster(3)
    made.wait(made.nodes["n1"].kernel.replica.reserver.ready())
    return made


def wake(cluster: TestCluster) -> None:
    drive = cluster.nodes["n1"].drive
    drive.hangs = False
    while drive.waiting:
        drive.waiting.popleft()()
    cluster.pass_time(1)


def test_writes_go_on_without_a_disk_that_hangs_and_make_one_version_each(
    cluster: TestCluster,
) -> None:
    cluster.nodes["n1"].drive.hangs, began = True, cluster.schedule.now
    cluster.put("n1", "first", b"1")
    cluster.put("n1", "second", b"2")
    assert cluster.schedule.now - began < 1
    wake(cluster)
    for key in ("first", "second"):
        assert cluster.nodes["n1"].held(key) == cluster.nodes["n2"].held(key)
        assert len(cluster.nodes["n1"].held(key).versions) == 1
    cluster.put("n1", "third", b"3")
    assert cluster.nodes["n2"].held("third").context == {"n1": 1}


def test_the_only_owner_of_a_file_waits_for_its_slow_disk() -> None:
    cluster = TestCluster(3, n=1)
    owner = cluster.ranking("key")[0]
    cluster.nodes[owner].drive.delay = 1.5
    cluster.put(owner, "key", b"body", options={"quorum": "strict"})
    assert cluster.bodies(owner, "key") == [b"body"]


@pytest.mark.parametrize("end", ["crash", "stop", "fault"])
def test_a_dot_that_was_sent_and_never_reached_the_disk_is_not_used_again(
    cluster: TestCluster, end: str
) -> None:
    sync = HangingSync(cluster)
    cluster.put("n1", "key", b"first")
    assert cluster.nodes["n2"].held("key").context == {"n1": 1}
    cluster.nodes["n1"].records.committer._queue.clear()  # Its own copy is refused too.
    if end != "crash":
        sync.fail()
    if end == "stop":
        cluster.wait(cluster.nodes["n1"].kernel.replica.reserver.close())
    if end != "fault":
        cluster.restart("n1")
    cluster.put("n1", "key", b"second", context={})
    assert b"second" in cluster.bodies("n2", "key")
    assert len(cluster.nodes["n2"].held("key").context) == 2


def test_a_record_is_not_sent_early_without_the_marker() -> None:
    cluster = TestCluster(3)
    HangingSync(cluster)
    cluster.begin(cluster.put_later("n1", "key"))
    cluster.pass_time(5)
    assert not cluster.nodes["n2"].held("key").has_history()
