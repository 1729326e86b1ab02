"""The responses of operations whose duration grows with the size of a file."""

from collections.abc import Awaitable, Callable
from typing import Any

from dynamo.api.fields import Keepalive
from dynamo.http.errors import JSON, HttpResponse, error_response, error_status
from dynamo.http.keepalive_responses import respond_with_keepalive
from dynamo.http.request import Request
from dynamo.http.route_description import ResponseSpec
from dynamo.log import make_logger

KEEPALIVE_S = 2.0
"""Shorter than the timeouts by which clients detect a frozen node."""

SLOW_RESPONSE = ResponseSpec(
    {JSON.decode(): dict[str, Any]},
    "With `keepalive`: whitespace, then the result or a problem document, which has a `code`.",
)
_EARLY_RESPONSE = HttpResponse(202, [(b"Content-Type", JSON)])

log = make_logger()


async def respond_patiently(
    request: Request, query: Keepalive, run: Callable[[], Awaitable[HttpResponse]]
) -> HttpResponse | None:
    """Run an operation, with keepalives if the client has asked for them."""
    if not query.get("keepalive", False):
        return await run()

    def render_error(error: Exception) -> HttpResponse:
        if error_status(error) is None:
            log.failure("Unexpected error in a request for {path!r}.", path=request.path)
        return error_response(error, request.path)

    return await respond_with_keepalive(request, run(), render_error, _EARLY_RESPONSE, KEEPALIVE_S)
