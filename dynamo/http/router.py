"""Decides whether a request is served, finds its handler, and runs it.

A key may contain any character, also slashes and `..`. Paths are therefore matched exactly as the
client sent them: percent-encoded, without merging slashes, and without redirects. A handler gets
the encoded parts and decodes them once (`dynamo.kernel.model.names.decode_path`).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping
from functools import lru_cache, partial
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure
from werkzeug.exceptions import NotFound
from werkzeug.routing import Map, MapAdapter

from dynamo.errors import ClientLeft, Overloaded
from dynamo.http import error_handlers
from dynamo.http.gate import Gate
from dynamo.http.request import Request
from dynamo.http.request_head import SAFE_METHODS
from dynamo.http.route_description import RouteDescription, description_of
from dynamo.http.routes import ApiRoutes, Rest
from dynamo.runtime import timeline

OLD_S = 2.0
"""Age in seconds from which a request is old for any route. The routes that store files are more
careful. But some clients close their sending side at once, and a busy node needs a moment."""

PEER_ROUTES = "/peer/"
"""The beginning of the routes that only other nodes use."""

ALWAYS = frozenset(
    (b"/healthz", b"/readyz", b"/metrics", b"/v1/problems", b"/peer/hello", b"/peer/state")
) | {b"/minio/health/live", b"/minio/health/ready"}
"""Paths that are served even if the node is out of memory or connections. Operators and other nodes
need them to see how the node is."""

Handlers = Iterator[Callable[[Request, Failure], Any]]
"""The error handlers that have not seen an error yet."""

Match = tuple[ApiRoutes, str, Mapping[str, Any], str, RouteDescription]
"""The app, the endpoint, the variables, the rule and the description of a route."""


class Router:
    """The way from a request to its handler in one of several Klein apps.

    It does what `klein.resource.KleinResource` does for one app: Werkzeug finds the route in the
    URL map, Klein runs its handler, and an error goes to the handlers of `handle_errors`. That
    class itself decodes the path before it is matched, and fails if the Host header is unusual.
    """

    def __init__(self, apps: tuple[ApiRoutes, ...], gate: Gate | None = None) -> None:
        self._gate = gate
        self._apps = apps
        self._routes = _join_routes(tuple([app.url_map for app in apps]))
        self._fixed: dict[tuple[bytes, bytes], Match] = {}
        """What Werkzeug has found for each method and path, if the route has no variables."""

    def serve(self, request: Request) -> None:
        """Check a request, run its handler, and have the request send the result.

        The connection calls this when the handler can begin. A small body is complete by then, and
        a large one is still arriving.
        """
        site = request.site
        request.begun = site.reactor.seconds()
        if (request.channel.guest or site.budget.is_full) and request.path not in ALWAYS:
            _turn_away(request)
            return
        app: ApiRoutes | None = None
        result: Any
        if not site.for_peers:
            request.timeline = timeline.Timeline(site.reactor.seconds, request.begun)
        outer = timeline.current.set(request.timeline)
        try:
            site.guard(request.head)
            found = self._fixed.get((request.method, request.path)) or self._match(request)
            app, endpoint, arguments, request.route, request.description = found
            checked = self._admit(request, arguments)
            execute: Callable[..., Any] = app.execute_endpoint
            if checked is None:
                result = execute(endpoint, request, **arguments)
            else:
                run = partial(execute, endpoint, request, **arguments)
                result = Deferred.fromCoroutine(_run_after(checked, run))
        except Exception:
            result = Failure()
        timeline.current.reset(outer)
        _answer(result, request, _handlers_of(app))

    def _match(self, request: Request) -> Match:
        """Return the route of a request. Raise Werkzeug's `NotFound` or `MethodNotAllowed`."""
        # `request_head` has escaped all bytes that are not ASCII.
        method, path = request.method.decode("ascii"), request.path.decode("ascii")
        if path.startswith("//"):
            # Werkzeug would drop the slash. A proxy that forbids a path would let this through.
            raise NotFound
        rule, arguments = self._routes.match(path, method, return_rule=True)
        index, endpoint = rule.endpoint
        app = self._apps[index]
        found = app, endpoint, arguments, rule.rule, description_of(app.endpoints[endpoint])
        if not arguments and rule.rule == path and rule.methods is not None:
            self._fixed[request.method, request.path] = found
        return found

    def _admit(self, request: Request, arguments: Mapping[str, Any]) -> Awaitable[None] | None:
        """Raise an error if the request must not be served. The result is that of `Gate.check`."""
        is_change = request.method not in SAFE_METHODS and not request.route.startswith(PEER_ROUTES)
        if is_change and request.has_client_left(OLD_S):
            # This process may have been stopped with the request in its socket. The client may
            # have made newer changes through another node since. A peer only sends requests
            # that do no harm when they are late.
            raise ClientLeft
        return None if self._gate is None else self._gate.check(request, arguments)


async def _run_after(checked: Awaitable[None], run: Callable[[], Any]) -> Any:
    """Run a handler when the client's rights have been checked."""
    await checked
    result = run()
    return await result if isinstance(result, Deferred) else result


def _handlers_of(app: ApiRoutes | None) -> Handlers:
    """Yield the error handlers of a route's app, and then those that all apps share."""
    if app is not None:
        yield from app.bound_error_handlers()
    yield from error_handlers.app.bound_error_handlers()


def _answer(result: Any, request: Request, handlers: Handlers) -> None:
    """Send the result of a handler when it is there. Give a `Failure` to the next error handler."""
    if isinstance(result, Deferred):
        request.running = result
        request.site.running.add(request)
        result.addBoth(_answer, request, handlers)
        return
    request.running = None
    request.site.running.discard(request)
    try:
        if not isinstance(result, Failure):
            request.answer_result(result)
            return
        if request.is_disconnected:
            return
        handler = None if request.startedWriting else next(handlers, None)
        if handler is None:
            error_handlers.log_if_unexpected(request, result)
            request.abort()
            return
        result = handler(request, result)
    except Exception:
        result = Failure()
    _answer(result, request, handlers)


def _turn_away(request: Request) -> None:
    """Answer that the port is out of connections or memory."""
    if request.channel.guest:
        request.answer_error(Overloaded("table of connections"))
    else:
        request.site.budget.refused += 1
        request.answer_error(Overloaded("memory"))


@lru_cache(maxsize=16)
def _join_routes(maps: tuple[Map, ...]) -> MapAdapter:
    """Return the URL maps of several apps as one.

    An endpoint in it is the place of its app in `maps`, and the endpoint in that app. Werkzeug
    needs milliseconds for each route. So the nodes of a simulated cluster share one map.
    """
    joined = Map(
        strict_slashes=False,
        merge_slashes=False,
        redirect_defaults=False,
        converters={"rest": Rest},
    )
    for index, routes in enumerate(maps):
        for rule in routes.iter_rules():
            copy = rule.empty()
            copy.strict_slashes = copy.merge_slashes = False
            copy.endpoint = (index, rule.endpoint)
            joined.add(copy)
    return joined.bind("node", "")
