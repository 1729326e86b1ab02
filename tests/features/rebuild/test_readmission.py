"""An evicted node or disk rejoins only if it fits, and a failed return ends without an operator."""

import pytest

from dynamo.features.rebuild.rules.fit import ReturnForecast
from tests.support.operated_fleet import FILE_BYTES, OperatedFleet, make_paths

OLD = make_paths("old", 6)
NEW = make_paths("new", 20)


class ReturnFleet(OperatedFleet):
    def __init__(self, size=4, **options):
        super().__init__(1, size, rebuild_after=5, **options)
        self.create_bucket(1, "b", quorum="strict")
        self.store(OLD, w="3")

    def evict(self, unit):
        self.fail(unit)
        self.await_ring(self.members_except(unit))

    def limit(self, name, free_files):
        drive = self.world.hosts[name].drive
        drive.bytes_max = None if free_files is None else drive.bytes_used + free_files * FILE_BYTES

    def await_reason(self, text):
        def read_reason():
            return self.read_problems(1).get("rebuild_return_waits", {}).get("says", "")

        assert self.world.run_until(lambda: text in read_reason(), 2, 60), read_reason()

    def purge(self, paths):
        for path in paths:
            self.delete(1, path)
        self.await_members_purged(self.layout.names())


@pytest.mark.long
def test_a_node_that_does_not_fit_stays_evicted_and_delivers_its_writes():
    cluster = ReturnFleet()
    links = cluster.cut_off(["n4"])
    cluster.run(10)
    alone = make_paths("alone", 6)
    cluster.store(alone, 4, w="1", quorum="sloppy")
    cluster.await_ring(cluster.members_except("n4"))
    cluster.store(NEW)
    cluster.limit("n4", 2)
    cluster.run(6)
    version = cluster.layout.version
    cluster.reconnect(links)
    cluster.await_reason("The share of n4 does not fit")
    cluster.purge(OLD[:2])
    assert not cluster.list_unreadable(alone)
    assert "does not fit" in cluster.say("status")
    advice = cluster.say("doctor")
    assert not [text for text in ("fetching", "up again", "ring remove") if text in advice]
    assert cluster.layout.version == version
    cluster.limit("n4", None)
    cluster.await_ring(cluster.world.names)
    assert cluster.list_unreadable(OLD + NEW + alone) == OLD[:2]


@pytest.mark.long
def test_a_nearly_full_node_rejoins_with_the_replicas_that_it_has():
    cluster = ReturnFleet()
    cluster.store(NEW, w="3")
    cluster.evict("n4")
    cluster.limit("n4", 6)
    cluster.revive("n4")
    cluster.await_ring(cluster.world.names)
    assert not cluster.world.node("n4").background.cleanup.dropped


@pytest.mark.long
@pytest.mark.parametrize("has_reserve", [True, False])
def test_a_full_evicted_node_blocks_no_purge_and_no_rebuild(has_reserve):
    cluster = ReturnFleet(5)
    cluster.evict("n5")
    drive = cluster.world.hosts["n5"].drive
    drive.full = True
    cluster.revive("n5")
    cluster.await_reason("The disk of n5 is full")
    drive.has_reserve = has_reserve
    cluster.purge(OLD[:4])
    cluster.fail("n4")
    cluster.await_ring(["n1", "n2", "n3"])
    drive.full = False
    cluster.await_ring(cluster.members_except("n4"))
    assert cluster.list_unreadable(OLD) == OLD[:4]


@pytest.mark.long
def test_a_disk_that_returns_full_stays_evicted_while_its_node_rejoins():
    cluster = ReturnFleet(with_disks=1)
    cluster.evict("n4")
    cluster.world.hosts["n4/2"].drive.full = True
    cluster.revive("n4")
    cluster.await_ring(cluster.members_except("n4/2"))
    cluster.await_reason("The disk of n4/2 is full")
    assert "evicted" in cluster.say("disk list")
    cluster.purge(OLD[:4])
    cluster.world.hosts["n4/2"].drive.full = False
    cluster.await_ring(cluster.world.names)
    assert cluster.list_unreadable(OLD) == OLD[:4]


@pytest.mark.long
def test_a_return_that_fills_the_disk_is_withdrawn_and_retried_ever_later(monkeypatch):
    monkeypatch.setattr(ReturnForecast, "select_members", lambda _, members: (members, ""))
    cluster = ReturnFleet()
    cluster.evict("n4")
    cluster.store(NEW)
    cluster.limit("n4", 4)
    version = cluster.layout.version
    cluster.revive("n4")
    cluster.await_reason("withdrawn, because a disk became full")
    cluster.wait_until(lambda: cluster.layout.version == version + 4, "No second withdrawal")
    cluster.purge(OLD[:2])
    cluster.run(40)
    assert (cluster.layout.version, cluster.layout.list_fully_evicted()) == (version + 4, ["n4"])
    cluster.limit("n4", None)
    cluster.say("rebuild resume", 0)
    cluster.await_ring(cluster.world.names)
    assert cluster.list_unreadable(OLD + NEW) == OLD[:2]


@pytest.mark.long
def test_the_return_of_a_node_that_dies_again_is_withdrawn_even_during_a_pause():
    cluster = ReturnFleet()
    cluster.evict("n4")
    cluster.say("rebuild pause 1h", 0)
    runner = cluster.world.node("n1").background.runner
    runner.pause("transfer")
    cluster.revive("n4")
    cluster.wait_until(lambda: cluster.layout.returning, "n4 was not readmitted")
    cluster.store(NEW[:6])
    cluster.evict("n4")
    assert not cluster.list_unreadable(OLD + NEW[:6])
    runner.resume("transfer")
    cluster.revive("n4")
    cluster.await_ring(cluster.world.names)


@pytest.mark.long
def test_a_node_that_returns_full_does_not_cancel_its_rebuild():
    cluster = ReturnFleet()
    runner = cluster.world.node("n1").background.runner
    runner.pause("transfer")
    cluster.fail("n4")
    cluster.wait_until(lambda: cluster.layout.evicted, "n4 was not evicted")
    cluster.world.hosts["n4"].drive.full = True
    cluster.revive("n4")
    cluster.run(10)
    runner.resume("transfer")
    cluster.await_ring(cluster.members_except("n4"))


@pytest.mark.long
def test_a_node_that_lacks_the_votes_to_rejoin_says_so():
    cluster = ReturnFleet()
    cluster.evict("n4")
    cluster.kill(2, 3)
    cluster.revive("n4")
    cluster.await_reason("must vote on that. Start n2 and n3.")
    advice = cluster.say("doctor")
    assert not [t for t in ("fetching", "up again", "remove n4", "Add a node") if t in advice]
    cluster.revive("n2")
    cluster.wait_until(lambda: not cluster.layout.is_evicted("n4"), "n4 was not readmitted")


@pytest.mark.long
def test_fragments_count_toward_the_share():
    cluster = ReturnFleet()
    cluster.set_code("2+2")
    cluster.store(NEW)
    cluster.run(5)
    cluster.evict("n4")
    cluster.restore(4, None)
    cluster.limit("n4", 10)
    cluster.revive("n4")
    cluster.await_reason("The share of n4 does not fit")
    cluster.limit("n4", None)
    cluster.await_ring(cluster.world.names)
    assert not cluster.list_unreadable(OLD + NEW)
