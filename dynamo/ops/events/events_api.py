"""The API for streaming and listing cluster events."""

from collections.abc import Awaitable, Callable
from typing import Any

import attrs
import msgspec

from dynamo.http.errors import JSON, HttpResponse
from dynamo.http.request import Request
from dynamo.http.route_description import ParameterTypes, ResponseSpec, describe, documented
from dynamo.http.site import ApiRoutes
from dynamo.ops.events.event_log import NOTICES_MAX, EventLog
from dynamo.ops.events.event_streams import HEADERS, EventStreamServer
from dynamo.ops.processes import HostProcesses
from dynamo.rest.parameters import Timestamp, parse_bounded_int, read_query

PARAMETERS: ParameterTypes = {
    "past": documented(
        int, "List this many past events instead of streaming.", ge=1, le=NOTICES_MAX
    )
}


class NoticeJson(msgspec.Struct):
    """An event concerning a node or its data."""

    at: Timestamp
    node: str
    kind: str
    """A stable, machine-readable event type, such as `died`."""

    text: str


class _NoticesJson(msgspec.Struct):
    events: list[NoticeJson]


_RESPONSE = ResponseSpec(
    {JSON.decode(): _NoticesJson, "text/event-stream": Any},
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

    @app.route("/v1/events", methods=["GET"])
    @describe(
        "Cluster",
        needs="observe",
        balancing="slow",
        query=PARAMETERS,
        headers=_LAST_ID,
        responses={200: _RESPONSE},
    )
    async def get_events(self, request: Request) -> Any:
        """Stream cluster events as server-sent events, until the client disconnects.

        The stream starts with `hello` and the current state. Changes follow at most twice a second.
        The event types are:

        - `hello`: the node, its version and the cluster
        - `members`: the members that have changed, as in `/v1/cluster`
        - `problems`: the response of `/v1/problems`
        - `health`: the response of `/v1/cluster/health`
        - `ring`: the ring version and the stage of its change. Reload `/v1/ring`. A node that
          has left the cluster says so in `left`, and then stops
        - `traffic`: client request statistics for the whole cluster
        - `happened`: a human-readable notice
        - `reset`: events were dropped. Reload all state
        """
        params = read_query(request, PARAMETERS)
        if "past" in params:
            count = str(parse_bounded_int("past", params["past"], NOTICES_MAX))
            # The longest-running process has the most complete history.
            body = await self.processes.query_oldest("past", count)
            return HttpResponse(200, [(b"Content-Type", JSON)], body)
        if request.method == b"HEAD":
            return HttpResponse(200, HEADERS)
        return await self.streams.serve(request)

    async def _encode_past_events(self, count: str) -> bytes:
        await self.refresh()
        notices = self.log.latest_notices(int(count))
        return b'{"events":[%b]}' % b",".join([event.data for event in notices])
