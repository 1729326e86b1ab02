"""A bucket change takes effect once, even if a node hears of it late or several times."""

from typing import Any

import pytest

from dynamo.errors import BadRequest, BucketExists, NoSuchBucket, NotReady, QuorumNotMet
from dynamo.kernel.coordinator.requests import PutRequest, RequestOptions, Upload
from dynamo.kernel.model.bucket import Bucket, BucketProperties
from dynamo.kernel.wire.peer_messages import BucketForward, BucketMerge
from tests.support.cluster import Body, TestCluster

PLAIN = BucketProperties()


def first_asked(cluster: TestCluster, name: str = "new") -> str:
    """Return the node that is asked first which request may create the bucket."""
    ring = cluster.ring
    return ring.ranking(ring.partition(b"buckets!", name.encode()))[0]


def make(cluster: TestCluster, at: str, **properties: Any) -> Any:
    return cluster.run(
        cluster.nodes[at].coordinator.put_bucket("new", BucketProperties(**properties))
    )


def states(cluster: TestCluster) -> set[Bucket]:
    return {node.buckets.get("new") for node in cluster.nodes.values()}


def test_an_old_delete_does_not_affect_a_recreated_bucket() -> None:
    """The paused node gets the delete late. The new bucket has the next generation and
    keeps its files."""
    cluster = TestCluster(5)
    sleeper = first_asked(cluster)
    at = next(name for name in cluster.names if name != sleeper)
    make(cluster, at)
    cluster.put_to_sleep(sleeper)
    coordinator = cluster.nodes[at].coordinator
    cluster.run(coordinator.delete_bucket("new"))
    assert make(cluster, at)[2] is True
    upload = Upload(body=Body(b"x"))
    cluster.run(coordinator.put(PutRequest("new", "k", upload, options=RequestOptions())))
    cluster.wake(sleeper)
    for name in cluster.names:
        found = cluster.run(
            cluster.nodes[name].coordinator.get("new", "k", options=RequestOptions())
        )
        assert [version.body for version in found.record.siblings()] == [b"x"]


def test_stale_property_change_loses_to_a_newer_one() -> None:
    """Its stamp was set when the client asked for the change, not when the paused node
    hears of it."""
    cluster = TestCluster(5)
    sleeper = first_asked(cluster)
    at, other = [name for name in cluster.names if name != sleeper][:2]
    make(cluster, at)
    cluster.put_to_sleep(sleeper)
    make(cluster, at, n=1)
    make(cluster, other, n=2)
    cluster.wake(sleeper)
    assert {state.properties.n for state in states(cluster)} == {2}


def test_an_old_create_does_not_bring_a_deleted_bucket_back() -> None:
    """It names a generation that has been deleted since."""
    cluster = TestCluster(5)
    sleeper = first_asked(cluster)
    at = next(name for name in cluster.names if name != sleeper)
    cluster.put_to_sleep(sleeper)
    assert make(cluster, at)[2] is True
    cluster.run(cluster.nodes[at].coordinator.delete_bucket("new"))
    cluster.wake(sleeper)
    assert {(state.generation, state.deleted) for state in states(cluster)} == {(1, True)}


@pytest.mark.parametrize("change", ["create", "change", "delete"])
def test_a_paused_member_delays_a_bucket_change_by_two_seconds_at_most(change: str) -> None:
    """The next node is asked soon, and the change does not wait for a suspect member."""
    cluster = TestCluster(5)
    sleeper = first_asked(cluster)
    at = next(name for name in cluster.names if name != sleeper)
    if change != "create":
        make(cluster, at)
    cluster.put_to_sleep(sleeper)
    before = cluster.clock.seconds()
    if change == "delete":
        cluster.run(cluster.nodes[at].coordinator.delete_bucket("new"))
    else:
        make(cluster, at, n=2)
    assert cluster.clock.seconds() - before < 2.0


@pytest.mark.parametrize("change", ["create", "change", "delete"])
def test_a_node_that_was_paused_during_a_request_does_not_complete_it(change: str) -> None:
    """It had asked the other members, and was paused before it could send them the change."""
    cluster = TestCluster(3)
    coordinator = cluster.nodes["n1"].coordinator
    if change != "create":
        make(cluster, "n1")
    before = states(cluster)
    work: Any = coordinator.delete_bucket("new") if change == "delete" else None
    asked = cluster.begin(work or coordinator.put_bucket("new", BucketProperties(n=1)))
    cluster.pass_time(0.0011)  # The questions have arrived, the answers are on their way.
    cluster.schedule.now += 3600.0
    with pytest.raises(QuorumNotMet) as caught:
        cluster.wait(asked)
    assert "nothing was changed" in str(caught.value)
    cluster.pass_time(20)
    assert states(cluster) == before


def part(cluster: TestCluster, *names: str) -> None:
    """Cut these nodes off from the others, so that each side believes the other dead."""
    for here in names:
        for there in set(cluster.names) - set(names):
            cluster.link(here, there).down = cluster.link(there, here).down = True
            cluster.told(here, there, "dead")
            cluster.told(there, here, "dead")


