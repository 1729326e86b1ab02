"""When a node begins to serve: alone, when it joins, after a restart, without its disk, or with a
name that is taken."""

from typing import Any

import pytest

from dynamo.kernel.gossip.swim.member import Role
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.storage.disk.chunks import digest_of
from dynamo.kernel.storage.records import actor_epochs
from tests.support.cluster import SECRET, GossipCluster
from tests.support.cluster_node import Drive


def made(name: str) -> Bucket:
    return Bucket(name).create(1, 1, BucketProperties())


@pytest.mark.parametrize("seeds", [(), ("n1",)])
def test_a_fresh_node_bootstraps_a_cluster_alone(seeds: tuple[str, ...]) -> None:
    """It has no seeds, or only itself as a seed."""
    cluster = GossipCluster()
    n1 = cluster.start("n1", *seeds)
    assert not n1.view.joined
    cluster.until(lambda: n1.view.joined, "n1 serves", 0.1)
    assert (n1.node_state.actor, n1.node_state.cluster) == ("n1", "test/8")
    assert n1.swim.me.role is Role.ACTIVE
    assert n1.ring() == {"n1"}
    assert n1.view.not_joined_reason() == ""


def test_a_fresh_node_joins_through_one_seed() -> None:
    """Within half a second all members know each other."""
    cluster = GossipCluster()
    cluster.form("n1", "n2", "n3")
    cluster.start("n4", "n2")
    assert cluster.until(cluster.whole, "n4 is one of them") < 0.5
    assert cluster.nodes["n4"].node_state.actor == "n4"


def test_a_fresh_node_waits_until_a_seed_answers() -> None:
    """It does not found a cluster of its own. Its status says why it does not serve."""
    cluster = GossipCluster()
    n3 = cluster.start("n3", "n1", "n2")
    cluster.pass_time(120)
    assert not n3.view.joined
    assert "10.0.0.1:7000 and 10.0.0.2:7000 have not answered" in n3.view.not_joined_reason()
    cluster.start("n1", "n1")
    assert cluster.until(cluster.whole, "n3 has joined") < 5
    assert n3.node_state.actor == "n3"


def test_fresh_nodes_that_start_together_form_one_cluster() -> None:
    """All have all as seeds, and none founds a cluster alone."""
    cluster = GossipCluster()
    names = ("n1", "n2", "n3", "n4")
    for name in names:
        cluster.start(name, *names)
    assert cluster.until(cluster.whole, "they have formed one") < 5


def test_a_restarted_node_serves_though_all_others_are_dead() -> None:
    """It knows its cluster from its disk. It asks the other members first, and serves when none has
    answered."""
    cluster = GossipCluster()
    cluster.form("n1", "n2", "n3")
    cluster.pass_time(5)
    for node in cluster.up:
        node.kill()
    n1 = cluster.start("n1", "n1", "n2", "n3")
    assert not n1.view.joined
    assert "Asking the other members" in n1.view.not_joined_reason()
    cluster.until(lambda: n1.view.joined, "n1 serves", 3)
    assert n1.ring() == {"n1", "n2", "n3"}
    cluster.until(lambda: set(n1.liveness().values()) == {"dead"}, "they are dead", 30)
    assert n1.view.hint_holders() == ()
    assert n1.node_state.actor == "n1"


def test_a_wiped_node_takes_the_next_actor() -> None:
    """Under its old actor it could issue a dot that it has issued before."""
    cluster = GossipCluster()
    cluster.form("n1", "n2", "n3")
    for actor in ("n1~2", "n1~3"):
        cluster.nodes["n1"].kill()
        cluster.pass_time(3)
        cluster.start("n1", "n2", wipe=True)
        cluster.until(cluster.whole, "n1 is back")
        cluster.pass_time(0.5)  # The next gossip message says that it serves.
        assert cluster.nodes["n1"].node_state.actor == actor


def test_a_wiped_node_waits_for_all_responses_before_it_takes_an_actor() -> None:
    """A member that is up but does not answer may be the only one that knows the node's last
    actor."""
    cluster = GossipCluster()
    *_, n4 = cluster.form("n1", "n2", "n3", "n4")
    for name in ("n2", "n3"):
        cluster.nodes[name].mute = True
    n4.kill()
    n4 = cluster.start("n4", "n1", wipe=True)
    cluster.pass_time(20)
    assert not n4.view.joined
    assert n4.node_state.actor == ""
    for name in ("n2", "n3"):
        cluster.nodes[name].mute = False
    cluster.until(lambda: n4.view.joined, "n4 serves")
    assert n4.node_state.actor == "n4~2"


