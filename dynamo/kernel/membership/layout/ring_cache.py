"""A cache of the rings of the latest layouts, which are built outside the reactor's thread.

Placing the partitions takes from 50 ms to some seconds. In the reactor's thread this would delay
every request.
"""

from functools import partial

from dynamo.common.bounds import BoundedMap
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.ring.ring import Ring, RingMember
from dynamo.runtime.single_flight import SingleFlight
from dynamo.runtime.worker_threads import Executor

CACHE_SIZE = 4
"""Capacity of the ring cache. Two successive layouts need up to three rings."""


class RingCache:
    """Caches rings by member list. `empty_ring` gives the partition count and replication
    factor."""

    def __init__(self, empty_ring: Ring, in_thread: Executor) -> None:
        self._empty_ring = empty_ring
        self._in_thread = in_thread
        self._rings = BoundedMap[tuple[RingMember, ...], Ring](CACHE_SIZE)
        self._building = SingleFlight[tuple[RingMember, ...], Ring]()

    async def prepare(self, layout: Layout) -> None:
        """Build a layout's rings off the reactor thread, so that `get` does not block.

        Many peers announce a new layout at once, so concurrent callers share a build.
        """
        for members in filter(None, (layout.members, layout.second_members)):
            if members not in self._rings:
                start_build = partial(self._in_thread, partial(self._build, members))
                self._rings[members] = await self._building.run(members, start_build)

    def get(self, members: tuple[RingMember, ...]) -> Ring:
        """Return the ring of these members. If it was not prepared, build it now."""
        ring = self._rings.get(members) or self._build(members)
        self._rings[members] = ring
        return ring

    def _build(self, members: tuple[RingMember, ...]) -> Ring:
        return Ring(members, self._empty_ring.partitions, self._empty_ring.copies)
