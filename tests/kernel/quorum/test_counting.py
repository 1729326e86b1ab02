"""Counting the answers to reads and writes, compared with all ways in which they may end."""

import itertools
from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.kernel.model.record import EMPTY, make_draft
from dynamo.kernel.quorum.counting import ReadTally, WriteTally, majority
from tests.support.examples import examples

NAMES = ("a", "b", "c", "d")
OUTCOMES = st.sampled_from(["ack", "fail", "open"])


def test_a_majority_is_more_than_half() -> None:
    """So any two majorities have a node in common."""
    assert [majority(n) for n in range(1, 8)] == [1, 2, 2, 3, 3, 4, 4]


@given(st.integers(1, 5), st.lists(OUTCOMES, max_size=4), st.integers(0, 2))
def test_a_write_is_decided_as_soon_as_its_outcome_is_certain(
    needed: int, outcomes: list[str], spare: int
) -> None:
    """The verdict is `won` after W acknowledgements. It is `lost` if the open answers are too few
    to reach W."""
    tally = WriteTally(needed, spare=spare)
    for name, outcome in zip(NAMES, outcomes, strict=False):
        tally.add_request(name)
        if outcome == "ack":
            tally.add_ack(name, {})
        elif outcome == "fail":
            tally.add_fault(name, "no")
    acked, unknown = outcomes.count("ack"), outcomes.count("open") + spare
    ends = {acked + more >= needed for more in range(unknown + 1)}
    certain = {True: "won", False: "lost"}
    expected = "won" if acked >= needed else certain[ends.pop()] if len(ends) == 1 else "pending"
    assert tally.verdict == expected


def test_one_node_counts_once_for_a_write() -> None:
    """So W acknowledgements come from W different nodes. A late failure does not revoke an
    acknowledgement."""
    tally = WriteTally(2)
    for _ in range(2):
        tally.add_request("a")
        tally.add_ack("a", {"a": 1})
    tally.add_fault("a", "late")
    assert tally.acks == {"a": {"a": 1}}
    assert tally.verdict == "lost"
    assert tally.fault_summary() == ""


Answer = tuple[str, frozenset[str]]
ANSWERS = st.tuples(
    st.sampled_from(["answer", "fail", "open", "unasked"]),
    st.frozensets(st.sampled_from(NAMES), max_size=2),
)


def count(answered: dict[str, frozenset[str]]) -> int:
    return sum(1 for awaited in answered.values() if awaited <= set(answered))


def futures(asked: dict[str, Answer], spare: int) -> Iterator[dict[str, frozenset[str]]]:
    """Yield each way in which the remaining nodes may still answer.

    Their answers depend on no other member, which is the best case.
    """
    done = {n: awaited for n, (kind, awaited) in asked.items() if kind == "answer"}
    for more in itertools.product([False, True], repeat=len(NAMES)):
        picked = [n for n, take in zip(NAMES, more, strict=True) if take]
        kinds = [asked[n][0] for n in picked]
        if all(kind in ("open", "unasked") for kind in kinds) and kinds.count("unasked") <= spare:
            yield done | dict.fromkeys(picked, frozenset())


@pytest.mark.slow
@settings(max_examples=examples(500))
@given(st.integers(1, 4), st.lists(ANSWERS, min_size=4, max_size=4))
def test_a_read_is_decided_as_soon_as_its_outcome_is_certain(
    needed: int, given_: list[Any]
) -> None:
    """An answer counts only if all members on which it depends have answered too."""
    asked: dict[str, Answer] = dict(zip(NAMES, given_, strict=True))
    spare = sum(1 for kind, _ in given_ if kind == "unasked")
    tally = ReadTally(needed, spare=spare)
    for name, (kind, awaited) in asked.items():
        if kind != "unasked":
            tally.add_request(name)
        if kind == "answer":
            tally.add_response(name, EMPTY, awaited)
        elif kind == "fail":
            tally.add_fault(name, "no")
    done = {n: awaited for n, (kind, awaited) in asked.items() if kind == "answer"}
    assert set(tally.counted_nodes()) == {n for n, awaited in done.items() if awaited <= set(done)}
    if count(done) >= needed:
        assert tally.verdict == "won"
    elif any(count(future) >= needed for future in futures(asked, spare)):
        assert tally.verdict == "pending"
    else:
        assert tally.verdict == "lost"


