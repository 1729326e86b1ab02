"""When a compaction is due, and where its copy fits."""

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.features.compaction.rules import (
    SETTLE_S,
    CompactionPolicy,
    Route,
    Usage,
    choose_route,
    must_give_way,
)
from dynamo.text.quantities import DAY_S

MIB = 1 << 20
RESERVE = 64


def usage_of(file, used, capacity, packed=None, spare=None):
    """Return a measurement from sizes in MiB."""
    sizes = (file, used, used if packed is None else packed, capacity + RESERVE)
    return Usage(*(round(size * MIB) for size in sizes), spare and spare * MIB, RESERVE * MIB)


def is_due(policy, usage, now=0.0):
    assert not policy.observe(usage, now), "it waits for the deletes to end"
    return policy.observe(usage, now + SETTLE_S)


@pytest.mark.parametrize(
    ("usage", "expected"),
    [
        (usage_of(120, 1, capacity=0), True),
        (usage_of(120, 1, capacity=111), True),
        (usage_of(120, 1, capacity=10**6), True),
        (usage_of(120, 100, capacity=0), True),
        (usage_of(120, 120, capacity=0, packed=60), True),
        (usage_of(120, 120, capacity=10**6, packed=50), False),
        (usage_of(120, 100, capacity=101), False),
        (usage_of(120, 110, capacity=0), False),
        (usage_of(50, 1, capacity=10**6), False),
        (usage_of(4, 1, capacity=0), False),
    ],
)
def test_a_compaction_is_due_if_its_gain_matters(usage, expected):
    assert is_due(CompactionPolicy(), usage) is expected


@given(st.integers(50, 10**6), st.floats(0.1, 1), st.integers(0, 10**6))
def test_a_store_keeps_at_most_a_fifth_of_its_capacity(file, deleted_share, capacity):
    policy = CompactionPolicy()
    policy.record_compaction(0.0)
    usage = usage_of(file, int(file * (1 - deleted_share)), capacity)
    assert is_due(policy, usage) or usage.free_page_bytes < usage.capacity_bytes / 5


def test_a_compaction_follows_a_mass_delete():
    policy = CompactionPolicy()
    due = [policy.observe(usage_of(1000, max(1000 - 10 * s, 0), 0), s) for s in range(0, 120, 5)]
    assert 100 < 5 * due.index(True) <= 100 + SETTLE_S


@given(st.lists(st.tuples(st.floats(0.96, 1.04), st.floats(1, 2.5)), max_size=50))
def test_steady_writes_lead_to_no_second_compaction_even_on_a_full_disk(measurements):
    policy = CompactionPolicy()
    policy.record_compaction(0.0)
    for day, (size_factor, split_factor) in enumerate(measurements):
        packed = 100 * size_factor
        usage = usage_of(packed * split_factor + 3, packed * split_factor, 0, packed)
        assert not is_due(policy, usage, day * DAY_S)


def test_half_empty_pages_count_again_once_the_rows_have_shrunk():
    policy = CompactionPolicy()
    policy.record_compaction(0.0)
    assert not is_due(policy, usage_of(150, 150, 0, packed=100))
    assert is_due(policy, usage_of(150, 150, 0, packed=50), 100.0)


def test_a_disk_with_ample_space_is_compacted_once_a_day_unless_hurried():
    policy = CompactionPolicy()
    policy.record_compaction(0.0)
    usage = usage_of(1000, 10, capacity=10**6)
    assert not is_due(policy, usage, DAY_S / 2)
    assert is_due(policy, usage, DAY_S)
    assert CompactionPolicy().observe(usage_of(1000, 990, 10**6), 0.0, is_hurried=True)


@pytest.mark.parametrize(
    ("usage", "fits"),
    [
        (usage_of(500, 50, 0), (True, False)),
        (usage_of(50, 40, 20), (False, False)),
        (usage_of(50, 20, 20), (True, False)),
        (usage_of(500, 250, 0), (False, False)),
        (usage_of(500, 250, 0, spare=200), (False, False)),
        (usage_of(500, 250, 0, spare=300), (False, True)),
        (usage_of(10, 5, -RESERVE, spare=300), (False, False)),
    ],
)
def test_a_copy_uses_the_reserve_only_if_urgent_and_must_be_able_to_return(usage, fits):
    assert (usage.fits_home, usage.fits_spare) == fits


