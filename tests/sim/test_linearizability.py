"""Tests of the search for an order that explains all answers about a file."""

from itertools import combinations, permutations
from math import inf
from random import Random

import attrs
import pytest

from sim.oracle.linearizability import ABSENT, ClientCall, find_contradiction
from tests.support.random_seeds import self_test

pytestmark = [pytest.mark.long, self_test]


def put(name, begun, ended, answer="done"):
    return ClientCall(name, begun, ended, None, name, answer)


def swap(old, name, begun, ended, answer="done"):
    return ClientCall(name, begun, ended, old, name, answer)


def read(shown, begun, ended):
    return ClientCall(f"read {shown}", begun, ended, shown)


RIGHT = {
    "nothing": [],
    "one of two creates wins": [swap(ABSENT, "a", 0, 3), swap(ABSENT, "b", 1, 2, "differs")],
    "a read shows a write in progress": [put("a", 0, 9), read("a", 1, 2)],
    "a lost write never happens": [put("a", 0, 1, "unknown"), read(ABSENT, 2, 3)],
    "a lost write happens late": [put("a", 0, 1, "unknown"), put("b", 2, 3), read("a", 4, 5)],
    "a lost write explains a 412": [put("a", 0, 1, "unknown"), swap(ABSENT, "b", 2, 3, "differs")],
}

WRONG = {
    "two creates win": [swap(ABSENT, "a", 0, 3), swap(ABSENT, "b", 1, 2)],
    "both creates lose": [swap(ABSENT, "a", 0, 3, "differs"), swap(ABSENT, "b", 1, 2, "differs")],
    "a step is lost": [put("a", 0, 1), swap("a", "b", 2, 5), swap("a", "c", 3, 4)],
    "a read goes back": [put("a", 0, 9), read("a", 1, 2), read(ABSENT, 3, 4)],
    "a read is early": [read("a", 0, 1), put("a", 2, 3, "unknown")],
    "a refused write is read": [put("a", 0, 1), swap("x", "b", 2, 3, "differs"), read("b", 4, 5)],
    "412 stands for 404": [swap("a", "b", 0, 1, "differs")],
    "a lost write happens twice": [
        put("a", 0, 1, "unknown"),
        read("a", 2, 3),
        put("b", 4, 5),
        read("a", 6, 7),
    ],
    "a lost create replaces a file": [
        swap(ABSENT, "a", 0, 1, "unknown"),
        put("b", 2, 3),
        read("a", 4, 5),
    ],
}


@pytest.mark.parametrize("story", RIGHT)
def test_valid_histories_are_linearizable(story):
    assert find_contradiction(RIGHT[story]) is None


@pytest.mark.parametrize("story", WRONG)
def test_invalid_histories_are_not_linearizable(story):
    assert find_contradiction(WRONG[story]).is_proven


def test_counterexample_names_the_first_nonlinearizable_response():
    stale = read("a", 4, 5)
    found = find_contradiction([put("a", 0, 1), put("b", 2, 3), stale, read("b", 6, 7)])
    assert (found.call, found.state) == (stale, "b")


def test_aborted_search_does_not_report_success():
    calls = [put(str(number), 0, 1) for number in range(20)]
    assert not find_contradiction([*calls, read("x", 2, 3)], steps_max=100).is_proven


def history(rng, count, lost, length):
    """Return the calls of clients to a single copy, which executes one each second."""
    state, names, calls = ABSENT, [ABSENT], []
    for now in range(count):
        needs = rng.choice((None, ABSENT, state, rng.choice(names[-3:])))
        leaves = rng.choice((None, ABSENT, f"w{now}", f"w{now}"))
        if leaves is None or (needs is not None and state == ABSENT != needs):
            needs, leaves = state, None
        answer = "done" if needs in (None, state) else "differs"
        is_lost = rng.random() < lost
        if answer == "done" and leaves is not None and not (is_lost and rng.random() < 0.5):
            state = leaves
            names.append(state)
        times = now - rng.uniform(0, length), now + rng.uniform(0, length)
        calls.append(ClientCall(str(now), *times, needs, leaves, "unknown" if is_lost else answer))
    return calls


def has_order(calls):
    """Try every order of the answered calls together with every choice of the others."""
    answered = [call for call in calls if call.outcome != "unknown"]
    lost = [attrs.evolve(call, ended_at=inf) for call in calls if call.outcome == "unknown"]
    choices = (some for count in range(len(lost) + 1) for some in combinations(lost, count))
    return any(fits(order) for some in choices for order in permutations([*answered, *some]))


def fits(order):
    state, begun = ABSENT, -inf
    for call in order:
        state, begun = call.next_state(state), max(begun, call.started_at)
        if state is None or call.ended_at < begun:
            return False
    return True


def test_the_search_agrees_with_trying_all_orders():
    verdicts = []
    for seed in range(600):
        rng = Random(seed)
        calls = history(rng, 6, 0.4, 1.5)
        for number in rng.sample(range(6), 2):
            calls[number] = attrs.evolve(calls[number], required_state=rng.choice(calls).new_state)
        verdicts.append(has_order(calls))
        assert (find_contradiction(calls) is None) == verdicts[-1], seed
    assert 100 < sum(verdicts) < 500


@pytest.mark.parametrize("seed", range(5))
def test_long_history_with_many_lost_responses_is_linearizable(seed):
    assert find_contradiction(history(Random(seed), 300, 0.2, 8)) is None
