"""Asking several nodes and waiting for enough of them."""

from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock

from dynamo.errors import NotReady
from dynamo.kernel.quorum.scatter_gather import HedgedRequest, ScatterGather
from dynamo.kernel.quorum.timeout_queue import TimeoutQueue

PACE_S, LIMIT_S = 1.0, 100.0


class Nodes:
    """Nodes that answer when the test says so."""

    def __init__(self, names, needed):
        self.clock, self.asked = Clock(), {}
        self.inquiry = HedgedRequest(self.ask, names, needed, TimeoutQueue(self.clock, PACE_S))
        self.done = self.inquiry.start(LIMIT_S)

    def ask(self, name):
        return self.asked.setdefault(name, Deferred())


def test_only_as_many_nodes_are_asked_as_must_answer():
    nodes = Nodes("abc", 2)
    nodes.asked["b"].callback(1)
    assert not nodes.done.called
    nodes.asked["a"].callback(2)
    assert nodes.done.called
    assert list(nodes.asked) == ["a", "b"]
    assert list(nodes.inquiry.responses.items()) == [("b", 1), ("a", 2)]


def test_slow_node_triggers_a_hedged_request_and_its_reply_still_counts():
    nodes = Nodes("abc", 1)
    nodes.clock.advance(PACE_S)
    assert list(nodes.asked) == ["a", "b"]
    nodes.asked["a"].callback(1)
    assert nodes.done.called
    nodes.clock.advance(LIMIT_S)
    assert list(nodes.asked) == ["a", "b"]


def test_ending_a_wait_cancels_no_request():
    nodes = Nodes("a", 1)
    nodes.clock.pump([PACE_S] * int(LIMIT_S))
    assert nodes.done.called
    assert nodes.inquiry.describe_failures() == "no answer from a"
    nodes.asked["a"].callback(1)
    assert nodes.inquiry.responses == {"a": 1}


def test_cancelled_wait_sends_no_more_requests_and_leaves_no_timer():
    nodes = Nodes("abc", 1)
    nodes.done.addErrback(lambda _: None).cancel()
    nodes.asked["a"].errback(NotReady("Not now."))
    nodes.clock.advance(PACE_S)
    assert list(nodes.asked) == ["a"]
    assert nodes.clock.getDelayedCalls() == []


def test_a_poll_can_be_waited_for_again():
    poll, late = ScatterGather(Clock()), Deferred()
    poll.track("a", succeed(1))
    poll.track("b", late)
    assert poll.wait(LIMIT_S, lambda: bool(poll.responses)).called
    again = poll.wait(LIMIT_S)
    assert not again.called
    late.callback(2)
    assert again.called


@given(
    st.lists(st.sampled_from(["answers", "fails", "is slow", "is silent"]), max_size=8),
    st.integers(1, 4),
)
def test_poll_succeeds_if_and_only_if_enough_nodes_can_respond(kinds, needed):
    clock = Clock()

    def ask(name):
        kind, later = kinds[int(name)], Deferred()
        if kind == "is slow":
            clock.callLater(2.5 * PACE_S, later.callback, name)
        if kind == "fails":
            return fail(NotReady("Not now."))
        return succeed(name) if kind == "answers" else later

    names = [str(number) for number in range(len(kinds))]
    inquiry = HedgedRequest(ask, names, needed, TimeoutQueue(clock, PACE_S))
    done = inquiry.start(LIMIT_S)
    clock.pump([PACE_S] * int(LIMIT_S))
    assert done.called
    assert inquiry.is_enough() == (kinds.count("answers") + kinds.count("is slow") >= needed)
