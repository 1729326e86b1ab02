"""Access keys and secrets in a simulated cluster: revocations, and changes of the secret."""

from typing import Any

import pytest

from dynamo.features.access.keys import AccessKeyManager, RevocationStatus
from dynamo.features.access.rules.signature_v4 import presign_query
from dynamo.features.encryption.rules.sealing import unwrap
from dynamo.kernel.membership.cluster_clock import RECOMPUTE_S
from sim.clients.http_client import HttpClient, Response, request_bytes
from sim.shell import Cluster
from sim.world.reactor import Reactor
from sim.world.world import API_PORT, World
from tests.support.aged import job_tombstones
from tests.support.simulated import finish, make_bucket, start_world

pytestmark = pytest.mark.long

PATH = b"/v1/buckets/b/objects/k"
SERVED, REFUSED, UNAVAILABLE = 404, 403, 503
"""Statuses of answers about a file that does not exist. A node answers 503 if it has not joined,
or if it is cut off and cannot read the file."""

LINK_S = 99
HOUR_S = 3600.0


def keys_of(world: World, name: str) -> AccessKeyManager:
    return world.node(name).access_setup.keys


class KeyCluster:
    """Four nodes that ask for keys, a bucket, and a client with the first key."""

    def __init__(self, seed: int) -> None:
        settings: dict[str, Any] = {"access": "keys", "cluster": {"partitions": 32}}
        self.world = start_world(seed, 4, seconds=15, **settings)
        self._client = HttpClient(Reactor(self.world.client_machine("client", 1)))
        make_bucket(self.world)
        keys, now = keys_of(self.world, "n1"), self.world.hosts["n1"].wall_clock()
        self.key_id = keys.table.first_key
        self._secret = keys.secrets_of(self.key_id, now)[0]

    def ask(self, name: str, ended: float = 0.0) -> int:
        """Read a file through a node, with a link that the key has signed. Return the status.

        The link was made by the clock of n1. It has `ended` so many seconds ago.
        """
        host, got = self.world.hosts[name], list[Response]()
        made = self.world.hosts["n1"].wall_clock() - ended - LINK_S * bool(ended)
        query = presign_query(b"GET", PATH, b"localhost", self.key_id, self._secret, made, LINK_S)
        request = request_bytes(b"GET", PATH + b"?" + query, [])
        place = (host.machine.ip, API_PORT)
        self._client.send(place, request, timeout_s=15).addCallback(got.append)
        self.world.schedule.run_while(lambda: not got, self.world.schedule.now + 30)
        return got[0].status

    def revoke(self) -> RevocationStatus:
        revoked: RevocationStatus = finish(
            self.world, keys_of(self.world, "n1").revoke(self.key_id)
        )
        return revoked

    def link(self, *, cut: bool) -> None:
        """Cut n4 off from the other nodes, or connect it again. Clients reach it all the time."""
        network, hosts = self.world.network, self.world.hosts
        ip, others = hosts["n4"].machine.ip, [hosts[n].machine.ip for n in ("n1", "n2", "n3")]
        for path in (*network.paths([ip], others), *network.paths(others, [ip])):
            if cut:
                path.cut = True
            else:
                network.open(path)


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_a_revocation_during_a_partition_is_known_as_soon_as_the_nodes_meet_again(
    seed: int,
) -> None:
    """Until then the node that is cut off serves by what it knows."""
    cluster = KeyCluster(seed)
    world = cluster.world
    assert [cluster.ask(name) for name in world.names] == [SERVED] * 4
    cluster.link(cut=True)
    world.run_for(20)
    revoked = cluster.revoke()
    assert (revoked.known_to, revoked.unknown_to) == (("n1", "n2", "n3"), ("n4",))
    assert [cluster.ask(name) for name in ("n1", "n2", "n3")] == [REFUSED] * 3
    assert cluster.ask("n4") == UNAVAILABLE
    cluster.link(cut=False)
    peers = world.node("n4").view.peers
    while not any(peer.is_running for peer in peers.by_name.values()):
        world.run_for(0.01)
    assert cluster.ask("n4") == REFUSED


