"""Faults that combined runs have found, as scripts that depend on no seed."""

import json
from random import Random

import attrs
import pytest
from msgspec.structs import replace

from dynamo.kernel.membership.layout.host_processes import GATHER_S
from dynamo.kernel.membership.readiness import SEED_WAIT_S
from dynamo.kernel.storage.records import purge, purge_journal
from dynamo.kernel.storage.records.fragment_rows import FRAGMENTS
from dynamo.kernel.wire.protocol import OLDEST
from sim.clients import requests
from sim.clients.erasure_coding import CHUNK_BYTES
from sim.clients.http_client import request_bytes
from sim.combined.cluster import OperatedCluster
from sim.combined.plan import draw
from sim.run import run
from sim.world.plan import PlannedFault
from sim.world.world import World
from tests.kernel.rebalance.test_outdated_recovery import RestoredFleet
from tests.sim.test_cluster_merge import consent, start_interim
from tests.support.machine_fleet import MachineFleet
from tests.support.rebuild_fleet import CLUSTER


def call(fleet, machine, method, path):
    response = fleet.send(machine, request_bytes(method.encode(), path.encode(), []))
    assert 200 <= response.status < 300, response.body
    return json.loads(response.body or b"{}")


@pytest.mark.parametrize("has_restart", [False, True])
def test_merged_clusters_are_not_healthy_before_the_owners_have_all_files(has_restart):
    members = (1, 2, 3, 4)
    fleet = MachineFleet(1, 4)
    fleet.form_cluster((1,))
    fleet.create_bucket(1, "b", n=2)
    paths = [f"b/f{number}" for number in range(12)]
    for path in paths:
        fleet.put(1, path, b"text")
    fleet.kill(1)
    for machine in members[1:]:
        fleet.start(machine, seeds=members[1:])
    fleet.await_health(members[1:])
    fleet.start(1, seeds=members)
    fleet.world.node("n1").background.runner.pause("clearing")
    fleet.await_health(members)
    if has_restart:
        fleet.kill(1)
        fleet.start(1, seeds=members)
        fleet.world.node("n1").background.runner.pause("clearing")
        fleet.await_health(members)
    for _ in range(3):
        report = call(fleet, 2, "GET", "/v1/redundancy")
        fleet.world.run_for(2)
    assert any(fleet.get(2, path).status == 404 for path in paths)
    assert report["state"] == "unknown"
    assert report["reasons"] == ["n1 is still handing files over to their owners."]

    call(fleet, 1, "POST", "/v1/background/clearing/resume")
    fleet.wait_until(
        lambda: call(fleet, 2, "GET", "/v1/redundancy")["state"] == "healthy", "It stayed unhealthy"
    )
    assert {fleet.get(2, path).body for path in paths} == {b"text"}


@pytest.mark.long
@pytest.mark.parametrize("has_leaver", [False, True])
def test_fragments_outlast_a_ring_change_while_the_volumes_of_their_owners_are_missing(has_leaver):
    members = (1, 2, 3, 4)
    fleet = MachineFleet(1, 5)
    fleet.form_cluster(members)
    fleet.create_bucket(1, "b", n=2)
    fleet.send(1, requests.put_erasure_code("b", {"code": "3+1", "after_s": "0"}))
    ring = fleet.view(1).ring
    bucket_id = fleet.world.node("n1").buckets.get("b").bucket_id
    files = {
        f"b/f{number}": Random(number).randbytes(3 * CHUNK_BYTES)
        for number in range(30)
        if {*ring.owners(ring.partition(bucket_id, b"f%d" % number), 2)} == {"n2", "n3"}
    }
    assert files
    for path, body in files.items():
        fleet.put(1, path, body)
    fleet.world.run_for(8)
    volumes = {machine: fleet.snapshot(machine) for machine in (2, 3)}
    for machine in volumes:
        fleet.restore(machine, None)
        fleet.start(machine)
    fleet.await_health(members)
    fleet.start(5, seeds=members)
    fleet.await_health((*members, 5))
    members = (*members, 5)
    if has_leaver:
        fleet.send(4, request_bytes(b"POST", b"/v1/cluster/leave", [], b"{}"))
        fleet.wait_until(lambda: not fleet.view(1).layout.has_member("n4"), "n4 has not left")
        members = (1, 2, 3, 5)
    for machine in {1, 4} & {*members}:  # After a crash, a holder reports all its fragments.
        fleet.kill(machine)
        fleet.start(machine)
    fleet.await_health(members)
    fleet.world.run_for(10)
    for machine, volume in volumes.items():
        fleet.restore(machine, volume)
        fleet.start(machine)
    fleet.await_health(members)
    fleet.world.run_for(10)
    assert [path for path, body in files.items() if fleet.get(1, path).body != body] == []


