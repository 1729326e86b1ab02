"""A record that is under way when its node turns out to be outdated must not escape the replay."""

from twisted.internet.defer import Deferred

from dynamo.kernel.rebalance.outdated_recovery import AWAITS_TRANSFERS
from dynamo.kernel.rebalance.partition_pull import PartitionPuller
from sim.clients.erasure_coding import CHUNK_BYTES
from tests.support.rebuild_fleet import RebuildScenarioCluster

KEYS = [f"b/k{number}" for number in range(4)]


def test_a_transfer_from_restored_nodes_brings_no_deleted_file_back(monkeypatch):
    fleet = RebuildScenarioCluster(1, 3, spares=1, rebuild_after=None)
    fleet.create_bucket(1, "b")
    for key in KEYS:
        fleet.put(1, key, key.encode() * CHUNK_BYTES, w="3")
    snapshots = {machine: fleet.snapshot(machine) for machine in (1, 3)}
    for machine in snapshots:
        fleet.start(machine)
    fleet.await_health((1, 2, 3))
    for key in KEYS:
        fleet.delete(1, key)
    fleet.await_tombstone_purge((1, 2, 3))
    fleet.kill(1, 2, 3)
    for machine, snapshot in snapshots.items():
        fleet.restore(machine, snapshot)
        fleet.start(machine)

    fetch_chunk = PartitionPuller.fetch
    held_fetches = []
    is_held = True

    async def fetch(puller, digest, peer):
        size = await fetch_chunk(puller, digest, peer)
        if is_held and puller.context.view.name == "n4":
            held_fetches.append(Deferred())
            await held_fetches[-1]
        return size

    monkeypatch.setattr(PartitionPuller, "fetch", fetch)
    fleet.start(4, seeds=(1, 3))
    fleet.wait_until(lambda: held_fetches, "n4 fetched no chunk")
    fleet.start(2)
    fleet.wait_until(lambda: fleet.view(4).admission.was_outdated, "n4 missed the restore")
    fleet.world.run_for(5)
    detail = fleet.view(4).readiness.outdated_detail
    is_held = False
    for held_fetch in held_fetches:
        fleet.world.hosts["n4"].reactor.call_soon(held_fetch.callback, None)
    fleet.await_health((1, 2, 3, 4))
    assert [key for key in KEYS if fleet.get(4, key, r="3").status != 404] == []
    assert detail == AWAITS_TRANSFERS
