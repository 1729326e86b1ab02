"""`GET /v1/trace`: collects request traces from all members."""

from operator import attrgetter

import attrs
import msgspec

from dynamo.api import traffic as api
from dynamo.features.audit.api import read_file_filter
from dynamo.features.trace.messages import TraceFilter, TraceRead
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.ops.cluster.survey import estimate_reply_count, query_all_members
from dynamo.rest.serving import serve
from dynamo.text.redaction import redact_link

REQUESTS_MAX = 3000
"""Maximum traces requested from all members together."""

PAST_S = 600.0
REPLY_TIMEOUT_S = 2.0


@attrs.define(eq=False, repr=False)
class TraceApi:
    coordinator: Coordinator

    app = ApiRoutes()

    @serve(app, api.trace_requests)
    @describe("Cluster", needs="observe", balancing="slow")
    async def trace_requests(self, request: Request, query: api.TraceQuery) -> api.TraceJson:
        view = self.coordinator.view
        trace_filter = TraceFilter(
            read_file_filter(query), query.get("key", ""), query.get("slower", 0.0)
        )
        limit = max(REQUESTS_MAX // estimate_reply_count(view), 1)
        trace_read = TraceRead(trace_filter, query.get("past", PAST_S), limit)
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
        return api.TraceJson(traces, any(reply.is_cut for reply in replies.values()), silent_nodes)