def test_a_snapshot_from_before_a_start_without_the_volume_rejoins():
    """Taking the name back raised the incarnation by more than gossip without a secret trusts."""
    members = (1, 2, 3)
    fleet = MachineFleet(1, 3)
    fleet.form_cluster(members)
    snapshot = fleet.snapshot(3)
    for directory in (None, snapshot):
        fleet.restore(3, directory)
        fleet.start(3)
        fleet.await_health(members)
    fleet.restore(3, snapshot)
    fleet.world.run_for(15)
    fleet.start(3)
    fleet.await_health(members)
    assert fleet.view(1).is_healthy("n3")


@pytest.mark.parametrize("moment", ["before the merge", "before the join"])
def test_a_snapshot_that_predates_the_join_of_its_node_revives_nothing(moment):
    """Its node believed that it was new to the cluster, and so had missed no purge."""
    members = (1, 2, 3)
    fleet = MachineFleet(1, 3)
    fleet.form_cluster((1,))
    fleet.create_bucket(1, "b")
    for path in ("b/deleted", "b/kept"):
        fleet.put(1, path, b"text")
    fleet.kill(1)
    start_interim(fleet)
    if moment == "before the join":
        fleet.kill(2)  # The interim cluster cannot admit n1 without it.
        fleet.start(1, seeds=members)
        fleet.wait_until(lambda: fleet.view(1).layout.has_member("n3"), "n1 kept its layout")
    snapshot = fleet.snapshot(1)
    for machine in members:
        if not fleet.is_running(machine):
            fleet.start(machine, seeds=members)
    fleet.await_health(members)
    fleet.wait_until(lambda: fleet.get(2, "b/deleted", r="3").status == 200, "No file has moved")
    fleet.delete(2, "b/deleted")
    fleet.await_tombstone_purge(members)

    fleet.restore(1, snapshot)
    fleet.start(1, seeds=members)
    fleet.await_health(members)
    assert [fleet.get(1, path, r="3").status for path in ("b/deleted", "b/kept")] == [404, 200]


@pytest.mark.parametrize("interim", [(3, 4, 5), (1, 2, 3)], ids=["new names", "missing volumes"])
def test_a_node_that_is_late_for_a_merge_revives_nothing(interim):
    """The generations of its cluster say nothing about the purges of the merged one."""
    members = (1, 2, 3, 4, 5)[: max(interim)]
    fleet = MachineFleet(1, len(members))
    fleet.form_cluster((1, 2))
    fleet.create_bucket(1, "b")
    for number in range(3):
        fleet.put(1, f"b/scratch{number}", b"text")
        fleet.delete(1, f"b/scratch{number}")
        fleet.await_tombstone_purge((1, 2))
    for path in ("b/deleted", "b/kept"):
        fleet.put(1, path, b"text")
    volumes = {machine: fleet.snapshot(machine) for machine in (1, 2)}
    for machine in volumes:
        fleet.restore(machine, None)
    start_interim(fleet, interim, members)
    fleet.restore(1, volumes[1])
    fleet.start(1, seeds=members)
    early_members = tuple(sorted({1, *interim}))
    fleet.await_health(early_members)
    fleet.wait_until(lambda: fleet.get(3, "b/deleted", r="3").status == 200, "No file has moved")
    fleet.delete(3, "b/deleted")
    fleet.await_tombstone_purge(early_members)
    for machine in early_members:  # A journal still has the rounds that precede its gap.
        identity = fleet.view(machine).identity
        purge.store_gap(identity.records, identity.standing.current.prepared, None)

    fleet.restore(2, volumes[2])
    fleet.start(2, seeds=members)
    fleet.await_health(members)
    fleet.world.run_for(10)
    assert [fleet.get(3, path, r="3").status for path in ("b/deleted", "b/kept")] == [404, 200]


