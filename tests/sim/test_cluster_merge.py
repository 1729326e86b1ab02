"""Nothing that empty nodes create outranks the cluster that they meet later."""

import json
from random import Random

import pytest

from sim.clients.http_client import request_bytes
from tests.support.machine_fleet import MachineFleet

ALL = (1, 2, 3)

HISTORIES = {
    "new": (),
    "recreated": ("delete", "create"),
    "replaced": ("purge", "create"),
    "deleted": ("delete",),
    "purged": ("purge",),
}
PAIRS = [(real, interim) for real in HISTORIES for interim in HISTORIES]
GONE = ("deleted", "purged")


def call(machines, machine, method, path, body=None):
    content = b"" if body is None else json.dumps(body).encode()
    response = machines.send(machine, request_bytes(method.encode(), path.encode(), [], content))
    assert 200 <= response.status < 300, response.body
    return json.loads(response.body or b"{}")


def play(machines, machine, bucket, history, key, **properties):
    """Give a bucket a history. Its last generation has the file `key`."""
    steps = ("create", *HISTORIES[history])
    for number, step in enumerate(steps, 1):
        if step == "create":
            machines.create_bucket(machine, bucket, **properties)
            path = f"{bucket}/{key}" if number == len(steps) else f"{bucket}/{key}-deleted"
            machines.put(machine, path, key.encode())
        else:
            query = "?purge=true" if step == "purge" else "?recursive=true"
            call(machines, machine, "DELETE", f"/v1/buckets/{bucket}{query}")


def start_interim(machines, interim=(2, 3), members=ALL):
    """Stop all members. Some of them then found a store on new disks, with no other seeds."""
    machines.world.run_for(5)
    machines.kill(*members)
    for machine in interim:
        machines.restore(machine, None)
        machines.start(machine, seeds=interim)
    machines.await_health(interim)


def await_collision(machines, machine):
    def is_reported():
        problems = call(machines, machine, "GET", "/v1/problems")["problems"]
        return "store_collision" in [problem["code"] for problem in problems]

    machines.wait_until(is_reported, "No collision was reported")


def consent(machines, machine, keep="n1"):
    """Merge the store that a machine reports as colliding."""
    await_collision(machines, machine)
    call(machines, machine, "POST", "/v1/cluster/merge", {"keep": keep})


def merge(machines, members=ALL, keep=""):
    """Start the members that are down. With `keep`, an operator consents."""
    for machine in members:
        if not machines.is_running(machine):
            machines.start(machine, seeds=members)
    if keep:
        consent(machines, 1, keep)
    machines.await_health(members)
    machines.world.run_for(15)
    tables = [machines.view(machine).identity.buckets for machine in members]
    assert len({table.digest() for table in tables}) == 1


@pytest.mark.parametrize(
    ("founders", "emptied", "keep"),
    [((1,), (2, 3), "n1"), pytest.param(ALL, (2,), "", marks=pytest.mark.long)],
    ids=["consent", "returned empty"],
)
def test_buckets_keep_their_settings_and_the_files_of_both_clusters(founders, emptied, keep):
    """The layout of the interim cluster wins against one founder, and loses against three."""
    machines = MachineFleet(1, 3)
    machines.form_cluster(founders)
    for real, interim in PAIRS:
        play(machines, 1, f"{real}-{interim}", real, "real", max_bytes=10**6)
    start_interim(machines, emptied)
    for real, interim in PAIRS:
        play(machines, 2, f"{real}-{interim}", interim, "interim")
    merge(machines, keep=keep)
    for real, interim in PAIRS:
        bucket = f"{real}-{interim}"
        expected = {"real": real not in GONE, "interim": interim not in GONE, "real-deleted": False}
        served = {key: machines.get(3, f"{bucket}/{key}").status == 200 for key in expected}
        assert served == expected, bucket
        state = machines.view(3).identity.buckets.get(bucket)
        assert state.exists == any(expected.values())
        assert real in GONE or state.properties.max_bytes == 10**6
    call(machines, 2, "POST", "/v1/deleted-buckets/deleted-purged/undelete")
    assert machines.get(2, "deleted-purged/real-deleted").status == 200


def test_versioned_and_encrypted_files_of_either_cluster_stay_readable():
    settings = {"versioning": "on", "encryption": True}
    body = b"interim" * 20_000
    machines = MachineFleet(2, 3)
    machines.form_cluster((1,))
    machines.create_bucket(1, "docs", conflicts="latest")
    call(machines, 1, "PUT", "/v1/buckets/docs/settings", settings)
    before = call(machines, 1, "GET", "/v1/buckets/docs/settings")
    machines.put(1, "docs/real", b"real")
    play(machines, 1, "plain", "replaced", "real", conflicts="latest")
    start_interim(machines)
    for bucket in ("docs", "plain"):
        machines.create_bucket(2, bucket, conflicts="latest")
    call(machines, 2, "PUT", "/v1/buckets/plain/settings", settings)
    for path in ("docs/interim", "plain/interim", "plain/unwanted"):
        machines.put(2, path, body)
    merge(machines, keep="n1")
    before["replication"] |= {"n": 3, "r": 2, "w": 2}  # The defaults follow the ring's size.
    assert call(machines, 3, "GET", "/v1/buckets/docs/settings") == before
    machines.delete(1, "plain/unwanted")
    call(machines, 1, "POST", "/v1/deleted-buckets/plain/purge")
    machines.world.run_for(15)
    assert machines.get(1, "plain/unwanted").status == 404
    for bucket in ("docs", "plain"):
        assert machines.get(3, f"{bucket}/real").body == b"real"
        assert machines.get(1, f"{bucket}/interim").body == body


