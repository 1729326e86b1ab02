"""The simulated readers of feeds. Each asks any node for one page after the other."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

import attrs
import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from dynamo.features.feed.rules.changes import EVERYTHING
from dynamo.sim.clients import requests
from dynamo.sim.clients.client import PATIENCE_S
from dynamo.sim.clients.http_client import HttpClient, Response
from dynamo.sim.clients.races import EXACT
from dynamo.sim.clients.workload import BUCKETS
from dynamo.sim.world.plan import Operation, PlannedReader
from dynamo.sim.world.reactor import Reactor
from dynamo.sim.world.world import API_PORT, World

READERS = 3
PAUSES_S = (1.0, 4.0, 4.0, 15.0, 1000.0)
"""Longest times between two pages. With the last one, a reader is away for most of the run."""

LIMITS = (2, 5, 1000, 1000)
FORGETS_SHARE = 0.1
"""Share of the pages after which a reader dies before it has saved its position."""

FIRST_MACHINE = 100


def draw(rng: Random, operations: Sequence[Operation], seconds: float) -> tuple[PlannedReader, ...]:
    """Return the readers of a run. Buckets with more requests get more of them."""
    used = [o.bucket for o in operations if o.bucket in BUCKETS or o.bucket in EXACT]
    return tuple(
        PlannedReader(
            bucket=rng.choice(used),
            at=rng.choice((0.0, rng.uniform(0.0, seconds))),
            wants_all=rng.random() < 0.5,
            pause_s=rng.choice(PAUSES_S),
            limit=rng.choice(LIMITS),
        )
        for _ in range(READERS if used else 0)
    )


class ToldChange(msgspec.Struct, frozen=True):
    """A change, as a reader gets it."""

    key: str
    order: int
    etag: str = ""
    """"" if the file is deleted."""


class _Page(msgspec.Struct):
    changes: list[ToldChange]
    next: str
    more: bool


@attrs.define(eq=False)
class SimulatedReader:
    """A reader on a machine of its own."""

    world: World
    planned: PlannedReader
    number: int
    reports: list[ToldChange] = attrs.field(factory=list)
    """All changes that the reader has got, in the order of their arrival."""

    began: float | None = None
    """Time when the reader got its first position."""

    is_busy: bool = False
    _position: str | None = None
    _clock: Reactor = attrs.field(init=False)
    _http: HttpClient = attrs.field(init=False)
    _rng: Random = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        machine = self.world.client_machine(f"r{self.number + 1}", FIRST_MACHINE + self.number)
        self._clock = Reactor(machine)
        self._http = HttpClient(self._clock)
        self._rng = Random(f"{self.world.seed}:reader:{self.number}")
        self._position = EVERYTHING if self.planned.wants_all else None

    def begin(self, seconds: float) -> None:
        """Read for so many seconds from now."""
        done = Deferred.fromCoroutine(self._follow(self._clock.seconds() + seconds))
        done.addErrback(lambda f: self.world.schedule.callLater(0.0, f.raiseException))

    async def _follow(self, until: float) -> None:
        rng, pause_s = self._rng, self.planned.at
        while self._clock.seconds() + pause_s < until:
            await deferLater(self._clock, pause_s)  # type: ignore[arg-type]
            node = rng.choice(self.world.running() or self.world.names)
            wait_s = 0 if self._position is None else rng.choice((0, 0, 3))
            await self.read(node, self.planned.limit, wait_s, rng.random() < FORGETS_SHARE)
            pause_s = rng.uniform(0.0, 2.0 if self.began is None else self.planned.pause_s)

    async def read(
        self, node: str, limit: int, wait_s: float = 0, forgets: bool = False
    ) -> bool | Response:
        """Read a page. Return True if the feed has ended with it, or the answer if it is none."""
        options = {"limit": str(limit), "wait": str(wait_s)}
        options |= {} if self._position is None else {"after": self._position}
        place = (self.world.hosts[node].machine.ip, API_PORT)
        request = requests.get_changes(self.planned.bucket, options)
        self.is_busy = True
        answer = await self._http.ask(place, request, seconds=PATIENCE_S + wait_s)
        self.is_busy = False
        if answer.status != 200:
            return answer
        page = msgspec.json.decode(answer.body, type=_Page)
        self.reports += page.changes
        # A reader that forgets its first position would begin anew, and know nothing.
        if self.began is None or not forgets:
            self._position = page.next
        if self.began is None:
            self.began = self._clock.seconds()
        return not page.more
