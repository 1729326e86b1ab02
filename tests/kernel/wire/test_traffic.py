"""The traffic of a node: the rate, the slowest requests and the failures of the last hour."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.kernel.wire.traffic import RequestCounts, TrafficMeter, TrafficReport

BOUNDS = (0.01, 0.1, 1.0)


class Counted:
    """The counters of a node, and a meter that reads them at the time `now`."""

    def __init__(self) -> None:
        self.meter = TrafficMeter(BOUNDS)
        self.now = 1000.0
        self.requests = self.failed = self.reads = 0
        self.spread = [0] * (len(BOUNDS) + 1)
        self.read()

    def answer(self, *buckets: int, failed: int = 0) -> None:
        """Count requests, each in the given bucket of the histogram."""
        for bucket in buckets:
            self.spread[bucket] += 1
        self.requests += len(buckets)
        self.failed += failed

    def read(self, after: float = 0.0) -> TrafficReport:
        self.now += after
        return self.meter.read(self.now, self._count)

    def _count(self) -> RequestCounts:
        self.reads += 1
        return RequestCounts(self.requests, self.failed, tuple(self.spread))


def test_the_rate_is_that_of_the_last_ten_seconds() -> None:
    node = Counted()
    assert node.read(1) == TrafficReport(0.0, None, 0)
    for _ in range(30):
        node.answer(*[0] * 20)
        told = node.read(1)
    assert told.requests_per_second == 20
    for _ in range(10):
        told = node.read(1)
    assert told == TrafficReport(0.0, None, 0)


def test_a_node_that_is_asked_rarely_reports_the_rate_since_the_last_reading() -> None:
    node = Counted()
    node.answer(*[0] * 60)
    assert node.read(30).requests_per_second == 2


def test_counters_are_read_once_a_second_at_most() -> None:
    """Many members may ask at the same time."""
    node = Counted()
    node.answer(0, 0)
    assert node.read(1).requests_per_second == 2
    node.answer(0, 0)
    for _ in range(9):
        assert node.read(0.1).requests_per_second == 2
    assert node.reads == 2


@pytest.mark.parametrize(
    ("buckets", "p99"),
    [
        ([0] * 100, 0.0099),
        ([0] * 99 + [3], 0.01),
        ([0] * 98 + [1] * 2, 0.055),
        ([2], 0.991),
        ([3], 1.0),
        ([0, 3], 1.0),
    ],
)
def test_the_slowest_requests_are_found_in_the_histogram(buckets: list[int], p99: float) -> None:
    """Above the last bound nothing is known, so the result is the bound."""
    node = Counted()
    node.answer(*buckets)
    assert node.read(5).p99 == pytest.approx(p99)


@given(st.lists(st.floats(0, 0.999), min_size=2, max_size=300))
def test_the_p99_lies_in_the_bucket_of_the_exact_one(times: list[float]) -> None:
    """At a bucket's bound it may lie in the next one."""

    def bucket(seconds: float) -> int:
        return sum(seconds > bound for bound in BOUNDS)

    node = Counted()
    node.answer(*map(bucket, times))
    found = node.read(5).p99
    assert found is not None
    ordered = sorted(times)
    rank = min(int(0.99 * len(times)), len(times) - 1)
    assert bucket(ordered[max(rank - 1, 0)]) <= bucket(found) <= bucket(ordered[rank])


def test_failures_count_for_an_hour() -> None:
    node = Counted()
    node.answer(0, 0, failed=2)
    assert node.read(5).failed_last_hour == 2
    node.answer(0, failed=1)
    for _ in range(710):
        assert node.read(5).failed_last_hour == 3
    for _ in range(24):
        told = node.read(5)
    assert told.failed_last_hour == 0
    assert node.meter.failure_sample_count <= 62
