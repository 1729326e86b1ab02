"""Each step of a held delete: its barrier, its permit, the audit, overflow and a full target."""

import pytest

from dynamo.features.deliveries.rules.backlog import Backlog
from dynamo.features.deliveries.rules.delete_order import (
    MISSED,
    RENAMES_MAX,
    STALLED_FAILURES,
    Damage,
    DeleteOrder,
    DeletePermits,
)
from dynamo.features.feed.rules.changes import Change, ChangePage

NEVER = 10**9


def parse(text, order=1):
    """Return the changes of a text such as "+stored -deleted"."""
    events = {"+": "stored", "-": "deleted"}
    return [Change(word[1:], events[word[0]], None, "", 0, order) for word in text.split()]


class Mirror:
    def __init__(self, capacity=100, retry_list=""):
        self.backlog = Backlog("0", 0, parse(retry_list))
        self.order = DeleteOrder(self.backlog, capacity)
        self.now = 0

    def read(self, text="", since_ms=None):
        """Read a page of the feed, which is complete unless `since_ms` is given."""
        self.now += 1
        self.order.begin_read(self.now)
        page = ChangePage((), str(self.now), False, since_ms or 0, since_ms is None)
        self.order.add_page(parse(text), page)

    def audit(self, text, *, ends_round):
        self.order.add_missed(parse(text, MISSED), ends_round=ends_round)

    def begin(self, count=1):
        self.now += 10
        changes = self.backlog.take_batch(self.now, count)
        return changes, self.order.begin_attempt(changes)

    def end(self, attempt, deletes=""):
        """Deliver a batch. The sender finds that the files in `deletes` are gone."""
        changes, permits = attempt
        for change in changes:
            if change.event == "deleted" or change.key in deletes.split():
                permits.request(change.key)
        self.backlog.succeed(changes)
        self.order.end_attempt(permits, changes, (), is_down=False)

    def send(self, deletes=""):
        """Deliver the next change. Return its key, and whether it had a permit."""
        changes, permits = attempt = self.begin()
        self.end(attempt, deletes)
        return changes[0].key, changes[0].key in permits.granted

    def fail(self, times=1, *, responds=True):
        for _ in range(times):
            changes, permits = self.begin()
            permits.has_reached_target = responds
            self.backlog.fail(changes, self.now, is_down=True, capacity=100)
            self.order.end_attempt(permits, changes, [c.key for c in changes], is_down=True)

    @property
    def held(self):
        return " ".join(key for key in "abcdefgh" if key in self.order)


def test_a_sender_has_no_permit_and_has_not_reached_the_target_by_default():
    permits = DeletePermits()
    assert (permits.request("a"), permits.denied, permits.has_reached_target) == (
        False,
        {"a"},
        False,
    )


def test_no_delete_is_held_by_default():
    backlog = Backlog("0", 0)
    order = DeleteOrder(backlog)
    order.add_page(parse("-a"), ChangePage((), "1", False, 5))
    assert (len(order), order.is_full, "a" in backlog) == (0, False, True)


def test_the_checkpoint_follows_the_feed():
    mirror = Mirror()
    mirror.read("-a", since_ms=7)
    assert (mirror.backlog.position, mirror.backlog.since_ms) == ("1", 7)
    assert mirror.order.changes == parse("-a")


def test_a_delete_waits_for_a_read_that_has_reached_it():
    mirror = Mirror()
    assert not mirror.order.needs_feed
    mirror.read("-a")
    mirror.read("-b", since_ms=1)
    mirror.read("-c", since_ms=1)
    assert (mirror.held, mirror.order.needs_feed) == ("a b c", True)
    mirror.read(since_ms=3)
    assert mirror.order.needs_feed
    mirror.read("+x", since_ms=4)
    assert (mirror.held, mirror.order.needs_feed) == ("a b c", False)
    assert [mirror.send() for _ in "xabc"] == [("x", False), ("a", True), ("b", True), ("c", True)]


def test_a_delete_does_not_wait_for_a_clock_that_was_set_back():
    mirror = Mirror()
    mirror.now = NEVER
    mirror.read("-a")
    mirror.read(since_ms=1)
    mirror.now = 5
    mirror.read(since_ms=6)
    assert mirror.held == ""


def test_a_delete_keeps_its_barrier_when_a_later_one_gets_its_own():
    mirror = Mirror()
    mirror.read("+x -a")
    mirror.read()
    mirror.read("+y -b")
    mirror.read()
    assert (mirror.send(), mirror.held) == (("x", False), "b")


def test_a_write_from_the_checkpoint_precedes_every_delete():
    mirror = Mirror(capacity=1, retry_list="+x")
    mirror.read("-a")
    assert mirror.held == "a"
    assert (mirror.send(), mirror.held) == (("x", False), "")


@pytest.mark.parametrize(("text", "held"), [("+x", "a"), ("", "")])
def test_a_write_on_the_page_of_the_barrier_comes_first(text, held):
    mirror = Mirror()
    mirror.read("-a")
    mirror.read(text)
    mirror.read("+y")
    assert mirror.held == held


