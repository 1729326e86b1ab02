"""The boundaries of quorum counting and of the purge barriers."""

import pytest

from dynamo.kernel.model.record import EMPTY, Record
from dynamo.kernel.quorum.barriers import KeyWatches, WorkInFlight
from dynamo.kernel.quorum.counting import JointQuorum, ReadTally, WriteTally
from tests.support.disk import record


def test_a_joint_quorum_needs_enough_members_of_each_group():
    joint = JointQuorum(((frozenset("abc"), 1), *JointQuorum.of_group("cdef", 3).groups))
    assert [joint.is_met(set(names)) for names in ("cde", "def", "abcd")] == [True, False, False]
    assert joint.without("a").groups == ((frozenset("bc"), 0), (frozenset("cdef"), 3))
    assert joint.shortfall({"d"}) == (1, 3)


def test_an_owner_and_its_fallback_count_once_among_the_open_requests():
    assert WriteTally(2, {"a", "f"}, fallback_for={"f": "a"}).verdict == "lost"
    tally = WriteTally(2, {"a", "b", "f"}, fallback_for={"f": "a"})
    assert [tally.depends_on(name) for name in "abf"] == [False, True, False]


def test_summaries_name_the_failed_and_the_silent_nodes():
    write = WriteTally(2, faults={"a": "timed out"})
    write.add_ack("a", {})
    assert write.fault_summary() == ""
    read = ReadTally(1, {"a", "b"})
    read.add_fault("a", "a: It is full.")
    assert read.fault_summary() == "a: It is full; b: no answer"


@pytest.mark.parametrize(("needed", "is_blocked"), [(3, False), (4, True), (5, False)])
def test_a_read_is_blocked_only_if_the_absent_member_would_complete_it(needed, is_blocked):
    tally = ReadTally(needed, {"slow", "h1", "absent"}, spare=1, hint_holders={"h1", "h2"})
    tally.add_fault("failed", "is down")
    for name, awaited in {"a": ["h2"], "b": ["absent"], "c": ["failed"], "h2": []}.items():
        tally.add_response(name, EMPTY, awaited)
    assert tally.is_blocked_by({"absent"}) == is_blocked


def test_a_last_write_wins_read_returns_exactly_the_newest_version():
    both = record("old", "a", 1).merge(record("new", "b", 2))
    covering = {each.actor: Record(both.context, (each,)) for each in both.versions}
    for records in ({"a": both}, covering):
        assert (
            ReadTally(1, records=records).merge_records(keeps_latest=True).versions
            == both.versions[1:]
        )


def test_a_barrier_waits_for_earlier_work_and_its_continuations_only():
    work = WorkInFlight()
    with work.track() as since:
        mark = work.advance_epoch()
        work.enter()
        assert work.is_quiet()
        work.enter(since)
        assert not work.is_quiet()
    assert not work.has_passed(mark)
    work.leave(since)
    assert work.has_passed(mark)


def test_a_new_purge_round_ends_the_watches_of_the_previous_one():
    watches = KeyWatches()
    watches.watch("n1", 1, [(b"id", b"old")])
    watches.watch("n1", 2, [(b"id", b"new")])
    watches.record_write(b"id", b"unwatched")
    assert not watches.is_untouched("n1", 1, (b"id", b"old"))
    assert watches.is_untouched("n1", 2, (b"id", b"new"))