def test_only_the_majority_side_creates_buckets_or_reports_them_missing() -> None:
    """The smaller side cannot know what the other side does."""
    cluster = TestCluster(5)
    part(cluster, "n1", "n2")
    for name in ("n1", "n2"):
        coordinator = cluster.nodes[name].coordinator
        with pytest.raises(QuorumNotMet):
            cluster.run(coordinator.create_bucket("new", PLAIN))
        with pytest.raises(QuorumNotMet):
            cluster.run(coordinator.find_bucket("new"))
        with pytest.raises(QuorumNotMet):
            cluster.run(coordinator.delete_bucket("b"))
    with pytest.raises(NoSuchBucket):
        cluster.run(cluster.nodes["n3"].coordinator.find_bucket("new"))
    make(cluster, "n4")
    for name in ("n3", "n4", "n5"):
        assert cluster.run(cluster.nodes[name].coordinator.find_bucket("new")).exists


def test_suspects_are_queried_before_a_bucket_is_reported_missing() -> None:
    """Three of five members have the bucket, and the node that looks for it suspects all three."""
    cluster = TestCluster(5)
    part(cluster, "n1", "n2")
    make(cluster, "n4")
    for link in [cluster.link(a, b) for a in cluster.names for b in cluster.names]:
        link.down = False
    for name in ("n3", "n4", "n5"):
        cluster.told("n1", name, "suspect")
    assert cluster.run(cluster.nodes["n1"].coordinator.find_bucket("new")).exists


def test_a_bucket_reaches_a_majority_before_a_node_reports_it() -> None:
    """Otherwise the next client could be told that there is no such bucket."""
    cluster = TestCluster(5)
    made = Bucket("new").create(1, 1, PLAIN)
    cluster.wait(cluster.nodes["n1"].buckets.merge([made]))
    cluster.cut("n2")
    cluster.cut("n3")  # Now n4 has to ask n1.
    with pytest.raises(BucketExists):
        cluster.run(cluster.nodes["n4"].coordinator.create_bucket("new", PLAIN))
    assert sum(node.buckets.get("new").exists for node in cluster.nodes.values()) >= 3


def test_the_claim_of_a_failed_request_blocks_a_name_only_briefly() -> None:
    """A node claimed the name, and died before it created the bucket."""
    cluster = TestCluster(3)
    first = first_asked(cluster)
    at, dies = [name for name in cluster.names if name != first]
    cluster.begin(cluster.nodes[dies].coordinator.create_bucket("new", PLAIN))
    cluster.pass_time(0.0035)  # The claim has arrived, but not yet its answer.
    cluster.cut(dies)
    before = cluster.clock.seconds()
    assert make(cluster, at)[2] is True
    assert 1.0 < cluster.clock.seconds() - before < 3.0


def test_a_deletion_is_not_sent_after_its_client_has_given_up() -> None:
    """The node was cut off before it could tell anybody, and then stopped for a minute."""
    cluster = TestCluster(3)
    deletion = cluster.begin(cluster.nodes["n1"].coordinator.delete_bucket("b"))
    cluster.pass_time(0.002)  # Most members have said what they know, and none was told.
    for other in ("n2", "n3"):
        cluster.link("n1", other).down = True
    cluster.pass_time(0.3)
    cluster.nodes["n1"].machine.pause()
    for other in ("n2", "n3"):
        cluster.told(other, "n1", "dead")
    cluster.put("n2", "k", b"stored meanwhile")
    cluster.pass_time(60)
    for other in ("n2", "n3"):
        cluster.link("n1", other).down = False
    cluster.nodes["n1"].machine.resume()
    cluster.pass_time(30)
    with pytest.raises(QuorumNotMet, match="The change"):
        cluster.wait(deletion)
    assert cluster.bodies("n3", "k") == [b"stored meanwhile"]


@pytest.mark.parametrize("change", ["create", "change", "delete"])
def test_a_bucket_change_is_not_begun_if_its_client_disconnected(change: str) -> None:
    """The request has waited in the socket of a paused node, and others may have made a
    new bucket since."""
    cluster = TestCluster(3)
    coordinator = cluster.nodes["n1"].coordinator
    if change != "create":
        make(cluster, "n1")
    before = states(cluster)
    asked: Any = (
        coordinator.delete_bucket("new", client_left=lambda: True)
        if change == "delete"
        else coordinator.put_bucket("new", BucketProperties(n=1), client_left=lambda: True)
    )
    with pytest.raises(BadRequest, match="nothing was changed") as caught:
        cluster.run(asked)
    assert caught.value.code == "client_left"
    assert states(cluster) == before


def test_a_creation_that_failed_long_ago_undoes_no_change() -> None:
    """Two creations reach only their own nodes. The first is found and changed. Then the node with
    the second is back. Its claim has ended long ago, so claims cannot prevent this."""
    cluster = TestCluster(5)

    def refuse(op: object) -> NotReady | None:
        is_made = isinstance(op, BucketMerge) and op.buckets[0].exists
        return NotReady("no") if is_made or isinstance(op, BucketForward) else None

    for at, n in (("n1", 1), ("n5", 2)):
        for link in cluster.around(at):
            link.refuse = refuse
        with pytest.raises(QuorumNotMet, match="may still take effect"):
            make(cluster, at, n=n)
        cluster.cut(at)
    for link in cluster.around("n1"):
        link.refuse = lambda op: None
    cluster.heal("n1")
    cluster.cut("n5")
    assert make(cluster, "n1", n=3)[2] is False
    rival = cluster.nodes["n5"].buckets.get("new")
    (merged,) = cluster.wait(cluster.nodes["n2"].buckets.merge([rival]))
    assert (rival.properties.n, merged.properties.n) == (2, 3)
