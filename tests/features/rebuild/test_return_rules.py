"""The forecast for a returning host, and the withdrawal of its join."""

import pytest

from dynamo.features.erasure_coding.rules.forecast import CodedFilesForecast
from dynamo.features.rebuild.rules.fit import ReturnForecast, ReturningSpace
from dynamo.features.rebuild.rules.withdrawal import WithdrawalHistory, withdraw_units
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import Ring, RingMember

MEMBERS = tuple(RingMember(f"n{number}", "z") for number in (1, 2, 3))
HOST = RingMember("n4", "z")
DISKS = (HOST, *(RingMember(f"n4/{index}", "z", size=1000, place=index) for index in (1, 2)))
EVICTED = Layout(4, 1, MEMBERS, evicted=(HOST,))


@pytest.mark.parametrize(
    ("first", "second", "names"),
    [
        (("a", 500, 0), ("b", 500, 0), ["n4", "n4/1", "n4/2"]),
        (("a", 100, 380), ("b", 500, 0), ["n4", "n4/1", "n4/2"]),
        (("a", 900, 0), ("b", 100, 0), ["n4", "n4/1"]),
        (("a", 500, 0), ("b", 100, 0), []),
        (("a", 500, 0), ("a", 500, 0), []),
    ],
)
def test_each_file_system_must_hold_the_shares_of_its_disks(first, second, names):
    forecast = ReturnForecast(
        layout=EVICTED,
        ring=Ring(MEMBERS, 64, 3),
        replicated_bytes=1000,
        coded_files=CodedFilesForecast(),
        spaces={"n4/1": ReturningSpace(*first), "n4/2": ReturningSpace(*second)},
    )
    members, reason = forecast.select_members(DISKS)
    assert [member.name for member in members] == names
    assert bool(reason) == (members != DISKS)


def test_only_a_pending_return_is_marked():
    layout = EVICTED.change([*MEMBERS, HOST])
    assert layout.change([*MEMBERS, HOST, RingMember("n5", "z")]).returning == ("n4",)
    assert not layout.switch_reads().returning


@pytest.mark.parametrize(("copies", "evicted"), [(2, ["n3", "n4"]), (3, ["n4"])])
def test_a_withdrawal_cancels_a_departure_that_needed_the_returning_node(copies, evicted):
    layout = withdraw_units(EVICTED.change([*MEMBERS, HOST]).evict(["n3"]), ["n4"], copies)
    assert [member.name for member in layout.evicted] == evicted
    assert (len(layout.next_members), layout.returning) == (copies, ())


def test_each_withdrawal_lengthens_the_wait_once():
    history = WithdrawalHistory().add("n4", "", 0).add("n4", "", 1000)
    assert history.units["n4"].seconds_left(1000) == 29
    assert history.add("n4", "", 40_000).units["n4"].seconds_left(40_000) == 300
