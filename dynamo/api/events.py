"""The cluster's events."""

from typing import Annotated, TypedDict

import msgspec
from msgspec import Meta

from .fields import Timestamp
from .limits import NOTICES_MAX
from .route import route


class NoticeJson(msgspec.Struct):
    """An event concerning a node or its data."""

    at: Timestamp
    node: str
    kind: str
    """A stable, machine-readable event type, such as `died`."""

    text: str


class NoticesJson(msgspec.Struct):
    events: list[NoticeJson]


class EventsQuery(TypedDict, total=False):
    past: Annotated[int, Meta(ge=1, le=NOTICES_MAX)]
    """List this many past events instead of streaming."""


@route("GET", "/v1/events")
def get_events(query: EventsQuery) -> NoticesJson:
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
