"""The reasons why the next step of a ring change has to wait."""

from hypothesis import given
from hypothesis import strategies as st

from dynamo.kernel.ring.layout.layout import (
    LAGGING_ADVICE,
    Layout,
    describe_awaited_members,
    missing_step,
)
from dynamo.kernel.ring.ring import RingMember

FOUR, OTHERS = (tuple([RingMember(name) for name in names]) for names in ("abcd", "abce"))
COMING, GOING = Layout(2, 1, FOUR, OTHERS, True), Layout(3, 1, OTHERS, FOUR)
STEADY = Layout(4, 1, OTHERS)


def waits(layout: Layout, uses: dict[str, int], synced: str = "", away: str = "") -> str:
    found = [
        (
            name,
            missing_step(
                layout,
                name,
                is_up=name not in away,
                acked_version=uses.get(name, layout.version),
                synced_version=layout.version if name in synced else layout.version - 1,
            ),
        )
        for name in layout.names()
    ]
    return " ".join(describe_awaited_members(layout, found))


def test_a_step_waits_until_all_use_the_layout_and_hold_their_data() -> None:
    """A leaving member must also hand over its hints. While the old ring is draining, nobody has
    to copy data any more."""
    behind = f"Not yet using layout 2: b, d. {LAGGING_ADVICE}"
    taking = "Still copying data that they will own, or handing over hints:"
    assert waits(COMING, {"b": 1, "d": 0}, "ace") == behind
    assert waits(COMING, {"b": 1, "d": 0}, "a") == f"{behind} {taking} c, e."
    assert waits(COMING, {}, "abce") == f"{taking} d."
    assert waits(COMING, {}, "abcde") == ""
    assert waits(GOING, {"e": 2}) == f"Not yet using layout 3: e. {LAGGING_ADVICE}"
    assert waits(GOING, {}) == ""
    assert waits(STEADY, {"a": 0}) == ""


def test_a_step_waits_for_a_member_that_is_down_only_if_it_joins_or_leaves() -> None:
    def is_needed(layout: Layout, name: str, synced: int = 0) -> bool:
        return (
            missing_step(layout, name, is_up=False, acked_version=0, synced_version=synced)
            == "presence"
        )

    assert is_needed(COMING, "d")
    assert not is_needed(COMING, "d", COMING.version), "it has handed over everything"
    assert not is_needed(Layout(2, 1, FOUR, OTHERS, True, removed=("d",)), "d")
    assert not is_needed(COMING, "b")
    assert is_needed(COMING, "e")
    assert not is_needed(GOING, "e")


@given(
    st.sampled_from((COMING, GOING, STEADY)),
    st.sampled_from("abcde"),
    st.booleans(),
    st.integers(0, 5),
    st.integers(0, 5),
)
def test_a_member_that_makes_progress_never_has_to_do_more(
    layout: Layout, name: str, there: bool, uses: int, synced: int
) -> None:
    order = ("presence", "use", "data", "")

    def lack(more: int) -> int:
        found = missing_step(
            layout, name, is_up=there, acked_version=uses + more, synced_version=synced + more
        )
        return order.index(found)

    assert lack(0) <= lack(1)
    assert not there or lack(5) == order.index("")
