"""The hook that opens routes to web pages of other origins. Without one, none is open."""

from collections.abc import Mapping
from typing import Protocol

from dynamo.http.errors import HttpResponse
from dynamo.http.request import Request
from dynamo.http.route_description import RouteDescription


class CorsPolicy(Protocol):
    """Implemented in `dynamo.features.access.rest_cors`. It never replaces authorization.

    `arguments` are the percent-encoded route variables.
    """

    def covers(
        self, request: Request, description: RouteDescription, arguments: Mapping[str, str]
    ) -> bool:
        """Return True if a rule can open this route to a request, or to its preflight."""

    async def answer_preflight(
        self, request: Request, arguments: Mapping[str, str]
    ) -> HttpResponse:
        """Allow a covered request in advance, or raise `BadRequest`."""

    async def admit(self, request: Request, arguments: Mapping[str, str]) -> bool:
        """Return True, and add the CORS headers, if a rule allows a covered request."""

    def add_vary_header(self, request: Request, arguments: Mapping[str, str]) -> None:
        """Tell caches if the response to any routed request depends on its origin."""


class RefusalCors(Protocol):
    """Lets a page read an error that precedes routing, such as that of an overloaded node."""

    def add_headers(self, request: Request) -> None:
        """Add the CORS headers that this node's copy of the rules allows."""


def intended_method(request: Request) -> bytes:
    """Return the method that a preflight asks for, or else the request's own."""
    if request.method == b"OPTIONS":
        return request.head.fields.get(b"access-control-request-method", b"OPTIONS")
    return request.head.method