def test_answers_that_do_not_count_are_merged_too() -> None:
    """A node that still waits for hints may have a version that no other node has."""
    known = EMPTY.put(make_draft(write=b"1", size=0, etag=""), actor="a", stamp=1)
    tally = ReadTally(1)
    tally.add_response("a", known, ["z"])
    tally.add_response("b", EMPTY)
    assert tally.counted_nodes() == ("b",)
    assert tally.merge_records(False) == known
    assert tally.fault_summary() == "a: may miss writes held by z"


def test_a_read_of_an_lww_bucket_shows_one_version() -> None:
    """A single node may hold several, for example because the bucket had siblings before."""
    record = EMPTY
    for number in range(3):
        draft = make_draft(write=b"%d" % number, size=0, etag="")
        record = record.merge(EMPTY.put(draft, actor=f"n{number}", stamp=number, context={}))
    tally = ReadTally(1)
    tally.add_response("a", record)
    assert [v.actor for v in tally.merge_records(True).siblings()] == ["n2"]
    assert len(tally.merge_records(False).siblings()) == 3


def test_the_summary_names_failed_and_unresponsive_nodes() -> None:
    """The text is part of the answer with status 503."""
    tally = WriteTally(1)
    tally.add_request("b")
    tally.add_request("a")
    tally.add_fault("a", "refused")
    assert tally.fault_summary() == "a: refused; b: no answer"
    tally.add_fault("b", "b: broke off")  # as the text of a `PeerFault` says it
    assert tally.fault_summary() == "a: refused; b: broke off"


def verdict_of(tally: ReadTally) -> str:
    """Return the verdict now. For mypy, a property keeps the value that was asserted last."""
    return tally.verdict


def test_a_node_outside_the_preference_list_does_not_count_towards_r() -> None:
    """Such a node is asked only because another answer depends on the hints that it keeps."""
    tally = ReadTally(2, spare=0, hint_holders={"z"})
    for name in ("a", "z"):
        tally.add_request(name)
    tally.add_response("a", EMPTY, ["z"])
    assert verdict_of(tally) == "lost"
    tally.needed = 1
    assert verdict_of(tally) == "pending"
    tally.add_response("z", EMPTY)
    assert tally.counted_nodes() == ("a",)
    assert verdict_of(tally) == "won"


def test_fallbacks_count_only_after_all_targets_answered_or_timed_out() -> None:
    """Until then another target might know more than one owner and one fallback."""
    tally = ReadTally(2, fallbacks=frozenset({"s1", "s2"}), unqueried=1, spare=1)
    for name in ("owner", "s1"):
        tally.add_request(name)
        tally.add_response(name, EMPTY)
    assert verdict_of(tally) == "pending"
    tally.add_request("s2")
    tally.unqueried = tally.spare = 0
    assert verdict_of(tally) == "pending"
    tally.awaits_owners = False
    assert verdict_of(tally) == "won"
    tally.awaits_owners = True
    tally.add_response("s2", EMPTY)
    assert verdict_of(tally) == "won"


def test_a_read_does_not_wait_for_fallbacks_if_r_owners_answered() -> None:
    tally = ReadTally(2, fallbacks=frozenset({"s"}), unqueried=1, spare=1)
    for name in ("a", "b"):
        tally.add_request(name)
        tally.add_response(name, EMPTY)
    assert tally.verdict == "won"


def test_all_substitutes_for_one_owner_count_once() -> None:
    """The owner itself may be one of them, if it was slow and not down."""
    tally = WriteTally(2, fallback_for={"x": "a", "y": "a"})
    for name in ("a", "b", "x", "y"):
        tally.add_request(name)
    for name in ("x", "y", "a"):
        tally.add_ack(name, {})
        assert tally.verdict == "pending"
    tally.add_ack("b", {})
    assert tally.verdict == "won"


@pytest.mark.parametrize("tally", [WriteTally(2), ReadTally(2)])
def test_a_lost_quorum_does_not_blame_the_node_that_was_not_awaited(tally) -> None:
    for name in "abc":
        tally.add_request(name)
    tally.add_fault("a", "full")
    assert tally.fault_summary() == "a: full; b: no answer; c: no answer"
    tally.add_fault("c", "full")
    assert tally.fault_summary() == "a: full; c: full"
