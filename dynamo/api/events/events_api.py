"""The events of the cluster, as they happen.

GET /v1/events           a stream of events until the client disconnects (server-sent events)
GET /v1/events?past=N    the latest N things that happened, the newest first

The stream begins with `hello` and the present state. Then it has what changes, at most twice a
second. These are its events:

    hello      the node, its version and the cluster
    members    the members that have changed, as in `/v1/cluster`
    problems   the answer of `/v1/problems`
    ring       the version of the ring and the stage of its change. Read `/v1/ring` anew
    traffic    the requests of all clients of the cluster
    happened   a thing that happened, as a sentence
    reset      some events are lost. Read everything anew

A client that comes back with the `Last-Event-ID` of the same process gets what it missed.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import attrs

from dynamo.api.events.event_streams import HEADERS, EventStreams
from dynamo.api.hosts.processes import OwnProcesses
from dynamo.api.parameters import read_count, read_query
from dynamo.api.server.errors import JSON, Answer
from dynamo.api.server.request import Request
from dynamo.api.server.site import ApiRoutes
from dynamo.core.events.event_log import KEPT, EventLog

PARAMETERS = frozenset(("past",))


@attrs.define(eq=False)
class EventsApi:
    """The route `/v1/events`."""

    log: EventLog
    streams: EventStreams
    refresh: Callable[[], Awaitable[None]]
    """Asks the other members what happened on them."""

    processes: OwnProcesses

    def __attrs_post_init__(self) -> None:
        self.processes.answer("past", self._past)

    app = ApiRoutes()

    @app.route("/v1/events", methods=["GET"])
    async def events(self, request: Request) -> Any:
        given = read_query(request, PARAMETERS)
        if "past" in given:
            count = str(read_count("past", given["past"], KEPT))
            # A process that was started again has forgotten much.
            body = await self.processes.ask_eldest("past", count)
            return Answer(200, [(b"Content-Type", JSON)], body)
        if request.method == b"HEAD":
            return Answer(200, HEADERS)
        return await self.streams.serve(request)

    async def _past(self, count: str) -> bytes:
        await self.refresh()
        latest = self.log.latest_happenings(int(count))
        return b'{"events":[%b]}' % b",".join([event.data for event in latest])
