"""The choice of the partitions that an overview of the ring shows."""

import pytest

from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.ops.cluster.ring_overview_api import partitions_to_show

RING = Ring([RingMember(f"n{i}") for i in range(12)], 256, 3)
LARGER = Ring([*RING.members, RingMember("new")], 256, 3)


def test_a_small_ring_is_shown_completely() -> None:
    for coming in (None, LARGER):
        assert [*partitions_to_show(RING, coming, frozenset(["n1"]), 256)] == [*range(256)]


def test_a_row_stands_for_neighbouring_partitions() -> None:
    assert [*partitions_to_show(RING, None, frozenset(), 16)] == [*range(0, 256, 16)]


@pytest.mark.parametrize("away", [("n1",), ("n1", "n7"), ("n1", "n2", "n3", "n4")])
def test_row_shows_the_partition_with_the_most_owners_down(away: tuple[str, ...]) -> None:
    def missing(partition: int) -> int:
        return len({*RING.owners(partition, 3)}.intersection(away))

    shown = [*partitions_to_show(RING, None, frozenset(away), 16)]
    assert len(shown) == 16
    for row, partition in enumerate(shown):
        neighbours = range(16 * row, 16 * row + 16)
        assert partition in neighbours
        assert missing(partition) == max(map(missing, neighbours))
    assert any(partition % 16 for partition in shown)


def test_a_row_shows_a_partition_that_moves() -> None:
    """A partition whose owners are away comes first."""
    moving = {p for p in range(256) if "new" in LARGER.owners(p, 3)}
    for partition in partitions_to_show(RING, LARGER, frozenset(), 16):
        neighbours = range(partition // 16 * 16, partition // 16 * 16 + 16)
        assert partition in moving or moving.isdisjoint(neighbours)
    shown = [*partitions_to_show(RING, LARGER, frozenset(["n1"]), 16)]
    assert sum("n1" in RING.owners(p, 3) for p in shown) > 12
