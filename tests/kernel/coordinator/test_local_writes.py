"""Writes through an owner whose disk hangs, before or after their records were made."""

from types import SimpleNamespace

import pytest

from dynamo.errors import StorageFault
from dynamo.kernel.coordinator.local_writes import LocalWrite, LocalWrites
from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.disk.health import DiskStalled
from dynamo.kernel.storage.records import actor_epochs
from tests.support.cluster import TestCluster
from tests.support.hanging_sync import HangingSync


@pytest.fixture
def cluster() -> TestCluster:
    made = TestCluster(3)
    made.wait(made.nodes["n1"].kernel.replica.reserver.persist_crash_marker())
    return made


def refuse(txn: Transaction) -> None:
    raise StorageFault("The disk still fails.")


def wake(cluster: TestCluster) -> None:
    drive = cluster.nodes["n1"].drive
    drive.hangs = False
    while drive.waiting:
        drive.waiting.popleft()()
    cluster.pass_time(1)


def test_writes_continue_without_a_disk_that_hangs_and_make_one_version_each(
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


def test_a_write_that_fails_over_from_a_late_commit_is_no_disk_error(cluster: TestCluster) -> None:
    """The commit thread may lack a CPU, or be completing a huge multipart upload."""
    node = cluster.nodes["n1"]
    disk = node.kernel.storage.disk
    node.records.committer.replace_executor(disk.health.watch("store", disk.run))
    node.drive.hangs = True
    cluster.put("n1", "key", b"body")
    wake(cluster)
    assert (disk.health.recent_errors, disk.health.faults) == ((), {})


def test_the_only_owner_of_a_file_waits_for_its_slow_disk() -> None:
    cluster = TestCluster(3, n=1)
    owner = cluster.ranking("key")[0]
    cluster.nodes[owner].drive.delay = 1.5
    cluster.put(owner, "key", b"body", options={"quorum": "strict"})
    assert cluster.bodies(owner, "key") == [b"body"]


@pytest.mark.parametrize("end", ["crash", "stop", "fault", "crash and fault"])
def test_a_dot_that_was_sent_and_never_reached_the_disk_is_not_used_again(
    cluster: TestCluster, end: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    sync = HangingSync(cluster)
    cluster.put("n1", "key", b"first")
    assert cluster.nodes["n2"].held("key").context == {"n1": 1}
    cluster.nodes["n1"].records.committer.queue.clear()  # Its own copy is refused too.
    if end == "crash and fault":
        monkeypatch.setattr(actor_epochs, "resume_actor_epoch", refuse)
    elif end != "crash":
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


def test_a_record_is_not_sent_early_once_a_stop_removes_the_marker(cluster: TestCluster) -> None:
    HangingSync(cluster)
    cluster.begin(cluster.put_later("n1", "key"))
    cluster.pass_time(0.2)
    cluster.nodes["n1"].kernel.replica.reserver.close()
    cluster.pass_time(2)
    assert not cluster.nodes["n2"].held("key").has_history()


def test_a_job_that_a_full_disk_runs_again_takes_no_dot_that_was_sent(cluster: TestCluster) -> None:
    """The second write was signed in an epoch that the failed commit had begun."""
    node, sent = cluster.nodes["n1"], []
    writes = LocalWrites(node.kernel.replica.reserver, cluster.schedule)
    first, second = (LocalWrite(SimpleNamespace(start=sent.append)) for _ in range(2))
    txn, record = object(), Record({"n1": 1})
    for write, signer in ((first, "n1"), (second, "n1~1~2")):
        writes.watch(write)
        writes.save_record(write, txn, record, signer)
    cluster.schedule.run_while(lambda: not sent, cluster.schedule.now + 5)
    assert (first.has_failed_over, second.has_failed_over) == (True, False)
    with pytest.raises(DiskStalled):
        writes.save_record(second, object(), record, "n1")
