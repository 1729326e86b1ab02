"""The API for streaming and listing cluster events."""

from collections.abc import Awaitable, Callable
from typing import Any

import attrs

from dynamo.api import events as api
from dynamo.http.errors import JSON, HttpResponse
from dynamo.http.request import Request
from dynamo.http.route_description import ParameterTypes, ResponseSpec, describe, documented
from dynamo.http.site import ApiRoutes
from dynamo.ops.events.event_log import EventLog
from dynamo.ops.events.event_streams import HEADERS, EventStreamServer
from dynamo.ops.processes import HostProcesses
from dynamo.rest.serving import serve

_RESPONSE = ResponseSpec(
    {JSON.decode(): api.NoticesJson, "text/event-stream": Any},
    "The stream. With `past`, the latest notices, the newest first.",
)
_LAST_ID: ParameterTypes = {
    "Last-Event-ID": documented(
        str, "Resume after this event. Works only with the process that sent it."
    )
}


@attrs.define(eq=False, repr=False)
class EventsApi:
    """The route `/v1/events`."""

    log: EventLog
    streams: EventStreamServer
    refresh: Callable[[], Awaitable[None]]
    """Fetches the latest notices from the other members."""

    processes: HostProcesses

    def __attrs_post_init__(self) -> None:
        self.processes.topics["past"] = self._encode_past_events

    app = ApiRoutes()

    @serve(app, api.get_events)
    @describe(
        "Cluster", needs="observe", balancing="slow", headers=_LAST_ID, responses={200: _RESPONSE}
    )
    async def get_events(self, request: Request, query: api.EventsQuery) -> HttpResponse | None:
        if "past" in query:
            # The longest-running process has the most complete history.
            body = await self.processes.query_oldest("past", str(query["past"]))
            return HttpResponse(200, [(b"Content-Type", JSON)], body)
        if request.method == b"HEAD":
            return HttpResponse(200, HEADERS)
        await self.streams.serve(request)
        return None

    async def _encode_past_events(self, count: str) -> bytes:
        await self.refresh()
        notices = self.log.latest_notices(int(count))
        return b'{"events":[%b]}' % b",".join([event.data for event in notices])
