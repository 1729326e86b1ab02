"""Serves `/openapi.json`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import attrs
import msgspec
from blake3 import blake3
from klein import Klein

from dynamo.http.errors import JSON, Answer
from dynamo.http.request import Request
from dynamo.http.route_description import Returned, describe
from dynamo.http.site import ApiRoutes
from dynamo.rest.conditional_requests import is_known
from dynamo.rest.openapi.document import MoreErrors, Security, build_document
from dynamo.rest.parameters import UNCHANGED, UNLESS_KNOWN, VERSION_TAG
from dynamo.runtime.single_flight import SingleFlight
from dynamo.runtime.worker_threads import Run


@attrs.define(eq=False)
class OpenApi:
    """The route `/openapi.json`, which describes `apps` and itself."""

    apps: Sequence[Klein]

    in_thread: Run
    """Builds the document in a worker thread, on the first request."""

    security: Security | None = None
    more_errors: MoreErrors = attrs.field(factory=dict)
    _building: SingleFlight[None, tuple[str, bytes]] = attrs.field(factory=SingleFlight, init=False)
    _built: tuple[str, bytes] | None = attrs.field(default=None, init=False)

    app = ApiRoutes()

    @app.route("/openapi.json", methods=["GET"])
    @describe(
        "Node",
        needs="nothing",
        headers=UNLESS_KNOWN,
        answers={
            200: Returned({JSON.decode(): dict[str, Any]}, "OpenAPI 3.1.", VERSION_TAG),
            304: UNCHANGED,
        },
    )
    async def get_description(self, request: Request) -> Answer:
        """Get this description of the API."""
        if self._built is None:
            self._built = await self._building.run(None, lambda: self.in_thread(self._build))
        etag, body = self._built
        headers = [(b"ETag", etag.encode()), (b"Cache-Control", b"no-cache")]
        if is_known(request, etag):
            return Answer(304, headers)
        return Answer(200, [(b"Content-Type", JSON), *headers], body)

    def _build(self) -> tuple[str, bytes]:
        document = build_document([*self.apps, OpenApi.app], self.security, self.more_errors)
        body = msgspec.json.encode(document)
        return f'"{blake3(body).hexdigest(16)}"', body
