"""Serves `/openapi.json`."""

from collections.abc import Sequence
from typing import Any

import attrs
import msgspec
from blake3 import blake3
from klein import Klein

from dynamo.http.errors import JSON, HttpResponse
from dynamo.http.request import Request
from dynamo.http.route_description import ResponseSpec, describe
from dynamo.http.site import ApiRoutes
from dynamo.rest.conditional_requests import is_not_modified
from dynamo.rest.openapi.document import ExtraErrors, SecurityDescriber, build_document
from dynamo.rest.parameters import ETAG_HEADER, IF_NONE_MATCH_HEADER, NOT_MODIFIED
from dynamo.runtime.single_flight import SingleFlight
from dynamo.runtime.worker_threads import Executor


@attrs.define(eq=False)
class OpenApiRoutes:
    """The route `/openapi.json`, which describes `apps` and itself."""

    apps: Sequence[Klein]

    in_thread: Executor
    """Builds the document in a worker thread, on the first request."""

    security: SecurityDescriber | None = None
    extra_errors: ExtraErrors = attrs.field(factory=dict)
    _single_flight: SingleFlight[None, tuple[str, bytes]] = attrs.field(
        factory=SingleFlight, init=False
    )
    _cached_document: tuple[str, bytes] | None = attrs.field(default=None, init=False)

    app = ApiRoutes()

    @app.route("/openapi.json", methods=["GET"])
    @describe(
        "Node",
        needs="nothing",
        balancing="repeat",
        headers=IF_NONE_MATCH_HEADER,
        responses={
            200: ResponseSpec({JSON.decode(): dict[str, Any]}, "OpenAPI 3.1.", ETAG_HEADER),
            304: NOT_MODIFIED,
        },
    )
    async def get_description(self, request: Request) -> HttpResponse:
        """Get this description of the API."""
        if self._cached_document is None:
            self._cached_document = await self._single_flight.run(
                None, lambda: self.in_thread(self._build_document)
            )
        etag, body = self._cached_document
        headers = [(b"ETag", etag.encode()), (b"Cache-Control", b"no-cache")]
        if is_not_modified(request, etag):
            return HttpResponse(304, headers)
        return HttpResponse(200, [(b"Content-Type", JSON), *headers], body)

    def _build_document(self) -> tuple[str, bytes]:
        document = build_document([*self.apps, OpenApiRoutes.app], self.security, self.extra_errors)
        body = msgspec.json.encode(document)
        return f'"{blake3(body).hexdigest(16)}"', body