@pytest.mark.long
def test_a_member_that_returns_after_the_merge_undoes_no_later_change():
    members = (1, 2, 3, 4, 5)
    machines = MachineFleet(3, 5)
    machines.form_cluster((1, 2))
    for bucket in ("kept", "recreated"):
        play(machines, 1, bucket, "new", "real", max_bytes=10**6)
    start_interim(machines, (3, 4, 5), members)
    for bucket in ("kept", "recreated"):
        play(machines, 3, bucket, "new", "interim")
    merge(machines, (1, 3, 4, 5), keep="n1")
    machines.create_bucket(1, "kept", max_bytes=10**7)
    call(machines, 1, "DELETE", "/v1/buckets/recreated?recursive=true")
    machines.create_bucket(1, "recreated")
    machines.start(2, seeds=members)
    machines.await_health(members)
    machines.world.run_for(10)
    assert machines.view(2).identity.buckets.get("kept").properties.max_bytes == 10**7
    for key in ("real", "interim"):
        assert machines.get(2, f"kept/{key}").status == 200
        assert machines.get(2, f"recreated/{key}").status == 404


@pytest.mark.long
def test_erasure_coded_interim_files_move_to_the_established_generation():
    members = (1, 2, 3, 4)
    body = Random(1).randbytes(300_000)
    machines = MachineFleet(4, 4)
    machines.form_cluster((1,))
    play(machines, 1, "coded", "replaced", "real")
    start_interim(machines, (2, 3, 4), members)
    machines.create_bucket(2, "coded", n=2)
    call(machines, 2, "PUT", "/v1/buckets/coded/code", {"code": "2+1", "after_s": 0})
    machines.put(2, "coded/interim", body)
    stores = [machines.view(machine).identity.records for machine in (2, 3, 4)]
    file = (stores[0].buckets.get("coded").bucket_id, b"interim")
    machines.wait_until(
        lambda: all(version.coded for store in stores for version in store.read(*file).versions),
        "The file was not encoded",
    )
    machines.world.run_for(30)
    merge(machines, members, keep="n1")
    call(machines, 1, "POST", "/v1/deleted-buckets/coded/purge")
    machines.world.run_for(30)
    assert machines.get(1, "coded/interim").body == body


@pytest.mark.long
@pytest.mark.parametrize("seed", [0, 7, 35, 65])
def test_empty_nodes_that_meet_both_clusters_carry_no_settings_across(seed):
    rng = Random(seed)
    members = (1, 2, 3, 4)[: rng.choice((3, 4))]
    machines = MachineFleet(seed, len(members))
    for machine in (1, 2):
        machines.start(machine, seeds=(machine,))
        machines.await_health((machine,))
        machines.create_bucket(machine, "docs", conflicts="latest")
        if machine == 1:
            call(machines, 1, "PUT", "/v1/buckets/docs/settings", {"versioning": "on"})
        machines.put(machine, f"docs/{machine}", b"text")
    if rng.random() < 0.5:
        machines.isolate(1, 1.0, 2)
    for machine in members[2:]:
        machines.start(machine, seeds=members)
    consent(machines, 3)
    machines.await_health(members)
    machines.world.run_for(2)
    for machine in members:
        assert call(machines, machine, "GET", "/v1/buckets/docs/settings")["versioning"] == "on"
        assert [machines.get(machine, f"docs/{key}").status for key in (1, 2)] == [200, 200]


def begin_merge():
    """Let n1 bring a file into a larger cluster in which n4 is down, and begin to join."""
    machines = MachineFleet(1, 4)
    machines.form_cluster((1,))
    machines.create_bucket(1, "b")
    machines.put(1, "b/k", b"text")
    machines.kill(1)
    for machine in (2, 3, 4):
        machines.start(machine, seeds=(2, 3, 4))
    machines.await_health((2, 3, 4))
    machines.kill(4)
    machines.start(1, seeds=(2,))
    assert machines.world.run_until(lambda: machines.view(2).layout.has_member("n1"), 0.002, 30)
    return machines


@pytest.mark.long
def test_a_merged_node_is_not_removed_until_the_owners_have_its_files():
    machines = begin_merge()
    removal = request_bytes(b"POST", b"/v1/cluster/remove", [], b'{"name": "n1"}')
    machines.kill(1)
    machines.world.run_for(15)
    response = machines.send(2, removal)
    assert (response.status, b"comes from another cluster" in response.body) == (409, True)
    machines.start(1)
    machines.start(4)
    machines.await_health((1, 2, 3, 4))
    machines.wait_until(lambda: not machines.view(1).readiness.history.merged_at_ms, "No handover")
    machines.world.run_for(6)
    machines.kill(1)
    machines.world.run_for(15)
    assert machines.send(2, removal).status == 202
    assert machines.get(2, "b/k").body == b"text"