@pytest.mark.parametrize("settings", [{}, SECRET], ids=["open", "secret"])
def test_a_node_does_not_serve_while_its_name_is_taken(settings: dict[str, Any]) -> None:
    """Its status says so, and the member with that name is not disturbed. When that member has
    gone, the new node takes the name and serves."""
    cluster = GossipCluster()
    cluster.form("n1", "n2", "n3", **settings)
    holder = cluster.nodes["n2"]
    twin = cluster.start("n2", "n1", address="10.0.0.99:7000", drive=Drive(), **settings)
    cluster.pass_time(10)
    assert holder.view.joined
    assert not twin.view.joined
    assert "10.0.0.2:7000 is named 'n2' too" in twin.view.not_joined_reason()
    holder.kill()
    cluster.until(lambda: twin.view.joined, "the newcomer has the name", 30)
    cluster.until(cluster.whole, "all know")
    assert twin.node_state.actor == "n2~2"


def test_a_node_gives_up_if_its_name_stays_taken() -> None:
    """Its status names the reason, and it can still be stopped."""
    cluster = GossipCluster()
    cluster.form("n1", "n2")
    twin = cluster.start("n2", "n1", address="10.0.0.99:7000", drive=Drive())
    cluster.pass_time(90)
    assert "The name 'n2' belongs to another node" in twin.view.not_joined_reason()
    assert not twin.view.joined
    left = twin.view.gossip_host.announce_stop()
    assert left.called


@pytest.mark.parametrize("more", [{"name": "other"}, {"partitions": 16}])
def test_a_node_with_another_cluster_name_or_partition_count_never_serves(
    more: dict[str, Any],
) -> None:
    """It owns nothing, and the members are not disturbed."""
    cluster = GossipCluster()
    cluster.form("n1", "n2")
    n3 = cluster.start("n3", "n1", cluster=more)
    cluster.pass_time(60)
    assert not n3.view.joined
    assert n3.node_state.actor == ""
    for name in ("n1", "n2"):
        node = cluster.nodes[name]
        assert node.view.joined
        assert node.ring() == {"n1", "n2"}
        assert not node.view.is_healthy("n3")
    if "name" in more:
        assert cluster.nodes["n1"].liveness().keys() == {"n2"}
        assert cluster.nodes["n1"].view.gossip.dropped["other_cluster"] > 0
    else:
        assert "cluster.partitions" in n3.view.not_joined_reason()


def test_a_node_of_another_cluster_is_not_mistaken_for_a_dead_member() -> None:
    """It has the dead member's name and address. No bucket of the other cluster is taken over."""
    cluster = GossipCluster()
    n1, _ = cluster.form("n1", "n2")
    cluster.nodes["n2"].kill()
    stranger = cluster.start("n2", drive=Drive(), cluster={"name": "other"})
    stranger.buckets.merge([made("theirs")])
    cluster.until(lambda: n1.liveness()["n2"] == "dead", "n2 is dead", 30)
    cluster.pass_time(60)
    assert n1.liveness()["n2"] == "dead"
    assert "theirs" not in n1.buckets.states


def test_members_continue_serving_while_a_node_joins() -> None:
    """This holds even if the new node never answers their requests."""
    cluster = GossipCluster()
    n1, n2 = cluster.form("n1", "n2")
    n3 = cluster.start("n3", "n1")
    n3.mute = True
    served: list[bool] = []
    for _ in range(300):
        cluster.pass_time(0.01)
        served += [n1.view.joined, n2.view.joined]
    assert "n3" in n1.liveness()
    assert all(served)


def test_a_node_with_a_failing_disk_joins_when_the_disk_works() -> None:
    """Until then it does not serve, and does not announce itself."""
    cluster = GossipCluster()
    cluster.form("n1", "n2")
    n3 = cluster.start("n3", "n1", drive=Drive(fault=OSError("no space left")))
    cluster.pass_time(20)
    assert not n3.view.joined
    assert n3.swim.me.incarnation == 1
    assert cluster.nodes["n1"].swim.member("n3") is None or (
        cluster.nodes["n1"].swim.member("n3").incarnation == 0  # type: ignore[union-attr]
    )
    n3.drive.fault = None
    cluster.until(cluster.whole, "n3 has joined", 10)


def test_a_restarted_node_that_knows_no_members_waits_for_its_seeds() -> None:
    """It has an actor, but was killed before it had stored the names of the other members."""
    cluster = GossipCluster()
    n1, n2 = cluster.form("n1", "n2")
    n2.kill()
    n1.kill()
    n2 = cluster.start("n2", "n1")
    assert n2.node_state.saved_members == []
    assert n2.node_state.actor == "n2"
    cluster.pass_time(30)
    assert not n2.view.joined
    assert "No seed" in n2.view.not_joined_reason()
    cluster.start("n1")
    cluster.until(cluster.whole, "they are together")


