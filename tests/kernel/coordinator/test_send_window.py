"""An upload keeps as many chunks in flight as its links can carry, within the memory budget."""

from typing import Any

import pytest
from twisted.internet.task import deferLater

from dynamo.kernel.coordinator.bodies.chunk_fan_out import BACKLOG_MIN
from dynamo.kernel.coordinator.bodies.send_window import (
    DISTANT_CHUNKS_MAX,
    GROUP_CHUNKS,
    NEARBY_CHUNKS_MAX,
)
from dynamo.runtime.memory_budget import SPARE_FRACTION
from tests.support.cluster import Body, TestCluster, body_of

CHUNK = 100


def make_cluster(round_trip_s: float) -> TestCluster:
    cluster = TestCluster(3, conflicts="latest")
    bodies = cluster.nodes["n1"].coordinator.bodies
    bodies.inline_max, bodies.chunk_bytes = CHUNK - 1, CHUNK
    for name in ("n2", "n3"):
        link = cluster.link("n1", name)
        link.delay = round_trip_s / 2
        link.estimate.round_trip.seconds = round_trip_s
    return cluster


def upload(cluster: TestCluster, chunks: int) -> tuple[float, int]:
    """Store a file. Return the seconds taken, and the peak number of chunks in memory."""
    budget, used = cluster.nodes["n1"].coordinator.bodies.budget, []

    class Measured(Body):
        async def read(self, size: int) -> bytes:
            used.append(budget.used)
            return await super().read(size)

    started_at, body = cluster.clock.seconds(), body_of(chunks * CHUNK)
    cluster.put("n1", "k", upload={"body": Measured(body)})
    seconds = cluster.clock.seconds() - started_at
    cluster.pass_time(30)
    assert budget.used == used[0]
    assert cluster.stream("n1", "k") == body
    return seconds, (max(used) - used[0]) // CHUNK


def limit_bandwidth(cluster: TestCluster, name: str, chunk_s: float) -> list[float]:
    """Let a link carry one chunk per `chunk_s`. Return a list that collects queueing times."""
    replica: Any = cluster.nodes["n1"].view.replica(name)
    write, free_at, waits = replica.write_chunk, 0.0, []

    def write_later(*args: Any, **kwargs: Any) -> Any:
        nonlocal free_at
        free_at = max(free_at, cluster.clock.seconds()) + chunk_s
        waits.append(free_at - cluster.clock.seconds())
        return deferLater(cluster.clock, waits[-1], write, *args, **kwargs)

    replica.write_chunk = write_later
    return waits


def test_the_window_opens_on_a_long_fast_link() -> None:
    cluster = make_cluster(0.1)
    assert upload(cluster, 64)[0] < 0.45
    window_and_backlog = 2 * (DISTANT_CHUNKS_MAX + GROUP_CHUNKS)
    assert upload(cluster, 300)[1] <= window_and_backlog
    assert cluster.hints() == {}


@pytest.mark.parametrize("spare", [0, 10])
def test_the_window_uses_only_spare_memory(spare: int) -> None:
    cluster = make_cluster(0.1)
    budget = cluster.nodes["n1"].coordinator.bodies.budget
    budget.hold(int(budget.limit * SPARE_FRACTION) - spare * CHUNK)
    assert upload(cluster, 64)[1] <= spare + GROUP_CHUNKS + BACKLOG_MIN
    assert cluster.hints() == {}


@pytest.mark.parametrize("slow", [["n3"], ["n2", "n3"]])
def test_a_slow_link_gets_no_more_than_the_initial_window(slow: list[str]) -> None:
    cluster = make_cluster(0.1)
    waits = [limit_bandwidth(cluster, name, 1.0) for name in slow]
    upload(cluster, 24)
    assert max(map(max, waits)) < GROUP_CHUNKS + 0.01


def test_a_replica_that_lags_briefly_needs_no_hint() -> None:
    cluster = make_cluster(0.002)
    cluster.link("n1", "n3").chunk_delay = 0.03
    upload(cluster, NEARBY_CHUNKS_MAX)
    assert cluster.hints() == {}


@pytest.mark.parametrize("chunks", [8, 100])
def test_an_unresponsive_replica_costs_little_time_and_memory(chunks: int) -> None:
    cluster = make_cluster(0.002)
    cluster.link("n1", "n3").hang = True
    seconds, peak = upload(cluster, chunks)
    assert seconds < 0.2
    assert peak <= NEARBY_CHUNKS_MAX + 3 * GROUP_CHUNKS
    assert cluster.hints() == {"n1": {"n3": 1}}


def test_a_lagging_replica_takes_over_when_the_faster_one_fails() -> None:
    """Its backlog takes longer than the request timeout, but it makes progress."""
    cluster = make_cluster(0.002)
    cluster.nodes["n2"].chunks.bytes_max = 13 * CHUNK
    limit_bandwidth(cluster, "n3", 1.0)
    upload(cluster, 16)
    assert len(cluster.nodes["n3"].chunks.stored) == 16