def purge_before_the_volumes_return(fleet, members):
    """Delete a file in a merged cluster that has only n4's volume. Return all volumes."""
    fleet.form_cluster(members)
    fleet.create_bucket(1, "b", n=4)
    for path in ("b/deleted", "b/kept"):
        fleet.put(1, path, b"text", w="4")
    volumes = {machine: fleet.snapshot(machine) for machine in members}
    start_interim(fleet, (1, 2), members)
    fleet.restore(3, None)
    fleet.start(3, seeds=members)  # Its join lets the layout of the interim cluster win.
    fleet.await_health((1, 2, 3))
    fleet.start(4, seeds=members)
    fleet.await_health(members)
    fleet.wait_until(lambda: fleet.get(1, "b/deleted", r="4").status == 200, "No file has moved")
    fleet.delete(4, "b/deleted")
    fleet.await_tombstone_purge(members)
    return volumes


def test_late_nodes_pass_the_purges_of_the_merged_cluster_on():
    """When n3 returns, the only directory that took part in the purge is down."""
    members = (1, 2, 3, 4)
    fleet = MachineFleet(1, 4)
    volumes = purge_before_the_volumes_return(fleet, members)
    for machine in (1, 2):
        fleet.restore(machine, volumes[machine])
        fleet.start(machine, seeds=members)
        fleet.await_health(members)
    fleet.kill(4)
    fleet.restore(3, volumes[3])
    fleet.start(3, seeds=members)
    fleet.world.run_for(10)
    fleet.start(4)
    fleet.await_health(members)
    assert [fleet.get(1, path, r="4").status for path in ("b/deleted", "b/kept")] == [404, 200]


def test_a_late_node_replays_the_longest_journal():
    """The member that answers first has a new disk."""
    members = (1, 2, 3, 4)
    settings = {"cluster": CLUSTER}
    fleet = MachineFleet(1, 4, World(1, 4, settings=settings, chunk_bytes=CHUNK_BYTES))
    volumes = purge_before_the_volumes_return(fleet, members)
    fleet.restore(1, None)
    fleet.start(1, seeds=members)
    fleet.await_health(members)
    fleet.restore(3, volumes[3])
    ips = [host.machine.ip for host in fleet.world.hosts.values()]
    for link in fleet.world.network.links_both_ways([ips[2]], [ips[1], ips[3]]):
        link.latency = 0.02
    fleet.start(3, seeds=members)
    fleet.await_health(members)
    assert [fleet.get(1, path, r="4").status for path in ("b/deleted", "b/kept")] == [404, 200]


