"""Tests of the rules by which the oracle judges a history of writes, on histories made by hand."""

from typing import Any

import pytest

from sim.oracle import causality
from sim.world.history import ClientDisconnect, Write, WriteOutcome
from tests.support.random_seeds import self_test

pytestmark = [pytest.mark.long, self_test]


def never(u: Write, v: Write) -> bool:
    return False


def always(u: Write, v: Write) -> bool:
    return True


def write(
    name: str,
    begun: float,
    ended: float,
    *,
    seen: tuple[str, ...] | None = (),
    outcome: WriteOutcome = "acked",
    **more: Any,
) -> Write:
    return Write(
        name,
        "b",
        "k",
        0,
        "n1",
        begun,
        covered_writes=None if seen is None else frozenset(seen),
        ended_at=ended,
        outcome=outcome,
        **more,
    )


def names(writes: Any) -> list[str]:
    return [w.id for w in writes]


def test_a_version_must_be_shown_unless_a_later_write_had_seen_it() -> None:
    """A create replaces nothing. An update replaces what its client had read."""
    a, b, c = write("a", 0, 1), write("b", 0, 1), write("c", 2, 3, seen=("a",))
    assert names(causality.required_writes([a, b, c])) == ["b", "c"]


def test_an_unacknowledged_write_may_be_missing_and_may_replace_others() -> None:
    """A refused write was never executed, so it replaces nothing."""
    a = write("a", 0, 1)
    unknown = write("b", 2, 3, seen=("a",), outcome="unknown")
    refused = write("b", 2, 3, seen=("a",), outcome="refused")
    assert names(causality.required_writes([a, unknown])) == []
    assert names(causality.required_writes([a, refused])) == ["a"]


def test_a_write_without_context_may_replace_writes_that_began_before_it_ended() -> None:
    """It replaces nothing that came later."""
    a, blind, later = write("a", 0, 1), write("b", 2, 3, seen=None), write("c", 4, 5)
    assert names(causality.required_writes([a, blind, later])) == ["b", "c"]
    during = write("d", 2.5, 2.6)
    assert names(causality.required_writes([blind, during])) == ["b"]


def test_a_write_whose_client_gave_up_may_take_effect_while_it_can_arrive() -> None:
    """Without a context, it may then replace newer versions."""
    blind = write("b", 0, 1, seen=None, is_delete=True, outcome="unknown")
    soon, later = write("c", 1.5, 1.7), write("d", 2.5, 3)
    assert names(causality.required_writes([blind, soon, later])) == ["d"]
    blind.disconnect = ClientDisconnect()
    assert names(causality.required_writes([blind, soon, later])) == []
    blind.disconnect.arrived_at = 1.2
    assert names(causality.required_writes([blind, soon, later])) == ["d"]
    blind.outcome = "acked"  # The answer to a retry does not end the first try.
    assert names(causality.required_writes([blind, soon, later])) == ["d"]
    blind.disconnect = None
    assert names(causality.required_writes([blind, soon, later])) == ["c", "d"]


def test_a_delete_without_a_context_means_what_was_acknowledged_before_it() -> None:
    old, late, lost = write("a", 0, 1), write("b", 0, 3), write("c", 0, 1, outcome="unknown")
    delete = write("d", 2, 4, seen=None, is_delete=True)
    assert causality.deleted_writes([old, late, lost, delete]) == {"a": delete}
    assert not causality.deleted_writes([old, write("d", 2, 4, seen=(), is_delete=True)])
    assert not causality.deleted_writes([old, write("d", 2, 4, seen=None)])


def test_a_version_that_an_acknowledged_write_had_seen_must_be_gone() -> None:
    """A version is excepted if the write may not have seen all of its dots."""
    a, b = write("a", 0, 1), write("b", 2, 3, seen=("a",), is_delete=True)
    assert list(causality.superseded_writes([a, b], never)) == ["a"]
    assert list(causality.superseded_writes([a, b], always)) == []
    b.outcome = "unknown"
    assert list(causality.superseded_writes([a, b], never)) == []


def test_a_version_is_never_shown_with_one_that_it_replaced() -> None:
    a, b, c = write("a", 0, 1), write("b", 2, 3, seen=("a",)), write("c", 2, 3)
    assert causality.find_false_siblings({"a", "c"}, [a, b, c], never) is None
    assert causality.find_false_siblings({"b", "c"}, [a, b, c], never) is None
    assert causality.find_false_siblings({"a", "b"}, [a, b, c], never) == (b, a)
    assert causality.find_false_siblings({"a", "b"}, [a, b, c], always) is None


def test_a_read_after_a_write_shows_it_or_its_successor() -> None:
    a, b = write("a", 0, 1), write("b", 2, 3, seen=("a",))
    assert names(causality.missing_writes(frozenset(), [a, b], 1.5, 1.8)) == ["a"]
    assert names(causality.missing_writes(frozenset("a"), [a, b], 1.5, 1.8)) == []
    # A read that began before the end of the write may miss it.
    assert names(causality.missing_writes(frozenset(), [a, b], 0.5, 1.8)) == []
    # The write that replaces it is not over yet, so the read may show it or not.
    assert names(causality.missing_writes(frozenset(), [a, b], 1.5, 2.5)) == []
    assert names(causality.missing_writes(frozenset(), [a, b], 4, 5)) == ["b"]


def test_a_key_surely_exists_until_a_delete_may_have_taken_effect() -> None:
    a = write("a", 0, 1)
    delete = write("d", 2, 3, is_delete=True)
    assert causality.find_undeleted_write([a], 1.5, 1.8) is a
    assert causality.find_undeleted_write([a], 0.5, 1.8) is None
    assert causality.find_undeleted_write([a, delete], 1.5, 1.8) is a
    assert causality.find_undeleted_write([a, delete], 1.5, 2.5) is None
    assert causality.find_undeleted_write([a, delete], 4, 5) is None
    again = write("b", 6, 7)
    assert causality.find_undeleted_write([a, delete, again], 8, 9) is again
    delete.outcome, delete.disconnect = "unknown", ClientDisconnect(5.5)
    assert causality.find_undeleted_write([a, delete, again], 8, 9) is None
    delete.disconnect.arrived_at = 3.5
    assert causality.find_undeleted_write([a, delete, again], 8, 9) is again


def test_a_write_is_surely_the_last_only_beyond_the_error_of_the_clocks() -> None:
    a, b = write("a", 0, 1), write("b", 1.5, 2)
    assert causality.newest_candidates([a, b], 0.1) == [b]
    assert causality.newest_candidates([a, b], 0.6) == [a, b]
    b.outcome = "unknown"
    assert causality.newest_candidates([a, b], 0.1) == [a, b]
    a.outcome, b.outcome = "unknown", "acked"
    assert causality.newest_candidates([a, b], 0.1) == [a, b]
