"""One slow node does not delay the clients of the others, in virtual time."""

import json
from contextlib import contextmanager
from itertools import count
from random import Random

import pytest
from msgspec.structs import replace
from twisted.internet.task import LoopingCall

from dynamo.kernel.coordinator.issuer_affinity import IssuerAffinity
from dynamo.kernel.quorum.latency import LOOKUP_COST
from sim.clients.http_client import HttpClient, request_bytes
from sim.world.reactor import Reactor
from sim.world.tcp_pipe import Pipe
from sim.world.world import World

SLOW = "n3"
STRICT = {"conflicts": "latest", "quorum": "strict"}
KEYS = 13
CHUNKED = 70_000
LIMIT_S = 0.05


class GrayCluster:
    def __init__(self, size, properties, file_size=100, zones=1):
        self.world = world = World(1, size, settings={"cluster": {"partitions": 32}})
        self.rng = Random(1)
        self.file_size = file_size
        self.zones = {}
        for number, host in enumerate(world.hosts.values()):
            zone = self.zones[host.machine.ip] = f"z{number % zones}"
            host.config = replace(host.config, node=replace(host.config.node, zone=zone))
            world.start(host.name)
        self.client = HttpClient(Reactor(world.client_machine("client", 1)))
        world.run_for(20)
        self.call("n1", "PUT", "", json.dumps(properties).encode())
        self.write_numbers = count(KEYS)
        for number in range(KEYS):
            self.call("n1", "PUT", f"/objects/{number}?w=3", self.rng.randbytes(file_size))

    def send(self, name, method, path, body=b""):
        headers = [(b"Content-Type", b"application/json")]
        request = request_bytes(method.encode(), f"/v1/buckets/b{path}".encode(), headers, body)
        return self.client.send(self.world.address(name), request, timeout_s=30)

    def call(self, *request):
        response = self.world.schedule.wait(self.send(*request))
        assert 200 <= response.status < 300, response
        return response

    def get(self, name):
        return self.send(name, "GET", f"/objects/{self.rng.randrange(KEYS)}")

    def put(self, name):
        path = f"/objects/{next(self.write_numbers)}"
        return self.send(name, "PUT", path, self.rng.randbytes(self.file_size))

    def list(self, name):
        return self.send(name, "GET", "/objects?limit=3")

    def copy(self, name):
        source = json.dumps({"bucket": "b", "key": str(self.rng.randrange(KEYS))}).encode()
        return self.send(name, "POST", f"/copy/{next(self.write_numbers)}", source)

    def offer(self, operations, seconds, rate=40):
        """Send requests to all nodes. Return the sorted latencies through the healthy ones."""
        schedule = self.world.schedule
        statuses = []
        latencies = []

        def record(response, name, sent_at):
            statuses.append(response.status // 100)
            if name != SLOW:
                latencies.append(schedule.now - sent_at)

        for _ in range(seconds * rate):
            name = self.rng.choice(self.world.names)
            self.rng.choice(operations)(name).addCallback(record, name, schedule.now)
            self.world.run_for(1 / rate)
        schedule.run_while(lambda: len(statuses) < seconds * rate, schedule.now + 30)
        assert statuses == [2] * seconds * rate
        return sorted(latencies)

    @contextmanager
    def stalls(self):
        machine = self.world.hosts[SLOW].machine

        def stall():
            machine.pause()
            self.world.schedule.callLater(0.7, machine.resume)

        loop = LoopingCall(stall)
        loop.clock = self.world.schedule
        loop.start(0.8)
        yield
        loop.stop()

    @contextmanager
    def slow_disk(self):
        self.world.hosts[SLOW].drive.slowdown = 100
        yield
        self.world.hosts[SLOW].drive.slowdown = 1

    @contextmanager
    def distance(self):
        slow = [self.world.hosts[SLOW].machine.ip]
        links = self.world.network.links_both_ways(slow, [*self.zones])
        for link in links:
            link.latency += 0.05
        yield
        for link in links:
            link.latency -= 0.05


def p99(latencies):
    return latencies[int(0.99 * len(latencies))]


@pytest.mark.parametrize("fault", ["stalls", "distance"])
@pytest.mark.long
def test_reads_avoid_a_slow_node_and_return_to_it_when_it_recovers(fault):
    cluster = GrayCluster(3, {})

    def is_used():
        responses = [cluster.call("n1", "GET", f"/objects/{number}") for number in range(KEYS)]
        return any(SLOW in response.header(b"x-dynamo-replicas") for response in responses)

    with getattr(cluster, fault)():
        assert p99(cluster.offer([cluster.get], 12, rate=20)) < LIMIT_S
    cluster.world.run_for(15)
    assert is_used()


@pytest.mark.long
@pytest.mark.parametrize(
    ("size", "properties", "file_size"),
    [(3, STRICT, 100), (3, {}, CHUNKED), (6, {}, 100), (6, STRICT, CHUNKED)],
)
@pytest.mark.parametrize("fault", ["stalls", "slow_disk", "distance"])
def test_tail_latency_stays_low(fault, size, properties, file_size):
    cluster = GrayCluster(size, properties, file_size)
    operations = [cluster.get, cluster.put]
    limit_s = max(3 * p99(cluster.offer(operations, 2)), LIMIT_S)
    with getattr(cluster, fault)():
        assert p99(cluster.offer(operations, 10)) < limit_s


@pytest.mark.parametrize("size", [3, pytest.param(6, marks=pytest.mark.long)])
@pytest.mark.long
def test_listings_avoid_a_slow_node(size):
    cluster = GrayCluster(size, STRICT)
    with cluster.distance():
        cluster.offer([cluster.get, cluster.put], 3)
        latencies = cluster.offer([cluster.list, cluster.put, cluster.get], 3)
    assert latencies[int(0.9 * len(latencies))] < LIMIT_S


@pytest.mark.long
@pytest.mark.parametrize("size", [3, 6])
def test_copies_and_listings_do_not_wait_for_a_stalling_node(size):
    cluster = GrayCluster(size, STRICT, CHUNKED)
    with cluster.stalls():
        latencies = cluster.offer([cluster.copy, cluster.list], 6)
    assert latencies[int(0.9 * len(latencies))] < LIMIT_S
    assert latencies[-1] < 0.3


def test_a_distant_replica_gets_chunked_files_without_hints():
    cluster = GrayCluster(3, STRICT, CHUNKED)
    with cluster.distance():
        for number in range(5):
            sent_at = cluster.world.schedule.now
            cluster.call("n1", "PUT", f"/objects/new{number}", cluster.rng.randbytes(CHUNKED))
            assert cluster.world.schedule.now - sent_at < 0.1
        cluster.world.run_for(0.5)
    stores = [cluster.world.node(name).records for name in cluster.world.names]
    assert [store.totals()[0] for store in stores] == [KEYS + 5] * 3
    assert not any(store.hints.counts for store in stores)


@pytest.mark.parametrize("file_size", [30_000, CHUNKED])
@pytest.mark.long
def test_content_stays_in_the_zone(file_size, monkeypatch):
    cluster = GrayCluster(6, STRICT, file_size, zones=3)
    crossing = []
    write = Pipe.write

    def count_and_write(pipe, data):
        zones = {cluster.zones.get(side.machine.ip) for side in (pipe.source, pipe.sink)}
        crossing.append(len(data) * (len(zones - {None}) == 2))
        write(pipe, data)

    monkeypatch.setattr(Pipe, "write", count_and_write)
    cluster.offer([cluster.get], 2, rate=40)
    assert 0 < sum(crossing) < 0.1 * 80 * file_size


def test_overlapping_writes_create_no_siblings_when_the_slow_owner_changes():
    cluster = GrayCluster(4, {})
    world = cluster.world
    owners = cluster.call("n1", "GET", "/objects/0?r=3").header(b"x-dynamo-replicas")
    entry = next(name for name in world.names if name not in owners)
    node = world.node(entry)
    for slow in [name for name in world.names if name != entry] * 2:
        latency = node.view.replica(slow).latency
        writes = [cluster.send(entry, "PUT", "/objects/0", b"first")]
        world.run_for(0.001)
        overdue = (world.schedule.now - 1, LOOKUP_COST)
        latency.pending.append(overdue)
        writes.append(cluster.send(entry, "PUT", "/objects/0", b"second"))
        assert [world.schedule.wait(write).status for write in writes] == [200, 200]
        latency.pending.remove(overdue)
        world.run_for(1)
        assert cluster.call(entry, "GET", "/objects/0?r=3").status == 200
    assert node.coordinator.replicas.writer.affinity == IssuerAffinity()


@pytest.mark.long
def test_metrics_show_the_slow_peer_and_an_unchanged_hedge_delay():
    cluster = GrayCluster(3, STRICT)
    with cluster.stalls():
        cluster.offer([cluster.get, cluster.put], 2)
    request = request_bytes(b"GET", b"/metrics", [])
    response = cluster.client.send(cluster.world.address("n1"), request, timeout_s=1)
    lines = cluster.world.schedule.wait(response).body.decode().splitlines()
    metrics = dict(line.rsplit(" ", 1) for line in lines)
    assert float(metrics['dynamo_peer_latency_seconds{peer="n3"}']) > 0.1
    assert float(metrics['dynamo_peer_latency_seconds{peer="n2"}']) < 0.01
    assert float(metrics['dynamo_hedge_delay_seconds{kind="read"}']) < LIMIT_S