def test_a_bucket_is_retained_although_the_release_of_a_member_is_unknown():
    """Without a secret, n1 believes in n4 only once n4 has answered."""
    members = (1, 2, 3, 4)
    fleet = MachineFleet(1, 4)
    fleet.form_cluster((1, 2, 3))
    fleet.create_bucket(1, "b")
    fleet.put(1, "b/f", b"text")
    fleet.kill(1)
    fleet.start(4, seeds=(2, 3))
    fleet.wait_until(lambda: fleet.view(2).layout.has_member("n4"), "n4 did not join")
    fleet.isolate(4, 20, 1)
    fleet.start(1, seeds=members)
    fleet.wait_until(lambda: fleet.is_serving(1), "n1 did not serve")
    assert fleet.view(1).protocol.members_before(OLDEST) == ["n4"]
    call(fleet, 1, "DELETE", "/v1/buckets/b?recursive=true")

    fleet.await_health(members)
    call(fleet, 4, "POST", "/v1/deleted-buckets/b/undelete")
    assert fleet.get(4, "b/f").body == b"text"


def test_owners_are_no_witnesses_for_the_files_of_another_cluster(monkeypatch):
    monkeypatch.setattr(purge_journal, "JOURNAL_BYTES_MAX", 1)
    members = (1, 2, 3)
    fleet = MachineFleet(1, 3)
    fleet.form_cluster((1,))
    fleet.create_bucket(1, "b")
    fleet.put(1, "b/kept", b"text")
    snapshot = fleet.snapshot(1)
    fleet.kill(1)
    start_interim(fleet)
    fleet.create_bucket(2, "scratch")
    for number in range(2):
        fleet.put(2, f"scratch/f{number}", b"text")
        fleet.delete(2, f"scratch/f{number}")
        fleet.await_tombstone_purge((2, 3))
    fleet.kill(2)  # So n1 cannot join, and hands nothing over.
    fleet.start(1, seeds=members)
    consent(fleet, 1)
    fleet.wait_until(lambda: fleet.view(1).layout.has_member("n3"), "n1 kept its layout")
    fleet.world.run_for(2)

    fleet.restore(1, snapshot)
    fleet.start(1, seeds=members)
    fleet.wait_until(lambda: fleet.view(1).admission.was_outdated, "n1 has missed no purge")
    fleet.start(2, seeds=members)
    fleet.await_health(members)
    assert fleet.get(1, "b/kept", r="3").status == 200


@pytest.mark.long
def test_a_corrupt_file_does_not_prolong_the_handover_after_a_merge():
    members = (1, 2, 3, 4)
    fleet = MachineFleet(1, 4)
    fleet.form_cluster((1,))
    fleet.create_bucket(1, "b", n=1)
    for number in range(4):
        fleet.put(1, f"b/f{number}", Random(number).randbytes(2 * CHUNK_BYTES))
    fleet.kill(1)
    for number in range(8):
        fleet.world.hosts["n1"].drive.flip_chunk_bit(Random(number))
    start_interim(fleet, members[1:], members)
    fleet.start(1, seeds=members)
    fleet.await_health(members)
    cleanup = fleet.world.node("n1").background.cleanup
    fleet.wait_until(lambda: cleanup.wait_reason, "n1 has kept no damaged record")
    fleet.wait_until(lambda: not cleanup.list_possible_last_copies(), "The handover never ended")


def test_a_setting_outlasts_a_merge_through_a_node_that_had_missed_it():
    members = (1, 2, 3)
    fleet = MachineFleet(1, 3)
    fleet.form_cluster(members)
    fleet.create_bucket(1, "b")
    fleet.world.run_for(2)
    fleet.kill(3)
    change = request_bytes(b"PATCH", b"/v1/buckets/b", [], b'{"max_bytes": 1000}')
    assert fleet.send(1, change).status == 200
    volumes = {machine: fleet.snapshot(machine) for machine in (1, 2)}
    start_interim(fleet, (1, 2), members)
    fleet.create_bucket(1, "b")
    fleet.start(3, seeds=members)
    fleet.await_health(members)
    assert call(fleet, 3, "GET", "/v1/buckets/b")["max_bytes"] is None

    for machine, volume in volumes.items():
        fleet.restore(machine, volume)
        fleet.start(machine, seeds=members)
    fleet.await_health(members)
    fleet.world.run_for(5)
    assert {call(fleet, n, "GET", "/v1/buckets/b")["max_bytes"] for n in members} == {1000}


