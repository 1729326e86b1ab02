"""The number of round trips that requests need between distant sites, in virtual time."""

from functools import partial

import pytest

from dynamo.kernel.quorum.round_trip import PERIOD_S, MinRttEstimator
from tests.support.distant_sites import KIB, DistantSites


def test_the_estimate_ignores_slow_responses_but_follows_a_route_change() -> None:
    estimate = MinRttEstimator()
    estimate.add_sample(0, 0.001)
    for now in (1, PERIOD_S + 1):
        estimate.add_sample(now, now + 0.25)
        assert estimate.seconds == 0.001
    estimate.add_sample(3 * PERIOD_S, 3 * PERIOD_S + 0.25)
    assert estimate.seconds == 0.25


def test_sustained_queueing_does_not_make_a_peer_distant() -> None:
    estimate = MinRttEstimator()
    estimate.add_sample(0, 0.001)
    for now in range(1, int(10 * PERIOD_S)):
        estimate.add_sample(now, now + (0.05, 0.2, 0.5)[now % 3])
        assert estimate.seconds == 0.001


@pytest.mark.long
def test_round_trips_of_s3_requests() -> None:
    sites = DistantSites()
    count = sites.count_round_trips
    assert count(partial(sites.put, 2 * KIB), clients=8, repeats=6) < 2.2
    assert count(partial(sites.send, "GET"), clients=8, repeats=6) < 1.1
    assert count(partial(sites.put, 200 * KIB)) < 2.2
    assert count(sites.put_multipart, repeats=1) < 14.9
