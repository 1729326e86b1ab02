"""Clients choose the names of ignored options, so their log lines are bounded."""

from twisted.internet.task import Clock

from dynamo.http.ignored_options import LINES_MAX, NAME_CHARS_MAX, PERIOD_S, IgnoredOptionCounter
from tests.support.logs import hearing


def test_a_flood_of_names_is_counted_and_only_delays_other_log_lines():
    clock = Clock()
    ignored = IgnoredOptionCounter(clock)
    events = []
    with hearing(events.append):
        for number in range(1000):
            ignored.record("parameter", f"n{number}" * 100, "GetObject")
        ignored.record("header", "x-amz-new", "PutObject")
        clock.advance(PERIOD_S)
        ignored.record("header", "x-amz-new", "PutObject")
    *flood, last = [event["name"] for event in events if "kind" in event]
    assert list(map(len, flood)) == [NAME_CHARS_MAX] * LINES_MAX
    assert last == "x-amz-new"
    assert ignored.counts["parameter"] == 1000
