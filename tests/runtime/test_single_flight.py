"""Concurrent callers share one computation."""

from twisted.internet.defer import CancelledError, Deferred, succeed

from dynamo.runtime.single_flight import SingleFlight


def test_many_callers_get_the_result_of_the_first_even_if_that_is_cancelled():
    flights = SingleFlight()
    work = Deferred()
    outcomes = []
    flights.run("a", lambda: work).addBoth(outcomes.append).cancel()
    assert outcomes.pop().check(CancelledError)
    for key in "a" * 5000 + "b":
        flights.run(key, lambda: succeed("own")).addBoth(outcomes.append)
    work.callback("shared")
    assert outcomes == ["own"] + ["shared"] * 5000


def test_a_failure_reaches_all_callers_and_is_not_kept():
    flights = SingleFlight()
    work = Deferred()
    outcomes = []
    for _ in range(2):
        flights.run("a", lambda: work).addBoth(outcomes.append)
    work.errback(OSError())
    for _ in range(2):
        flights.run("a", lambda: 1 / 0).addBoth(outcomes.append)
    assert [each.type for each in outcomes] == [OSError] * 2 + [ZeroDivisionError] * 2