@pytest.mark.long
def test_fragments_outlast_a_merge_for_which_their_owners_are_late():
    members = (1, 2, 3, 4, 5, 6, 7)
    fleet = MachineFleet(1, 7)
    fleet.form_cluster((1, 2, 3))
    fleet.create_bucket(1, "b", n=2)
    fleet.send(1, requests.put_erasure_code("b", {"code": "2+1", "after_s": "0"}))
    for number in range(12):
        fleet.put(1, f"b/f{number}", Random(number).randbytes(2 * CHUNK_BYTES))
    fleet.world.run_for(8)
    drive = fleet.world.hosts["n1"].drive
    rows = [row for row, _ in drive.view().scan(FRAGMENTS, b"")]
    assert len(rows) == 12
    start_interim(fleet, members[3:], members)
    fleet.start(1, seeds=members)
    fleet.await_health((1, *members[3:]))
    fleet.world.run_for(15)
    assert len(list(drive.view().scan(FRAGMENTS, b""))) == len(rows)


@pytest.mark.long
def test_a_late_node_replays_every_page_and_keeps_a_write_that_no_delete_has_seen(monkeypatch):
    monkeypatch.setattr(purge_journal, "PAGE_BYTES", 1)
    members = (1, 2, 3, 4, 5)
    early_members = (1, 3, 4, 5)
    paths = ("b/first", "b/second", "b/unseen")
    fleet = MachineFleet(1, 5)
    fleet.form_cluster((1, 2))
    fleet.create_bucket(1, "b", conflicts="latest")
    for path in paths[:2]:
        fleet.put(1, path, b"text")
    fleet.kill(1)
    fleet.world.run_for(10)
    fleet.put(2, "b/unseen", b"text", w="1", r="1")
    start_interim(fleet, (3, 4, 5), members)
    fleet.start(1, seeds=members)
    fleet.await_health(early_members)
    fleet.put(3, "b/unseen", b"other")

    def read_statuses():
        return [fleet.get(3, path, r="3").status for path in paths]

    fleet.wait_until(lambda: read_statuses() == [200] * 3, "The files have not moved")
    for path in paths:
        fleet.delete(3, path)
        fleet.await_tombstone_purge(early_members)
    fleet.start(2, seeds=members)
    fleet.await_health(members)
    fleet.world.run_for(10)
    assert read_statuses() == [404, 404, 200]


@pytest.mark.long
@pytest.mark.parametrize("is_majority", [False, True])
def test_only_the_clocks_of_a_majority_end_the_grace_period_of_a_deleted_bucket(is_majority):
    plans = (draw(seed, "undelete") for seed in range(100))
    plan = next(p for p in plans if p.founders == 3 and "lifecycle" not in p.features)
    hosts = ("n1", "n2") if is_majority else ("n1",)
    steps = (
        PlannedFault(at=1, kind="delete_bucket", targets=("n1",)),
        PlannedFault(at=2, kind="clock_jump", targets=hosts, seconds=30, amount=2 * 86_400),
        PlannedFault(at=30, kind="undelete", targets=("n1",)),
    )
    outcome = run(attrs.evolve(plan, faults=steps, seconds=35))
    assert outcome.tally.violations == []
    assert bool(outcome.faults["undelete"]) != is_majority


def start_operated_cluster(size, **options):
    """Start a cluster with a secret, and a supervisor that follows its disk lists."""
    settings = {"cluster": CLUSTER, "tls": {"required": False}, "access": "open"}
    cluster = OperatedCluster(World(1, size, settings=settings, **options), CHUNK_BYTES)
    cluster.start()
    assert cluster.world.run_until(lambda: not cluster.describe_unfinished_change(), 0.5, 30)
    return cluster


def read_problems(cluster, host):
    return {p["code"]: p for p in cluster.get_json(host, "/v1/problems")["problems"]}


