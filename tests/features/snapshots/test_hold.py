"""Snapshots that are taken under a hold restore every file, whatever moves between them."""

import gc

import pytest

from dynamo.kernel.background.snapshot_hold import SnapshotHold
from dynamo.kernel.membership.layout.progress import LayoutProgress
from dynamo.runtime.locks import Semaphore
from sim.clients.http_client import request_bytes
from tests.support.operated_fleet import OperatedFleet, make_content, make_paths

PATHS = make_paths("k", 12)
MACHINES = (1, 2, 3, 4)
APART_S = 10
LEAVE = request_bytes(b"POST", b"/v1/cluster/leave", [], b"{}")


@pytest.fixture(scope="module", autouse=True)
def discard_killed_nodes():
    """A restore kills nodes in the middle of a conversion. When their coroutines are finalized,
    a released lock must not resume the others, which crashes the interpreter."""
    yield
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Semaphore, "release", lambda _: None)
        gc.collect()


class SnapshotFleet(OperatedFleet):
    def __init__(self, **bucket):
        super().__init__(1, 4, rebuild_after=None)
        self.create_bucket(1, "b", **bucket)
        self.snapshots = {}

    def hold(self):
        return self.say("snapshot hold 10m", 0)

    def take(self, *machines):
        """Each node restarts for its snapshot, which the hold must survive."""
        for machine in machines:
            self.snapshots[machine] = self.snapshot(machine)
            self.start(machine)
            self.run(2)

    def restore_all(self):
        """Let the cluster go on, and then restore it after the hold has expired."""
        self.say("snapshot release", 0)
        self.run(1)
        for machine in MACHINES:
            self.restore(machine, self.snapshots[machine])
        self.run(600)
        for machine in MACHINES:
            self.start(machine)
        self.wait_until(lambda: all(map(self.is_serving, MACHINES)), "No restore")
        self.run(3)

    def list_chunks(self):
        hosts = self.world.hosts.values()
        return {(host.name, digest) for host in hosts for digest in host.drive.chunks_written}


def test_files_that_become_due_for_encoding_between_snapshots_are_restored():
    cluster = SnapshotFleet(n=2, quorum="strict")
    cluster.store(PATHS)
    replicas = cluster.list_chunks()
    cluster.hold()
    cluster.take(1, 2)
    cluster.set_code("3+1")
    cluster.run(APART_S)
    assert "The hold for snapshots lasts another" in cluster.say("status", 0)
    cluster.take(3, 4)
    assert replicas <= cluster.list_chunks()
    cluster.restore_all()
    assert not cluster.list_unreadable(PATHS)


@pytest.mark.long
def test_fragments_of_an_earlier_scheme_stay_until_the_hold_ends():
    cluster = SnapshotFleet(n=2, quorum="strict")
    cluster.store(PATHS)
    cluster.set_code("3+1")
    cluster.run(10)
    fragments = cluster.list_chunks()
    cluster.hold()
    cluster.take(1, 2)
    cluster.set_code("off")
    cluster.delete(1, PATHS[0])
    cluster.run(APART_S)
    cluster.take(3, 4)
    assert fragments <= cluster.list_chunks(), "an earlier snapshot may have the deleted file"
    cluster.restore_all()
    assert not cluster.list_unreadable(PATHS[1:])
    response = cluster.get(1, PATHS[0])
    assert response.status == 404 or response.body == make_content(PATHS[0])


@pytest.mark.long
def test_a_drain_that_begins_between_snapshots_ends_after_the_restore():
    cluster = SnapshotFleet(n=1)
    cluster.store(PATHS)
    cluster.hold()
    cluster.take(1, 2)
    assert cluster.send(4, LEAVE).status == 202
    cluster.run(APART_S)
    assert cluster.layout.stage == "coming"
    cluster.take(3, 4)
    cluster.restore_all()
    cluster.await_ring(["n1", "n2", "n3"])
    assert not cluster.list_unreadable(PATHS)


