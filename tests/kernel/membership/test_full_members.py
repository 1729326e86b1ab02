"""Full disks do not hold up the ring change that gives them free space."""

from types import SimpleNamespace

import pytest

from dynamo.kernel.membership.layout.progress import DISK_BLOCKER, FOLLOW_S, LayoutProgress
from dynamo.kernel.membership.layout.service import LayoutService
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.kernel.wire.speed import SpeedReport
from tests.kernel.membership.test_many_members import Told, record
from tests.support.cluster import GossipCluster


@pytest.mark.parametrize(
    ("pending", "removed", "uses", "synced", "advances"),
    [
        pytest.param("12345", (), 7, 7, True, id="join"),
        pytest.param("12345", (), 6, 6, False, id="layout not stored"),
        pytest.param("1235", ("n4",), 7, 6, True, id="join during a removal"),
        pytest.param("123", ("n4",), 7, 6, True, id="removal alone"),
        pytest.param("1235", (), 7, 6, False, id="join during a leave"),
    ],
)
def test_reads_switch_although_three_disks_are_full(
    pending: str, removed: tuple[str, ...], uses: int, synced: int, advances: bool
) -> None:
    old, new = (tuple(RingMember(f"n{n}") for n in ring) for ring in ("1234", pending))
    layout, full = Layout(7, 1, old, new, True, removed=removed), ("n1", "n2", "n3")
    records = {n: record(n, layout=7, synced=7) for n in layout.names() if n not in removed}
    told = Told(records | {n: record(n, layout=uses, synced=synced) for n in full})
    told.hindered.update(dict.fromkeys(full, DISK_BLOCKER))
    rings = {"ring": Ring(old, 32, 3), "second_ring": Ring(new, 32, 3)}
    here = LayoutProgress("n1", told, SimpleNamespace(acked_version=uses, synced=synced, **rings))
    here.track_layout(layout, 100.0)
    here.track_layout(layout, 100.0 + FOLLOW_S)
    assert here.can_advance(layout) == advances


@pytest.mark.parametrize(
    ("stalls", "is_disk_failing", "blocker"),
    [
        ("", False, DISK_BLOCKER),
        ("starved", False, "it is overloaded"),
        ("starved", True, DISK_BLOCKER),
    ],
)
def test_a_late_layout_is_blamed_on_the_disk_unless_the_node_is_overloaded(
    monkeypatch, stalls, is_disk_failing, blocker
) -> None:
    (node,) = GossipCluster().form("n1")
    monkeypatch.setattr(LayoutService, "is_persist_stuck", True)
    node.identity.speed = SpeedReport(stalls=stalls)
    node.view.is_disk_failing = is_disk_failing
    assert node.view.blocker("n1") == blocker