@pytest.mark.long
@pytest.mark.parametrize("is_disk_first", [False, True])
def test_a_rotation_waits_for_the_process_of_a_new_disk(is_disk_first):
    disks = {"n1": (0, 2**30)}
    cluster = start_operated_cluster(1, processes={"n1": 2}, processes_max=3, disks=disks)
    world = cluster.world
    change = {"node": "n1", "add": "/mnt/new", "size": 2**30}
    world.run_for(2)
    if not is_disk_first:
        assert cluster.request("n1", "POST", "/v1/secret/rotate", {}).status == 200
    assert cluster.request("n1", "POST", "/v1/disks", change).status == 202
    cluster.supervise()
    world.hosts["n1/3"].machine.pause()  # It has read the secret, and is slow to start.
    if is_disk_first:
        assert cluster.request("n1", "POST", "/v1/secret/rotate", {}).status == 200
    world.run_for(GATHER_S + 5)
    assert "processes_unused" in read_problems(cluster, "n1")
    world.hosts["n1/3"].machine.resume()
    assert world.run_until(lambda: len(cluster.configured_secrets) == 2, 0.5, 30)
    assert world.run_until(lambda: not cluster.describe_unfinished_change(), 0.5, 60)
    assert cluster.layout.in_ring("n1/3")


def test_a_lone_node_reports_seeds_with_another_secret_and_keeps_its_files_after_the_advice():
    fleet = MachineFleet(1, 2, World(1, 2, settings={"cluster": CLUSTER}))
    host = fleet.world.hosts["n2"]

    def start_newcomer(secret, seeds):
        fleet.kill(2)
        host.config = replace(host.config, cluster=replace(host.config.cluster, secret=secret))
        fleet.start(2, seeds=seeds)
        fleet.world.run_for(SEED_WAIT_S + 5)
        return {p["code"]: p for p in call(fleet, 2, "GET", "/v1/problems")["problems"]}

    fleet.form_cluster((1,))
    own_secret = CLUSTER["secret"].upper()
    assert "secret_differs" not in start_newcomer(own_secret, [2])
    fleet.create_bucket(2, "b")
    settings = request_bytes(b"PUT", b"/v1/buckets/b/settings", [], b'{"encryption": true}')
    assert fleet.send(2, settings).status == 200
    fleet.put(2, "b/file", b"text")
    problem = start_newcomer(own_secret, [1])["secret_differs"]
    assert problem["says"] == "n2 has another cluster secret than its seed 10.0.0.2:7001."
    assert "a list of the cluster's secret and then its own" in problem["do"][0]["text"]

    assert "secret_differs" not in start_newcomer((CLUSTER["secret"], own_secret), [1])
    fleet.await_health((1, 2))
    assert [fleet.get(machine, "b/file").body for machine in (1, 2)] == [b"text", b"text"]


def test_an_outdated_node_waits_for_a_later_layout_only_while_a_member_may_have_it():
    """A replaced machine had reported that layout, and then went down for good."""
    fleet = RestoredFleet()
    paths = fleet.write("kept")
    deleted_paths = fleet.write("deleted")
    snapshots = fleet.copy_disks(*fleet.members)
    fleet.purge(deleted_paths)
    later_standing = fleet.view(3).identity.standing.current
    for machine, snapshot in snapshots.items():
        fleet.restore(machine, snapshot)
    for machine in fleet.members:
        fleet.start(machine)
    fleet.await_health(fleet.members)
    fleet.kill(3)
    view = fleet.view(1)
    view.admission.admit("n3", "another boot", view.layout.version + 2, later_standing)
    fleet.world.run_for(30)
    (problem, *_) = call(fleet, 1, "GET", "/v1/problems")["problems"]
    assert "which a node that is down may have. Start that node." in problem["says"]
    fleet.start(3)
    assert fleet.served(paths) == paths
