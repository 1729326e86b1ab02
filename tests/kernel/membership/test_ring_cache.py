"""The cache of rings, which are built outside the reactor's thread."""

from typing import Any

from twisted.internet.defer import Deferred, gatherResults

from dynamo.kernel.membership.layout.ring_cache import CACHE_SIZE, RingCache
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.runtime.worker_threads import run_inline

A, B = RingMember("a"), RingMember("b")


def test_the_rings_of_a_layout_are_built_once_and_in_advance() -> None:
    jobs: list[tuple[Any, Deferred[Any]]] = []

    def in_thread(job: Any) -> Deferred[Any]:
        jobs.append((job, Deferred()))
        return jobs[-1][1]

    rings = RingCache(Ring((), 8, 2), in_thread)
    layout = Layout(1, 1, (A,), (A, B), True)
    ready = gatherResults([Deferred.fromCoroutine(rings.prepare(layout)) for _ in range(30)])
    built = []
    for number in range(2):
        assert not ready.called
        job, done = jobs[number]
        built.append(job())
        done.callback(built[-1])
    assert ready.called
    assert [rings.get((A,)), rings.get((A, B))] == built
    assert rings.get((A, B)) is built[1]
    again = Deferred.fromCoroutine(rings.prepare(Layout(2, 1, (A, B), (A,), False)))
    assert (again.called, len(jobs)) == (True, 2)


def test_the_ring_that_was_used_least_recently_is_dropped() -> None:
    rings = RingCache(Ring((), 8, 2), run_inline)
    first = rings.get((A,))
    for number in range(CACHE_SIZE):
        rings.get((RingMember(f"n{number}"),))
    assert rings.get((A,)) is not first
    assert rings.get((A,)) == first