@pytest.mark.long
def test_a_node_that_has_already_drained_leaves_only_after_the_hold(monkeypatch):
    cluster = SnapshotFleet()
    with monkeypatch.context() as patch:
        patch.setattr(LayoutProgress, "can_advance", lambda *_: False)
        assert cluster.send(4, LEAVE).status == 202
        cluster.wait_until(lambda: cluster.view(4).layouts.synced, "n4 did not drain")
        cluster.hold()
    cluster.run(APART_S)
    assert cluster.layout.stage == "coming"
    cluster.say("snapshot release", 0)
    cluster.await_ring(["n1", "n2", "n3"])


@pytest.mark.long
def test_a_former_owner_keeps_the_replicas_that_it_has_not_handed_over():
    cluster = SnapshotFleet(n=1)
    cluster.hold()
    cluster.store(PATHS, n="3", w="3")
    replicas = cluster.list_chunks()
    cluster.run(APART_S)
    assert replicas == cluster.list_chunks()
    cluster.say("snapshot release", 0)
    cluster.wait_until(lambda: 3 * len(cluster.list_chunks()) == len(replicas), "No cleanup")


@pytest.mark.long
def test_hints_are_delivered_but_kept_for_a_node_that_was_down_at_its_snapshot():
    cluster = SnapshotFleet(n=1)
    cluster.kill(4)
    cluster.run(15)
    cluster.store(PATHS)
    assert "members that are down: n4" in cluster.hold()
    cluster.take(4)
    cluster.run(APART_S)
    assert cluster.world.node("n4").records.totals()[0]
    assert "snapshot_hold" in cluster.read_problems(4)
    cluster.take(1, 2, 3)
    cluster.restore_all()
    cluster.wait_until(lambda: not cluster.list_unreadable(PATHS), "The hints were not delivered")


@pytest.mark.long
@pytest.mark.parametrize("task", ["coding", "rebalance"])
def test_a_conversion_in_flight_frees_nothing_until_the_hold_ends(task, monkeypatch):
    cluster = SnapshotFleet(n=2)
    cluster.store(PATHS[:1])
    if task == "rebalance":
        cluster.set_code("3+1")
        cluster.run(5)
    chunks = cluster.list_chunks()
    with monkeypatch.context() as patch:  # The hold begins with the first new chunk.
        patch.setattr(SnapshotHold, "is_active", lambda _: bool(cluster.list_chunks() - chunks))
        cluster.set_code("2+1")
        cluster.run(10)
        assert chunks < cluster.list_chunks()
    cluster.wait_until(lambda: chunks - cluster.list_chunks(), "The conversion did not resume")


@pytest.mark.long
def test_a_hold_is_bounded_never_shortened_and_expires():
    cluster = SnapshotFleet()
    assert "a second to a day" in cluster.say("snapshot hold 2d", 2)
    cluster.say("snapshot hold 10s", 0)
    cluster.say("snapshot hold 1s", 0)
    cluster.run(5)
    assert "snapshot_hold" in cluster.read_problems(3)
    cluster.run(6)
    assert "snapshot_hold" not in cluster.read_problems(3)
    assert "take all snapshots again" in cluster.say("snapshot release", 1)


@pytest.mark.long
def test_the_command_fails_unless_every_running_member_has_stored_the_hold():
    cluster = SnapshotFleet()
    drive = cluster.world.hosts["n4"].drive
    drive.full = True
    drive.has_reserve = False
    result = cluster.dynamo("snapshot hold 10m", "n1")
    assert result.exit_code
    assert "n4 did not confirm" in result.output


@pytest.mark.long
def test_commands_that_wait_for_the_hold_name_it():
    cluster = SnapshotFleet()
    cluster.hold()
    cluster.kill(4)
    cluster.run(10)
    cluster.store(PATHS)
    cluster.start(4)
    cluster.run(5)
    assert "The hold for snapshots lasts" in cluster.say("wait --timeout 1", 1)
    assert "The hold for snapshots lasts" in cluster.say("ring leave n4", 2)