@pytest.mark.parametrize("is_changed_again", [False, True])
def test_a_write_that_has_failed_still_comes_first(is_changed_again):
    mirror = Mirror()
    mirror.read("+x -a")
    mirror.read()
    changes, permits = mirror.begin()
    mirror.read("+x" * is_changed_again)
    mirror.backlog.fail(changes, mirror.now, is_down=False, capacity=100)
    mirror.order.end_attempt(permits, changes, ["x"], is_down=False)
    assert mirror.held == "a"
    assert (mirror.send(), mirror.held) == (("x", False), "")


def test_a_permit_serves_once_and_a_new_delete_voids_it():
    mirror = Mirror()
    mirror.read("-a -b")
    mirror.read()
    assert mirror.send() == ("a", True)
    mirror.read("+a -b")
    assert [mirror.send(), mirror.send()] == [("b", False), ("a", False)]


def test_a_file_that_is_stored_again_is_no_longer_held():
    mirror = Mirror()
    mirror.read("-a")
    mirror.read("+a")
    assert (mirror.held, mirror.order.changes) == ("a", [])
    assert (mirror.send(), mirror.held, len(mirror.backlog)) == (("a", False), "", 0)


@pytest.mark.parametrize("is_reported", [False, True])
def test_a_write_that_turns_out_to_be_renamed_holds_the_earlier_delete(is_reported):
    mirror = Mirror()
    mirror.read("+b -a")
    mirror.read()
    attempt = mirror.begin()
    mirror.read("+c -b" if is_reported else "+c")
    mirror.end(attempt, deletes="b")
    mirror.read()
    assert mirror.held == "a b"
    while len(mirror.backlog) and mirror.send()[0] != "c":
        assert mirror.held == "a b"
    while len(mirror.backlog):
        mirror.send()
    assert mirror.held == ""


@pytest.mark.parametrize(("length", "held"), [(RENAMES_MAX, "a"), (RENAMES_MAX + 1, "b")])
def test_a_delete_follows_only_a_limited_chain_of_renames(length, held):
    mirror = Mirror()
    for key in "abcdefgh"[:length]:
        mirror.read(f"-{key}")
    mirror.read("+x")
    assert mirror.held[0] == held


@pytest.mark.parametrize(("count", "held"), [(RENAMES_MAX, "a"), (RENAMES_MAX + 1, "")])
def test_a_name_that_is_deleted_again_gets_a_new_barrier_a_limited_number_of_times(count, held):
    mirror = Mirror()
    mirror.read("+x")
    for _ in range(count):
        mirror.read("-a")
    mirror.read("+y")
    mirror.send()
    assert mirror.held == held


def test_a_delete_that_is_released_during_an_attempt_returns_with_its_permit():
    mirror = Mirror()
    mirror.read("+x -a")
    mirror.read()
    mirror.read("+a")
    write, rewrite = mirror.begin(), mirror.begin()
    mirror.end(write)
    mirror.end(rewrite, deletes="a")
    assert (mirror.held, mirror.send()) == ("", ("a", True))


def test_a_delete_of_the_audit_waits_for_its_round_and_for_the_writes_in_it():
    mirror = Mirror()
    mirror.audit("-a", ends_round=False)
    assert not mirror.order.needs_audit
    assert mirror.send() == ("a", False)
    mirror.read()
    assert (mirror.held, len(mirror.order), mirror.order.needs_audit) == ("a", 1, True)
    assert mirror.order.changes == parse("-a", MISSED)
    mirror.audit("+x", ends_round=True)
    mirror.read()
    assert (mirror.held, mirror.order.needs_audit) == ("a", False)
    assert [mirror.send(), mirror.send()] == [("x", False), ("a", True)]


@pytest.mark.parametrize(
    ("text", "deletes", "count"), [("+a", "", 0), ("+a", "a", 1), ("-a", "", 1)]
)
def test_the_feed_replaces_what_the_audit_has_found(text, deletes, count):
    mirror = Mirror()
    mirror.audit("-a", ends_round=False)
    mirror.send()
    mirror.read(text)
    if len(mirror.backlog):
        mirror.send(deletes)
    assert (len(mirror.order), mirror.order.needs_audit) == (count, False)


def test_deletes_of_the_audit_do_not_wait_for_their_round_if_too_many_are_held():
    mirror = Mirror(capacity=1)
    mirror.audit("-a", ends_round=False)
    assert [mirror.send(), mirror.send()] == [("a", False), ("a", True)]


def test_the_feed_pauses_while_too_many_deletes_are_held_or_queued():
    mirror = Mirror(capacity=3)
    mirror.read("-a -b")
    mirror.read()
    assert (mirror.held, mirror.order.is_full) == ("", False)
    mirror.read("+x +y -c")
    assert mirror.order.is_full
    mirror.send()
    assert not mirror.order.is_full
    smallest = Mirror(capacity=1)
    smallest.read("-a")
    assert smallest.order.is_full


