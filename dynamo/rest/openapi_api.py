"""The route of the OpenAPI document."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec
from blake3 import blake3
from klein import Klein
from twisted.internet.defer import DeferredLock

from dynamo.http.errors import JSON, Answer
from dynamo.http.openapi.operation import Returned, describe
from dynamo.http.request import Request
from dynamo.http.site import ApiRoutes
from dynamo.rest.conditional_requests import evaluate
from dynamo.rest.openapi_document import Security, build_document
from dynamo.rest.parameters import UNCHANGED, UNLESS_KNOWN, VERSION_TAG
from dynamo.runtime.worker_threads import Run


class OpenApi:
    """The route `/openapi.json`, which describes `apps` and itself.

    `in_thread` runs a long computation outside the reactor's thread. The document is built there,
    when the first client asks for it. Without `security` it names no credentials.
    """

    app = ApiRoutes()

    def __init__(
        self, apps: Sequence[Klein], in_thread: Run, security: Security | None = None
    ) -> None:
        self._apps, self._in_thread, self._security = apps, in_thread, security
        self._building = DeferredLock()
        self._built: tuple[str, bytes] | None = None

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
        async with self._building:
            if self._built is None:
                self._built = await self._in_thread(self._build)
        etag, body = self._built
        headers = [(b"ETag", etag.encode()), (b"Cache-Control", b"no-cache")]
        if evaluate(etag, None, if_none_match=request.header(b"if-none-match")) != "serve":
            return Answer(304, headers)
        return Answer(200, [(b"Content-Type", JSON), *headers], body)

    def _build(self) -> tuple[str, bytes]:
        """Return the ETag and the bytes of the document."""
        body = msgspec.json.encode(build_document([*self._apps, OpenApi.app], self._security))
        return f'"{blake3(body).hexdigest(16)}"', body