@pytest.mark.parametrize(
    ("usage", "is_short"),
    [
        (usage_of(500, 32, RESERVE - 0.01), True),
        (usage_of(500, 32, RESERVE), False),
        (usage_of(52.01, 32, 20), True),
        (usage_of(52, 32, 20), False),
        (usage_of(52.01, 52, 20, packed=32), True),
        (usage_of(32, 32, -10), False),
    ],
)
def test_a_shortage_is_a_nearly_full_disk_whose_capacity_a_compaction_doubles(usage, is_short):
    assert usage.is_short is is_short


# A copy of 32 MiB takes 33 MiB. It needs 8 MiB beside it, or 12 MiB if it is optional.
@pytest.mark.parametrize(
    ("usage", "circumstances", "route"),
    [
        (usage_of(50, 32, 45), "", Route.OPTIONAL),
        (usage_of(50, 32, 44.99), "", None),
        (usage_of(500, 32, 45), "", Route.OPTIONAL),
        (usage_of(500, 32, 44.99), "", Route.URGENT),
        (usage_of(500, 32, -23), "", Route.URGENT),
        (usage_of(500, 32, -23.01), "", None),
        (usage_of(500, 96, 100), "", None),
        (usage_of(500, 32, 45), "lacked_space", Route.URGENT),
        (usage_of(500, 32, 100), "lacked_space", Route.OPTIONAL),
        (usage_of(50, 32, 45, spare=41), "", Route.OPTIONAL),
        (usage_of(50, 32, 45, spare=41), "lacked_space", Route.TO_SPARE),
        (usage_of(50, 32, 45, spare=41), "lacked_space is_held", Route.OPTIONAL),
        (usage_of(50, 32, 20, spare=41), "", Route.TO_SPARE),
        (usage_of(50, 32, 20, spare=40), "", None),
        (usage_of(50, 32, 20, spare=41), "is_held", None),
        (usage_of(41, 32, -RESERVE, spare=41), "", Route.TO_SPARE),
        (usage_of(40.99, 32, -RESERVE, spare=41), "", None),
        (usage_of(32, 32, -23), "is_away is_held lacked_space", Route.FROM_SPARE),
        (usage_of(32, 32, -23.01, spare=500), "is_away", None),
    ],
)
def test_the_route_of_a_copy(usage, circumstances, route):
    flags = {name: name in circumstances for name in ("is_away", "is_held", "lacked_space")}
    assert choose_route(usage, **flags) is route


def test_an_optional_copy_gives_way_before_a_chunk_is_refused():
    assert must_give_way((RESERVE + 12) * MIB - 1, RESERVE * MIB)
    assert not must_give_way((RESERVE + 12) * MIB, RESERVE * MIB)


@given(st.integers(1, 500), st.integers(0, 500), st.integers(-RESERVE, 600), st.booleans())
def test_a_copy_leaves_uploads_their_room_unless_it_ends_a_shortage(used, unused, capacity, lacked):
    usage = usage_of(used + unused, used, capacity)
    route = choose_route(usage, is_away=False, is_held=False, lacked_space=lacked)
    if route is not None and must_give_way(usage.free_bytes - usage.copy_bytes, RESERVE * MIB):
        assert route is Route.URGENT
        assert capacity < RESERVE


@pytest.mark.parametrize("used", [1, 50, 100, 130, 500])
@pytest.mark.parametrize("unused", [5, 30, 500])
@pytest.mark.parametrize("capacity", [-RESERVE, -20, 0, 10, 70])
def test_the_advised_space_is_the_least_with_which_the_copy_fits(used, unused, capacity):
    usage = usage_of(used + unused, used, capacity)
    if usage.fits_home:
        return
    free_bytes = usage.free_bytes + usage.missing_bytes
    assert attrs.evolve(usage, free_bytes=free_bytes).fits_home
    assert not attrs.evolve(usage, free_bytes=free_bytes - 1).fits_home