def test_the_last_node_continues_without_seeds_that_left() -> None:
    """It waits a while for them. Its disk may have been reset to a time when it was alone, so it
    marks its versions with a new actor epoch."""
    cluster = GossipCluster()
    n1, n2 = cluster.form("n1", "n2")
    cluster.run(n1.changing.leave(force=True))
    cluster.until(lambda: n1.layout_store.has_left and n2.ring() == {"n2"}, "n1 has left")
    n1.stop()
    cluster.pass_time(5)
    n2 = cluster.start("n2", "n1")
    cluster.pass_time(5)
    assert "No seed" in n2.view.not_joined_reason()
    cluster.until(lambda: n2.view.joined, "n2 serves", 10)
    assert actor_epochs.current_actor(n2.engine.view(), "n2") != "n2"
    cluster.start("n3", "n2")
    cluster.until(lambda: n2.ring() == {"n2", "n3"}, "n3 has joined")


def test_a_node_that_restarted_alone_can_remove_the_other_one() -> None:
    """No other member has answered it since its start."""
    cluster = GossipCluster()
    cluster.form("n1", "n2")
    cluster.pass_time(5)
    for node in cluster.up:
        node.kill()
    n1 = cluster.start("n1", "n2")
    cluster.until(lambda: n1.liveness().get("n2") == "dead", "n2 is dead", 30)
    cluster.run(n1.changing.remove("n2", force=True))
    cluster.until(lambda: n1.view.layout.names() == ("n1",), "n2 is out", 10)


def test_twice_wiped_node_uses_an_unused_actor_name() -> None:
    """The only member that knows its second actor is down, so the node gets the same actor again.
    It starts a new actor epoch, so that no dot is issued twice."""
    cluster = GossipCluster()
    n1, n2, n3 = cluster.form("n1", "n2", "n3")
    n2.kill()
    cluster.until(lambda: n1.liveness()["n2"] == "dead", "n2 is dead")
    n3.kill()
    n3 = cluster.start("n3", "n1", drive=Drive())
    cluster.until(lambda: n3.view.joined, "n3 is back with an empty disk")
    first = actor_epochs.current_actor(n3.engine.view(), n3.node_state.actor)
    assert n3.node_state.actor == "n3~2"
    n1.kill()
    n3.kill()
    n2 = cluster.start("n2", "n1", drive=n2.drive)
    n3 = cluster.start("n3", "n2", drive=Drive())
    cluster.until(lambda: n3.node_state.actor != "", "n3 has an actor again")
    assert n3.node_state.actor == "n3~2"
    assert actor_epochs.current_actor(n3.engine.view(), n3.node_state.actor) not in (first, "n3~2")


def test_all_members_know_each_others_actors_once_they_serve() -> None:
    """A node may lose its disk at any time. The others must then know which actor it had, even if
    they met it before it had one."""
    cluster = GossipCluster()
    cluster.form("n1", "n2", "n3")
    for node in cluster.up:
        assert node.node_state.actors == {n: n for n in cluster.nodes if n != node.name}


def test_an_emptied_node_that_bootstrapped_a_cluster_has_forgotten_its_votes() -> None:
    """It had no seeds. When the others find it, they must not rely on its vote alone."""
    cluster = GossipCluster()
    cluster.form("n1", "n2", "n3")
    cluster.pass_time(5)
    n1 = cluster.start("n1", wipe=True)
    cluster.until(lambda: n1.ring() == {"n1"}, "n1 is alone", 1)
    cluster.until(lambda: n1.ring() == {"n1", "n2", "n3"}, "the others have found it", 30)
    assert n1.layout_store.votes_lost_until == 2


def test_an_old_machine_whose_name_was_taken_resurrects_no_deleted_file() -> None:
    """A dead node was replaced by an empty one. Much later, somebody starts the old machine."""
    cluster = GossipCluster(serves=True)
    n1, _, old = cluster.form("n1", "n2", "n3")
    cluster.run(n1.coordinator.create_bucket("b", BucketProperties()))
    keys = [f"k{i}" for i in range(8)]
    for key in keys:
        cluster.put("n1", key)
    cluster.pass_time(2)
    old.kill()
    cluster.until(lambda: n1.liveness()["n3"] == "dead", "n3 is dead")
    new = cluster.start("n3", "n1", address="10.0.0.33:7000", wipe=True)
    cluster.until(lambda: new.view.joined and not new.node_state.is_refilling, "n3 is replaced")
    for key in keys:
        cluster.delete("n1", key)
    cluster.until(lambda: not any(n.tombstone_collector.pending() for n in cluster.up), "all gone")
    back = cluster.start("n3", "n1", address=cluster.address("n3"), drive=old.drive)
    cluster.pass_time(20)
    assert "is a former data directory of n3" in back.view.not_joined_reason()
    assert not any(cluster.live(name, key) for name in ("n1", "n2") for key in keys)


def test_a_node_frees_forgotten_chunks_before_it_has_joined() -> None:
    """Only its own disk matters for that. The task looks once after a start."""
    cluster = GossipCluster(serves=True)
    drive = Drive(chunks={digest_of(b"forgotten"): b"forgotten"})
    n1 = cluster.start("n1", "n2", drive=drive)
    cluster.until(lambda: not drive.chunks, "the chunk is gone")
    assert not n1.view.joined
