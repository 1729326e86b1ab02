"""A leaving member keeps its directory if an owner loses data between handover and departure."""

import pytest

from dynamo.kernel.membership.layout.progress import LayoutProgress
from sim.clients.http_client import request_bytes
from tests.support.machine_fleet import MachineFleet

pytestmark = pytest.mark.long


@pytest.mark.parametrize(
    ("event", "is_kept"),
    [("restore", True), ("empty disk", True), ("restart", False), ("earlier restore", False)],
)
def test_the_receipt_lapses_only_if_an_owner_loses_data_after_it(event, is_kept, monkeypatch):
    members = (1, 2, 3, 4)
    fleet = MachineFleet(1, 4)
    fleet.form_cluster(members)
    fleet.create_bucket(1, "b")
    snapshot = fleet.world.hosts["n2"].drive.snapshot_live()
    for number in range(4):
        fleet.put(2, f"b/f{number}", b"text")
    if event == "earlier restore":
        fleet.restore(2, snapshot)
        fleet.start(2)
        fleet.await_health(members)
    leaver = fleet.view(4)
    can_advance = LayoutProgress.can_advance
    with monkeypatch.context() as patch:
        patch.setattr(
            LayoutProgress,
            "can_advance",
            lambda progress, layout: layout.stage != "going" and can_advance(progress, layout),
        )
        fleet.send(4, request_bytes(b"POST", b"/v1/cluster/leave", [], b"{}"))
        fleet.wait_until(lambda: leaver.layout.has_handed_over("n4"), "n4 kept its data")
        if is_kept:
            fleet.restore(2, snapshot if event == "restore" else None)
        if event != "earlier restore":
            fleet.kill(2)
            fleet.start(2)
        fleet.wait_until(lambda: fleet.is_serving(2), "n2 did not return")
    fleet.wait_until(lambda: leaver.layout_host.left_ring.called, "n4 did not leave")
    assert leaver.layout_host.has_handed_over is not is_kept
    advice = "the data of n2 was lost or rolled back" if is_kept else "have all its data"
    assert advice in leaver.readiness.stop_reason
