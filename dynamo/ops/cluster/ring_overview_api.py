"""`GET /v1/ring`: an overview of partition ownership, used for the console's diagram.

In a large ring, each row represents several partitions and shows the one with the most owners down.
The response and its ETag therefore also depend on member liveness.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from hashlib import blake2b
from typing import Any

import msgspec

from dynamo.http.errors import JSON, Answer
from dynamo.http.request import Request
from dynamo.http.route_description import Returned, describe
from dynamo.http.shared_page import SharedPage
from dynamo.http.site import ApiRoutes
from dynamo.kernel.hosts import host_of
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.ring.ring import Ring
from dynamo.rest.conditional_requests import is_known
from dynamo.rest.parameters import NO_PARAMETERS, UNCHANGED, UNLESS_KNOWN, VERSION_TAG, read_query

ROWS_MAX = 1024


class _RingOverview(msgspec.Struct):
    """The owners of the partitions. In a large ring, each row stands for several partitions."""

    version: str
    partitions: int
    copies: int
    members: list[str]
    owners: list[list[int]]
    """For each partition, the positions of its owners in `members`."""

    next_owners: list[list[int]] | None
    """The value of `owners` after the current ring change, or null without a change."""


class RingOverviewApi:
    """The route `/v1/ring`. `clock` is the reactor."""

    app = ApiRoutes()

    def __init__(self, view: ClusterView, clock: Any) -> None:
        self._view = view
        self._page = SharedPage(clock, self._draw)
        self._drawn = ("", b"")
        """The ETag and body of the cached response."""

    @app.route("/v1/ring", methods=["GET"])
    @describe(
        "Cluster",
        headers=UNLESS_KNOWN,
        answers={200: Returned(_RingOverview, headers=VERSION_TAG), 304: UNCHANGED},
    )
    async def get_ring(self, request: Request) -> Answer:
        """Get the owners of each partition."""
        read_query(request, NO_PARAMETERS)
        if self._drawn[0] != self._etag(*self._state()):
            await self._page.get()
        etag, body = self._drawn
        headers = [(b"ETag", etag.encode()), (b"Cache-Control", b"no-cache")]
        if is_known(request, etag):
            return Answer(304, headers)
        return Answer(200, [(b"Content-Type", JSON), *headers], body)

    def _state(self) -> tuple[Ring, Ring | None, frozenset[str]]:
        """Return the current ring, the pending ring, and the down members (for large rings
        only)."""
        view = self._view
        ring = view.ring
        coming = view.second_ring if view.layout.stage == "coming" else None
        if ring.partitions <= ROWS_MAX:
            return ring, coming, frozenset()
        names = (member.name for member in ring.members)
        away = (name for name in names if not (view.is_healthy(name) or view.is_doubtful(name)))
        return ring, coming, frozenset(away)

    def _etag(self, ring: Ring, coming: Ring | None, away: frozenset[str]) -> str:
        then = "" if coming is None else coming.version
        state = msgspec.msgpack.encode((ring.version, then, sorted(away)))
        return f'"{blake2b(state, digest_size=8).hexdigest()}"'

    def _draw(self) -> Iterable[bytes]:
        """Build the response incrementally, and cache it in `_drawn`."""
        ring, coming, away = self._state()
        partitions = []
        for partition in partitions_to_show(ring, coming, away):
            partitions.append(partition)
            yield b""
        names = {host_of(m.name) for each in (ring, coming) if each for m in each.members}
        numbers = {name: number for number, name in enumerate(sorted(names))}
        content = _RingOverview(
            version=ring.version,
            partitions=ring.partitions,
            copies=ring.copies,
            members=list(numbers),
            owners=_rows(ring, partitions, numbers),
            next_owners=None if coming is None else _rows(coming, partitions, numbers),
        )
        self._drawn = self._etag(ring, coming, away), msgspec.json.encode(content)


def _rows(ring: Ring, partitions: Sequence[int], numbers: dict[str, int]) -> list[list[int]]:
    """Return the owners of each partition, as indexes into the response's member list."""
    return [[numbers[host_of(name)] for name in ring.owners(p, ring.copies)] for p in partitions]


def partitions_to_show(
    ring: Ring, coming: Ring | None, away: frozenset[str], rows_max: int = ROWS_MAX
) -> Iterator[int]:
    """Yield one representative partition per row, in order. `rows_max` is a power of two.

    Each row covers an equal range, and shows the partition with the most owners in `away`. Ties go
    to the partition with the most new owners in the `coming` ring.
    """
    size = max(1, ring.partitions // rows_max)
    if size == 1 or (not away and coming is None):
        yield from range(0, ring.partitions, size)
        return

    def urgency(partition: int) -> tuple[int, int]:
        owners = ring.owners(partition, ring.copies)
        missing = 0 if away.isdisjoint(owners) else len(away.intersection(owners))
        if coming is None:
            return missing, 0
        return missing, len(set(coming.owners(partition, coming.copies)).difference(owners))

    for first in range(0, ring.partitions, size):
        yield max(range(first, first + size), key=urgency)
