"""`GET /v1/ring`: an overview of partition ownership, used for the console's diagram.

In a large ring, each row represents several partitions and shows the one with the most owners down.
The response and its ETag therefore also depend on member liveness.
"""

from collections.abc import Iterable, Iterator, Sequence
from hashlib import blake2b

import msgspec
from twisted.internet.interfaces import IReactorTime

from dynamo.api import ring as api
from dynamo.http.errors import JSON, HttpResponse
from dynamo.http.request import Request
from dynamo.http.route_description import ResponseSpec, describe
from dynamo.http.shared_page import SharedPage
from dynamo.http.site import ApiRoutes
from dynamo.kernel.hosts import host_of
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.ring.ring import Ring
from dynamo.rest.conditional_requests import is_not_modified
from dynamo.rest.parameters import ETAG_HEADER, IF_NONE_MATCH_HEADER, NOT_MODIFIED
from dynamo.rest.serving import serve

ROWS_MAX = 1024


class RingOverviewApi:
    """The route `/v1/ring`. `clock` is the reactor."""

    app = ApiRoutes()

    def __init__(self, view: ClusterView, clock: IReactorTime) -> None:
        self._view = view
        self._page = SharedPage(clock, self._build_overview)
        self._cached_response = ("", b"")
        """The ETag and body of the cached response."""

    @serve(app, api.get_ring)
    @describe(
        "Cluster",
        needs="observe",
        balancing="repeat",
        headers=IF_NONE_MATCH_HEADER,
        responses={200: ResponseSpec(headers=ETAG_HEADER), 304: NOT_MODIFIED},
    )
    async def get_ring(self, request: Request) -> HttpResponse:
        if self._cached_response[0] != self._etag(*self._ring_state()):
            await self._page.get()
        etag, body = self._cached_response
        headers = [(b"ETag", etag.encode()), (b"Cache-Control", b"private, no-cache")]
        if is_not_modified(request, etag):
            return HttpResponse(304, headers)
        return HttpResponse(200, [(b"Content-Type", JSON), *headers], body)

    def _ring_state(self) -> tuple[Ring, Ring | None, frozenset[str]]:
        """Return the current ring, the pending ring, and the down members (for large rings
        only)."""
        view = self._view
        ring = view.ring
        next_ring = view.second_ring if view.layout.stage == "coming" else None
        if ring.partitions <= ROWS_MAX:
            return ring, next_ring, frozenset()
        names = (member.name for member in ring.members)
        down_members = (
            name for name in names if not (view.is_healthy(name) or view.is_suspected(name))
        )
        return ring, next_ring, frozenset(down_members)

    def _etag(self, ring: Ring, next_ring: Ring | None, down_members: frozenset[str]) -> str:
        next_version = "" if next_ring is None else next_ring.version
        state = msgspec.msgpack.encode((ring.version, next_version, sorted(down_members)))
        return f'"{blake2b(state, digest_size=8).hexdigest()}"'

    def _build_overview(self) -> Iterable[bytes]:
        """Build the response incrementally, and cache it in `_cached_response`."""
        ring, next_ring, down_members = self._ring_state()
        partitions = []
        for partition in partitions_to_show(ring, next_ring, down_members):
            partitions.append(partition)
            yield b""
        names = {
            host_of(m.name)
            for known_ring in (ring, next_ring)
            if known_ring
            for m in known_ring.members
        }
        positions = {name: position for position, name in enumerate(sorted(names))}
        overview = api.RingOverviewJson(
            version=ring.version,
            partitions=ring.partitions,
            copies=ring.copies,
            members=list(positions),
            owners=_owner_rows(ring, partitions, positions),
            next_owners=None
            if next_ring is None
            else _owner_rows(next_ring, partitions, positions),
        )
        self._cached_response = (
            self._etag(ring, next_ring, down_members),
            msgspec.json.encode(overview),
        )


def _owner_rows(
    ring: Ring, partitions: Sequence[int], positions: dict[str, int]
) -> list[list[int]]:
    """Return the owners of each partition, as indexes into the response's member list."""
    return [[positions[host_of(name)] for name in ring.owners(p, ring.copies)] for p in partitions]


def partitions_to_show(
    ring: Ring, next_ring: Ring | None, down_members: frozenset[str], rows_max: int = ROWS_MAX
) -> Iterator[int]:
    """Yield one representative partition per row, in order. `rows_max` is a power of two.

    Each row covers an equal range, and shows the partition with the most owners down. Ties go to
    the partition with the most new owners in `next_ring`.
    """
    row_size = max(1, ring.partitions // rows_max)
    if row_size == 1 or (not down_members and next_ring is None):
        yield from range(0, ring.partitions, row_size)
        return

    def urgency(partition: int) -> tuple[int, int]:
        owners = ring.owners(partition, ring.copies)
        down_count = (
            0 if down_members.isdisjoint(owners) else len(down_members.intersection(owners))
        )
        if next_ring is None:
            return down_count, 0
        return down_count, len(
            set(next_ring.owners(partition, next_ring.copies)).difference(owners)
        )

    for row_start in range(0, ring.partitions, row_size):
        yield max(range(row_start, row_start + row_size), key=urgency)
