"""Full disks do not hold up the ring change that gives them free space."""

from __future__ import annotations

import pytest

from dynamo.kernel.membership.layout.progress import DISK_BLOCKER, FOLLOW_S
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import RingMember
from tests.kernel.membership.test_many_members import Told, followers, record


@pytest.mark.parametrize(
    ("pending", "removed", "uses", "synced", "advances"),
    [
        pytest.param("123456", (), 7, 7, True, id="join"),
        pytest.param("123456", (), 6, 6, False, id="layout not stored"),
        pytest.param("12346", ("n5",), 7, 6, True, id="join during a removal"),
        pytest.param("1234", ("n5",), 7, 6, False, id="removal alone"),
        pytest.param("12346", (), 7, 6, False, id="join during a leave"),
    ],
)
def test_reads_switch_although_most_disks_are_full(
    pending: str, removed: tuple[str, ...], uses: int, synced: int, advances: bool
) -> None:
    old, new = (tuple(RingMember(f"n{n}") for n in ring) for ring in ("12345", pending))
    layout, full = Layout(7, 1, old, new, True, removed=removed), ("n2", "n3", "n4")
    records = {n: record(n, layout=7, synced=7) for n in layout.names() if n not in removed}
    told = Told(records | {n: record(n, layout=uses, synced=synced) for n in full})
    told.hindered.update(dict.fromkeys(full, DISK_BLOCKER))
    here = followers(told, layout)
    here.follow(layout, 100.0)
    here.follow(layout, 100.0 + FOLLOW_S)
    assert here.can_advance(layout) == advances
