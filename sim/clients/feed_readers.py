"""Simulated change feed consumers, which request each page from a random node."""

from collections.abc import Sequence
from random import Random

import msgspec
from twisted.internet.task import deferLater

from dynamo.features.feed.rules.changes import EVERYTHING
from sim.clients import requests
from sim.clients.client import CLIENT_TIMEOUT_S
from sim.clients.http_client import HttpClient, Response
from sim.clients.races import LINEARIZABLE_BUCKETS
from sim.clients.workload import BUCKETS
from sim.world.plan import Operation, PlannedFeedReader
from sim.world.reactor import Reactor
from sim.world.world import World

READERS = 3
PAUSES_S = (1.0, 4.0, 4.0, 15.0, 1000.0)
"""Choices for the maximum polling delay. The last keeps a reader offline for most of the run."""

LIMITS = (2, 5, 1000, 1000)
CRASH_SHARE = 0.1
"""Probability that a reader crashes after a page, before saving its position."""

FIRST_MACHINE = 100


def draw_readers(
    rng: Random, operations: Sequence[Operation], seconds: float
) -> tuple[PlannedFeedReader, ...]:
    """Generate a run's feed readers, favoring the buckets with the most operations."""
    buckets = [
        o.bucket for o in operations if o.bucket in BUCKETS or o.bucket in LINEARIZABLE_BUCKETS
    ]
    return tuple(
        PlannedFeedReader(
            bucket=rng.choice(buckets),
            at=rng.choice((0.0, rng.uniform(0.0, seconds))),
            wants_all=rng.random() < 0.5,
            pause_s=rng.choice(PAUSES_S),
            limit=rng.choice(LIMITS),
        )
        for _ in range(READERS if buckets else 0)
    )


class ReceivedChange(msgspec.Struct, frozen=True):
    """A change feed entry as received by a reader."""

    key: str
    order: int
    etag: str = ""
    """The file's new ETag, or "" if the change is a delete."""


class _Page(msgspec.Struct):
    changes: list[ReceivedChange]
    next: str
    more: bool


class SimulatedFeedReader:
    def __init__(self, world: World, planned: PlannedFeedReader, number: int) -> None:
        self.world = world
        self.planned = planned
        self.number = number
        self.received_changes: list[ReceivedChange] = []
        """All received changes, in order of arrival."""
        self.started_at: float | None = None
        """When the reader obtained its first feed position."""
        self.is_busy = False
        self._position = EVERYTHING if planned.wants_all else None
        self._clock = Reactor(world.client_machine(f"r{number + 1}", FIRST_MACHINE + number))
        self._http = HttpClient(self._clock)
        self._rng = Random(f"{world.seed}:reader:{number}")

    def begin(self, seconds: float) -> None:
        """Follow the feed in the background for `seconds`."""
        self.world.schedule.spawn(self._follow_feed(self._clock.seconds() + seconds))

    async def _follow_feed(self, deadline: float) -> None:
        rng = self._rng
        pause_s = self.planned.at
        while self._clock.seconds() + pause_s < deadline:
            await deferLater(self._clock, pause_s)  # type: ignore[arg-type]
            node = rng.choice(self.world.running() or self.world.names)
            wait_s = 0 if self._position is None else rng.choice((0, 0, 3))
            await self.read_page(node, self.planned.limit, wait_s, rng.random() < CRASH_SHARE)
            pause_s = rng.uniform(0.0, 2.0 if self.started_at is None else self.planned.pause_s)

    async def read_page(
        self, node: str, limit: int, wait_s: float = 0, loses_position: bool = False
    ) -> bool | Response:
        """Read one page. Return whether it was the last, or the response if it is an error."""
        options = {"limit": str(limit), "wait": str(wait_s)}
        options |= {} if self._position is None else {"after": self._position}
        address = self.world.address(node)
        request = requests.get_changes(self.planned.bucket, options)
        self.is_busy = True
        response = await self._http.send(address, request, timeout_s=CLIENT_TIMEOUT_S + wait_s)
        self.is_busy = False
        if response.status != 200:
            return response
        page = msgspec.json.decode(response.body, type=_Page)
        self.received_changes += page.changes
        # Always save the first position: restarting from "now" would skip changes.
        if self.started_at is None or not loses_position:
            self._position = page.next
        if self.started_at is None:
            self.started_at = self._clock.seconds()
        return not page.more