@pytest.mark.parametrize("sleeps", [True, False])
def test_a_node_that_was_down_never_serves_a_key_that_was_revoked_meanwhile(sleeps: bool) -> None:
    """It was frozen for so long that others hold it dead, or it was restarted."""
    cluster = KeyCluster(4)
    world = cluster.world
    assert cluster.ask("n4") == SERVED
    if sleeps:
        world.hosts["n4"].machine.pause()
    else:
        world.kill("n4")
    world.run_for(20)
    assert cluster.revoke().unknown_to == ("n4",)
    if sleeps:
        world.schedule.callLater(1, world.hosts["n4"].machine.resume)
    else:
        world.start("n4")
    answers = [cluster.ask("n4")]
    while answers[-1] != REFUSED:
        world.run_for(0.05)
        answers.append(cluster.ask("n4"))
    assert set(answers) <= ({REFUSED} if sleeps else {UNAVAILABLE, REFUSED})


@pytest.mark.parametrize(("delay_s", "first"), [(0.2, REFUSED), (0.7, UNAVAILABLE)])
def test_a_paused_node_never_serves_a_revoked_key_however_long_it_catches_up(
    delay_s, first
) -> None:
    """It has missed many changes, and the others are distant, or too distant for a handshake."""
    cluster = KeyCluster(6)
    world = cluster.world
    machine = world.hosts["n4"].machine
    machine.pause()
    world.run_for(20)
    history = job_tombstones(200)
    for name in ("n1", "n2", "n3"):
        world.node(name).buckets.merge(history)
        for path in world.network.links_both_ways([machine.ip], [world.hosts[name].machine.ip]):
            path.latency += delay_s
    cluster.revoke()
    world.schedule.callLater(1, machine.resume)
    assert cluster.ask("n4") == first
    assert cluster.ask("n4") == first
    finish(world, world.node("n4").view.require_metadata(needs_tcp=True))


def test_skewed_node_validates_presigned_urls_and_keys_like_its_peers() -> None:
    cluster = KeyCluster(5)
    for step in (5 * HOUR_S, -10 * HOUR_S):  # The clock is first ahead, and then behind.
        cluster.world.hosts["n4"].wall_clock.jump(step)
        cluster.world.run_for(RECOMPUTE_S)
        assert (cluster.ask("n4"), cluster.ask("n4", ended=HOUR_S)) == (SERVED, REFUSED)


NEW, NEWER = "the first secret of this cluster", "the second secret of this cluster"
STEPS: tuple[Any, ...] = ([None, NEW], [NEW, None], NEW, [NEW, NEWER], [NEWER, NEW], NEWER)
"""Values of `cluster.secret`, from none to one and then to another."""


def test_a_cluster_is_given_a_secret_and_then_another_one_without_downtime() -> None:
    """The nodes are restarted one after the other for each step. Requests through the others never
    fail, contexts stay valid, and access keys stay readable."""
    cluster = Cluster(3, cluster={"partitions": 32})
    world, names = cluster.world, ("n1", "n2", "n3")
    key = finish(world, keys_of(world, "n1").make("k", None, create_buckets=False))
    cluster.put("k", "0")
    for number, secret in enumerate(STEPS, 1):
        for name in names:
            one, other = (each for each in names if each != name)
            world.settings["cluster"]["secret"] = secret
            world.set_weight(name, 1.0)
            cluster.stop(name)
            for at, then in ((one, other), (other, one)):
                found = cluster.get("k", at=at)
                assert len(found.siblings) == 1
                cluster.put("k", f"{number} {name} {at}", at=then, context=found.context)
            cluster.start(name)
            world.run_for(6)
            assert cluster.get("k", at=name).siblings == [f"{number} {name} {other}".encode()]
            for each in names:
                assert keys_of(world, each).secrets_of(key.id, 0.0)[0] == key.secret
            views = [world.node(each).view for each in names]
            assert all(view.is_healthy(each) for view in views for each in names)
    for sealing in keys_of(world, "n1").sealing.wrapped_keys:
        assert unwrap(sealing, [NEW]) is None
        found_key = unwrap(sealing, [NEWER])
        assert found_key is not None
        assert found_key[1] == NEWER