def test_at_the_limit_the_older_half_waits_only_for_what_has_been_read():
    mirror = Mirror(capacity=6)
    mirror.read("+x -a -b -c -d -e -f")
    mirror.read("+y", since_ms=0)
    assert mirror.held == "a b c d e f"
    assert (mirror.send(), mirror.held) == (("x", False), "e f")


def test_at_the_limit_a_delete_does_not_wait_for_a_chain_of_renames():
    mirror = Mirror(capacity=3)
    mirror.read("-a")
    mirror.read("-b")
    mirror.read("+x -c")
    assert mirror.held == "b c"


def stall(*, responds=True):
    """Return a mirror whose only write has failed once too few times to try the deletes."""
    mirror = Mirror()
    mirror.read("+x -a -b")
    mirror.read()
    mirror.fail(STALLED_FAILURES, responds=responds)
    assert mirror.held == "a b"
    return mirror


@pytest.mark.parametrize(("responds", "held"), [(True, ""), (False, "a b")])
def test_only_a_target_that_responds_gets_the_deletes_when_every_write_fails(responds, held):
    mirror = stall(responds=responds)
    mirror.fail(responds=responds)
    assert mirror.held == held


def test_failures_count_only_while_the_target_responds():
    mirror = stall()
    mirror.fail(responds=False)
    mirror.fail(STALLED_FAILURES)
    assert mirror.held == "a b"


def test_a_success_ends_a_series_of_failures():
    mirror = stall()
    try_delete(mirror, "c", fails=False)
    mirror.fail(STALLED_FAILURES)
    assert mirror.held == "a b"
    mirror.fail()
    assert mirror.held == ""


def try_delete(mirror, key, *, fails):
    """Try one delete apart from the backlog, in which the failing write comes first."""
    changes = parse(f"-{key}")
    permits = mirror.order.begin_attempt(changes)
    mirror.order.end_attempt(permits, changes, [key] * fails, is_down=fails)
    return key in permits.granted


@pytest.mark.parametrize("has_deleted", [False, True])
def test_a_target_that_fails_the_deletes_too_loses_their_permits(has_deleted):
    mirror = stall()
    mirror.fail()
    try_delete(mirror, "c", fails=False)
    if has_deleted:
        assert try_delete(mirror, "b", fails=False)
    assert try_delete(mirror, "a", fails=True)
    assert try_delete(mirror, "a", fails=True) == has_deleted


def test_an_outage_does_not_void_a_regular_permit():
    mirror = Mirror()
    mirror.read("+x -a")
    mirror.read()
    mirror.send()
    mirror.fail()
    assert mirror.send() == ("a", True)


def test_the_count_begins_again_after_the_deletes_were_tried():
    mirror = stall()
    mirror.fail()
    mirror.read("-c")
    for _ in range(STALLED_FAILURES):
        permits = mirror.order.begin_attempt(parse("+x"))
        permits.has_reached_target = True
        mirror.order.end_attempt(permits, parse("+x"), ["x"], is_down=True)
    assert mirror.held == "c"


def test_failures_before_any_delete_is_held_do_not_count():
    mirror = Mirror()
    mirror.read("+x")
    mirror.fail(STALLED_FAILURES)
    mirror.read("-a")
    mirror.fail(STALLED_FAILURES)
    assert mirror.held == "a"


def test_no_delete_is_tried_while_a_write_is_in_flight():
    mirror = stall()
    mirror.order.begin_attempt(parse("+y"))
    mirror.fail(2)
    assert mirror.held == "a b"


def test_a_write_from_the_checkpoint_precedes_the_deletes_of_the_first_audit():
    mirror = Mirror(capacity=1, retry_list="+x")
    mirror.begin()
    mirror.audit("-a", ends_round=True)
    assert (mirror.send(), mirror.held) == (("a", False), "a")


def test_a_delete_of_the_audit_holds_no_earlier_one():
    mirror = Mirror()
    mirror.read("+x -a")
    mirror.read()
    write = mirror.begin()
    mirror.audit("-b", ends_round=True)
    mirror.send()
    mirror.audit("", ends_round=True)
    mirror.end(write)
    assert mirror.held == "b"


def test_a_file_that_is_stored_again_while_its_delete_fails_precedes_later_deletes():
    mirror = Mirror()
    mirror.read("-a")
    mirror.read()
    changes, permits = mirror.begin()
    mirror.read("+a -b")
    mirror.read()
    mirror.backlog.fail(changes, mirror.now, is_down=False, capacity=100)
    mirror.order.end_attempt(permits, changes, ["a"], is_down=False)
    assert mirror.held == "b"


def test_a_damaged_file_blocks_no_delete_once_it_is_deleted_even_if_that_fails():
    mirror = Mirror()
    mirror.read("-a")
    for text, blockers in (("+x", {"x": "v1"}), ("-x", {})):
        mirror.read(text)
        changes, permits = mirror.begin()
        permits.damaged = {"x": Damage("v1", is_current=True)}
        mirror.backlog.fail(changes, mirror.now, is_down=False, capacity=100)
        mirror.order.end_attempt(permits, changes, ["x"], is_down=False)
        assert mirror.order.blockers == blockers
