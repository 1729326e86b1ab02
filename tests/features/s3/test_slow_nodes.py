"""No everyday request waits for a node that its quorum does not need."""

import json
from random import Random

import pytest

from dynamo.kernel.coordinator.bodies.downloads import CHUNK_HEDGE_DELAY_S
from dynamo.kernel.coordinator.bodies.uploads import CHUNK_BYTES
from dynamo.kernel.quorum.hedging import BUDGET_MAX
from dynamo.kernel.quorum.latency import LOOKUP_COST
from dynamo.runtime.memory_budget import SPARE_FRACTION
from tests.support.cluster import API_PORT
from tests.support.s3 import BUCKET, S3Cluster

BODY = Random(1).randbytes(2 * CHUNK_BYTES + 1)
LIMIT_S = 0.5
"""The links of these tests keep no latency estimate, so each step waits for its own hedge."""


def make_store(size=3, is_versioned=False):
    store = S3Cluster(size)
    store.make_bucket()
    if is_versioned:
        store.ask("PUT", f"/v1/buckets/{BUCKET}/settings", b'{"versioning": "on"}', port=API_PORT)
    store.put("source", BODY)
    store.cluster.pass_time(2)
    return store


def copy(store):
    return store.ask("PUT", f"/{BUCKET}/target", headers={"x-amz-copy-source": f"{BUCKET}/source"})


def move(store):
    body = json.dumps({"bucket": BUCKET, "key": "source"}).encode()
    headers = {"Content-Type": "application/json"}
    return store.ask("POST", f"/v1/buckets/{BUCKET}/move/target", body, headers, port=API_PORT)


def complete(store):
    upload = store.begin("target")
    upload.put(1, BODY)
    return upload.complete_all()


REQUESTS = {
    "get": lambda store: store.get("source"),
    "head": lambda store: store.ask("HEAD", f"/{BUCKET}/source"),
    "list": lambda store: store.ask("GET", f"/{BUCKET}?list-type=2"),
    "put_if_absent": lambda store: store.put("target", BODY, if_none_match="*"),
    "copy": copy,
    "move": move,
    "complete": complete,
}


def time_request(store, request):
    started_at = store.reactor.seconds()
    assert request(store).status in (200, 201)
    return store.reactor.seconds() - started_at


def make_slow(store, name, delay_s):
    """Delay the messages between n1 and a node, and let n1 know of that."""
    link = store.cluster.link("n1", name)
    link.delay = delay_s
    link.estimate.pending.append((store.reactor.seconds() - delay_s, LOOKUP_COST))


def owners_of(store, key):
    node = store.cluster.nodes["n1"]
    ring = node.view.ring
    return ring.owners(ring.partition(node.buckets.get(BUCKET).bucket_id, key.encode()), 3)


@pytest.mark.parametrize("is_versioned", [False, pytest.param(True, marks=pytest.mark.long)])
@pytest.mark.parametrize("name", REQUESTS)
@pytest.mark.parametrize("slow", ["n2", "n3"])
def test_a_request_does_not_wait_for_a_hanging_node(slow, name, is_versioned):
    store = make_store(is_versioned=is_versioned)
    store.cluster.link("n1", slow).hang = True
    if name in ("copy", "move", "complete"):
        make_slow(store, slow, 1)
    assert time_request(store, REQUESTS[name]) < LIMIT_S


@pytest.mark.parametrize("write", [copy, move, complete])
def test_a_slow_node_gets_the_file_after_the_response_and_frees_it_after_its_delete(write):
    store = make_store(6)
    slow = next(n for n in owners_of(store, "target") if n != "n1")
    make_slow(store, slow, 0.3)
    assert time_request(store, write) < LIMIT_S
    assert store.ask("DELETE", f"/{BUCKET}/source").status == 204
    store.cluster.pass_time(10)
    node = store.cluster.nodes[slow]
    (version,) = node.records.read(node.buckets.get(BUCKET).bucket_id, b"target").siblings()
    assert node.chunks.stored.keys() >= set(version.chunks)
    assert store.ask("DELETE", f"/{BUCKET}/target").status == 204
    store.cluster.pass_time(90)
    assert not any(node.chunks.stored for node in store.cluster.nodes.values())


def test_the_lease_of_a_copy_lasts_as_long_as_its_transfer():
    store = make_store()
    make_slow(store, "n2", 0.3)
    pins = store.cluster.nodes["n3"].records.pins
    assert time_request(store, copy) < 0.3
    assert pins.has_readers
    store.cluster.pass_time(1)
    assert not pins.has_readers


def test_the_transfer_to_a_slow_node_ends_after_the_request_timeout():
    store = S3Cluster(limits={"request_timeout": 2})
    store.make_bucket()
    store.cluster.link("n1", "n2").down = True
    store.put("source", Random(2).randbytes(8 * CHUNK_BYTES))
    store.cluster.link("n1", "n2").down = False
    make_slow(store, "n2", 0.5)
    assert time_request(store, copy) < LIMIT_S
    store.cluster.pass_time(4)
    assert not store.cluster.nodes["n3"].records.pins.has_readers


def test_a_copy_waits_for_a_target_that_is_behind_but_not_slow():
    store = make_store(6)
    target = next(n for n in owners_of(store, "target") if n not in owners_of(store, "source"))
    entry = next(name for name in store.cluster.nodes if name != target)
    store.cluster.link(entry, target).chunk_delay = 0.05
    headers = {"x-amz-copy-source": f"{BUCKET}/source"}
    assert store.ask("PUT", f"/{BUCKET}/target", headers=headers, at=entry).status == 200
    assert len(store.cluster.nodes[target].chunks.stored) == 3


def test_the_transfer_to_a_slow_node_ends_when_memory_is_short():
    store = S3Cluster()
    store.make_bucket()
    store.cluster.link("n1", "n2").down = True
    store.put("source", BODY)
    store.cluster.link("n1", "n2").down = False
    make_slow(store, "n2", 0.3)
    assert time_request(store, copy) < 0.3
    budget = store.cluster.nodes["n1"].coordinator.bodies.budget
    budget.hold(int(SPARE_FRACTION * budget.limit))
    store.cluster.pass_time(0.8)
    assert not store.cluster.nodes["n3"].records.pins.has_readers


def make_distant_download():
    """Return a store, a download through a node without a replica, and that node's links."""
    store = make_store(6)
    owners = owners_of(store, "source")
    entry = next(name for name in store.cluster.nodes if name not in owners)

    def download(store):
        answer = store.ask("GET", f"/{BUCKET}/source", at=entry)
        assert answer.body == BODY
        return answer

    return store, download, [store.cluster.link(entry, owner) for owner in owners]


@pytest.mark.parametrize("index", range(3))
def test_a_download_does_not_wait_for_the_chunks_of_a_slow_replica(index):
    store, download, links = make_distant_download()
    links[index].chunk_delay = 5
    assert time_request(store, download) < LIMIT_S


def test_hedges_of_chunks_stop_if_all_links_are_slow():
    store, download, links = make_distant_download()
    for link in links:
        link.chunk_delay = CHUNK_HEDGE_DELAY_S / 2

    def count_reads(downloads):
        store.cluster.sent.clear()
        for _ in range(downloads):
            download(store)
        return sum(isinstance(what, tuple) for _, _, what in store.cluster.sent)

    count_reads(int(BUDGET_MAX))
    assert count_reads(10) <= 1.15 * 10 * 3
