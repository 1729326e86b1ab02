"""Files that the cluster has lost are named in listings, or their buckets in an event."""

import json
from random import Random

import pytest

from sim.clients.erasure_coding import CHUNK_BYTES
from sim.clients.http_client import request_bytes
from sim.world.world import World
from tests.support.machine_fleet import MachineFleet

BODY = bytes(range(251)) * (CHUNK_BYTES // 100)


def call(fleet, line, body=None, machine=1):
    method, path = line.encode().split()
    data = b"" if body is None else json.dumps(body).encode()
    response = fleet.send(machine, request_bytes(method, path, [], data))
    assert 200 <= response.status < 300, response.body
    return json.loads(response.body or b"{}")


def form_cluster(size):
    fleet = MachineFleet(1, size)
    fleet.form_cluster(range(1, size + 1))
    return fleet


def corrupt_chunks(fleet, names):
    """Corrupt all chunks of these nodes, and let their scrubs find out."""
    for name in names:
        drive = fleet.world.hosts[name].drive
        intact_chunks = set(fleet.world.node(name).records.engine.view().keys("refs", b""))
        for digest in sorted(intact_chunks):
            drive.flip_chunk_bit(Random(1), digest.__eq__)
        call(fleet, "POST /v1/background/scrub/hurry", machine=int(name[1:]))
    fleet.world.run_for(12)


def list_unreadable(fleet):
    """Return the marked files, on which the listings of all nodes agree."""
    pages = [
        call(fleet, "GET /v1/buckets/b/objects?prefix=f", machine=int(name[1:]))
        for name in fleet.world.running()
    ]
    assert all(page == pages[0] for page in pages)
    assert [entry["key"] for entry in pages[0]["objects"]] == ["file", "fine"]
    return [entry["key"] for entry in pages[0]["objects"] if entry.get("unreadable")]


@pytest.mark.parametrize("upload", [BODY, b"other"], ids=["same", "other"])
@pytest.mark.parametrize(
    "setting",
    [
        None,
        ("settings", {"versioning": "on", "encryption": True}),
        ("code", {"code": "2+1", "after_s": 0, "force": True}),
    ],
    ids=["plain", "versioned", "coded"],
)
def test_a_listing_marks_a_lost_file_until_it_is_uploaded_again(setting, upload):
    fleet = form_cluster(4)
    fleet.create_bucket(1, "b", n=2, conflicts="latest", quorum="strict")
    if setting:
        call(fleet, f"PUT /v1/buckets/b/{setting[0]}", setting[1])
    fleet.put(1, "b/file", BODY)
    fleet.put(1, "b/fine", b"small")
    fleet.world.run_for(6)
    corrupt_chunks(fleet, fleet.world.names)
    assert list_unreadable(fleet) == ["file"]
    fleet.put(1, "b/file", upload)
    assert list_unreadable(fleet) == []
    assert fleet.get(2, "b/file").body == upload


@pytest.mark.parametrize("has_restarted", [False, True])
@pytest.mark.parametrize(("corrupt_nodes", "status"), [(3, 412), (2, 204)])
def test_the_version_below_a_lost_one_is_not_old(corrupt_nodes, status, has_restarted):
    fleet = form_cluster(3)
    fleet.create_bucket(1, "b", conflicts="latest", quorum="strict")
    call(fleet, "PUT /v1/buckets/b/settings", {"versioning": "on"})
    fleet.put(1, "b/file", b"intact")
    (old,) = call(fleet, "GET /v1/buckets/b/versions/file")["versions"]
    fleet.put(1, "b/file", BODY)
    fleet.world.run_for(6)
    corrupt_chunks(fleet, fleet.world.names[:corrupt_nodes])
    if has_restarted:  # Until its first inventory, a node suspects no file.
        for name in fleet.world.names:
            fleet.world.node(name).records.lost_files.clear()
    path = f"/v1/buckets/b/versions/file?version={old['id']}&only_if_old=true"
    assert fleet.send(1, request_bytes(b"DELETE", path.encode(), [], b"")).status == status


def corrupt_bodies(fleet, names):
    """Corrupt the small bodies that these nodes store apart from their records."""
    for name in names:
        assert fleet.world.hosts[name].drive.flip_record_bit(Random(1), table_names=["bodies"])


@pytest.mark.parametrize(("corrupt_nodes", "kept_count"), [(3, 2), (2, 1)])
@pytest.mark.parametrize(
    ("body", "corrupt"),
    [(BODY, corrupt_chunks), (BODY[: CHUNK_BYTES - 1], corrupt_bodies)],
    ids=["big", "small"],
)
def test_expiry_keeps_the_version_below_a_lost_one_until_it_is_replaced(
    body, corrupt, corrupt_nodes, kept_count
):
    def expire():
        for name in fleet.world.names:
            call(fleet, "POST /v1/background/lifecycle/hurry", machine=int(name[1:]))
        fleet.world.run_for(5)
        return call(fleet, "GET /v1/buckets/b/versions/file")["versions"]

    settings = {"cluster": {"partitions": 8}, "lifecycle": {"day_seconds": 2}}
    fleet = MachineFleet(1, 3, World(1, 3, settings=settings, chunk_bytes=CHUNK_BYTES))
    fleet.form_cluster([1, 2, 3])
    fleet.create_bucket(1, "b", conflicts="latest", quorum="strict")
    call(fleet, "PUT /v1/buckets/b/settings", {"versioning": "on"})
    fleet.put(1, "b/file", b"intact")
    fleet.put(1, "b/file", body)
    fleet.world.run_for(6)
    corrupt(fleet, fleet.world.names[:corrupt_nodes])
    call(fleet, "PUT /v1/buckets/b/settings", {"old_versions": {"days": 1}})
    assert len(expire()) == kept_count
    fleet.put(1, "b/file", b"again")
    fleet.world.run_for(3)
    assert len(expire()) == 1


def test_a_listing_marks_no_file_that_has_an_intact_replica():
    fleet = form_cluster(3)
    fleet.create_bucket(1, "b")
    fleet.put(1, "b/file", BODY, w="3")
    fleet.put(1, "b/fine", b"small")
    for name in fleet.world.names:
        fleet.world.node(name).background.runner.pause("mending")
    corrupt_chunks(fleet, ["n1", "n2"])
    assert list_unreadable(fleet) == []


def test_the_mark_goes_and_the_node_forgets_the_file_when_its_chunks_return():
    fleet = form_cluster(1)
    fleet.create_bucket(1, "b")
    fleet.put(1, "b/file", BODY)
    fleet.put(1, "b/fine", b"small")
    corrupt_chunks(fleet, ["n1"])
    assert list_unreadable(fleet) == ["file"]
    fleet.put(1, "b/twin", BODY)
    assert list_unreadable(fleet) == []
    fleet.world.run_for(12)
    assert not fleet.world.node("n1").kernel.storage.records.lost_files


def list_loss_events(fleet):
    events = call(fleet, "GET /v1/events?past=100")["events"]
    return [event["text"] for event in events if event["kind"] == "sole_replicas_lost"]


@pytest.mark.parametrize("names", [(), ("logs", "scratch")])
@pytest.mark.parametrize("change", ["restart", "empty disk", "removal"])
def test_a_lost_disk_leaves_a_warning_that_names_the_buckets_with_one_replica(change, names):
    fleet = form_cluster(4)
    fleet.create_bucket(1, "safe", n=2)
    for name in names:
        fleet.create_bucket(1, name, n=1)
    fleet.kill(4)
    fleet.world.run_for(5)
    if change == "removal":
        call(fleet, "POST /v1/cluster/remove", {"name": "n4", "accept_loss": True})
        fleet.await_health((1, 2, 3))
    else:
        if change == "empty disk":
            fleet.restore(4, None)
        fleet.start(4)
        fleet.await_health((1, 2, 3, 4))
    events = list_loss_events(fleet)
    assert len(events) == (bool(names) and change != "restart")
    assert all("n4" in text and "listed: logs, scratch. Keep" in text for text in events)
