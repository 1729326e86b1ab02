"""`GET /v1/trace`: collects request traces from all members."""

from collections.abc import Mapping
from operator import attrgetter

import attrs
import msgspec

from dynamo.errors import BadRequest
from dynamo.features.audit.api import FILE_AND_KEY, read_file_filter
from dynamo.features.trace.messages import TracedRequest, TraceFilter, TraceRead
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import ParameterTypes, describe, documented
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.ops.cluster.survey import SilentNode, estimate_reply_count, query_all_members
from dynamo.rest.parameters import SECONDS, read_query
from dynamo.text.redaction import redact_link

REQUESTS_MAX = 3000
"""Maximum traces requested from all members together."""

PAST_S = 600.0
REPLY_TIMEOUT_S = 2.0

_PARAMETERS: ParameterTypes = {
    **FILE_AND_KEY,
    "slower": documented(float, "Minimum request duration, in seconds.", ge=0, lt=10**9),
    "past": documented(
        float, "How many seconds to look back for completed requests. Default: 600.", ge=0, lt=10**9
    ),
}


class _TraceJson(msgspec.Struct):
    """Client requests, oldest first."""

    requests: list[TracedRequest]
    cut: bool
    """True if the list was truncated to the slowest requests of each node."""

    silent: list[SilentNode]


@attrs.define(eq=False, repr=False)
class TraceApi:
    coordinator: Coordinator

    app = ApiRoutes()

    @app.route("/v1/trace", methods=["GET"])
    @describe(
        "Cluster", needs="observe", balancing="slow", query=_PARAMETERS, responses={200: _TraceJson}
    )
    async def trace_requests(self, request: Request) -> HttpResponse:
        """List the running and recent slow requests of all nodes, with a latency breakdown.

        For the next 10 seconds the nodes also record fast requests, so poll to see every request.
        """
        params = read_query(request, _PARAMETERS)
        view = self.coordinator.view
        trace_filter = TraceFilter(
            read_file_filter(params), params.get("key", ""), _parse_seconds(params, "slower", 0.0)
        )
        limit = max(REQUESTS_MAX // estimate_reply_count(view), 1)
        trace_read = TraceRead(trace_filter, _parse_seconds(params, "past", PAST_S), limit)
        replies, silent_nodes = await query_all_members(
            view, self.coordinator.clock, trace_read, REPLY_TIMEOUT_S
        )
        traces = [
            msgspec.structs.replace(trace, file=redact_link(trace.file))
            for reply in replies.values()
            for trace in reply.requests
        ]
        if request.access.kind == "key":  # A policy may accept the header as a password.
            traces = [msgspec.structs.replace(trace, user_agent="") for trace in traces]
        traces.sort(key=attrgetter("began", "node", "number"))
        return json_response(
            _TraceJson(traces, any(reply.is_cut for reply in replies.values()), silent_nodes)
        )


def _parse_seconds(params: Mapping[str, str], name: str, default: float) -> float:
    if name in params and SECONDS.fullmatch(params[name]) is None:
        raise BadRequest("bad_parameter", f"{name} must be a number of seconds, such as 0.5.")
    return float(params.get(name, default))
