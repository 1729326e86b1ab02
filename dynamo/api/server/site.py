"""An HTTP server that offers several APIs on one port.

    site(FormsApi(coordinator, status).app, ObjectsApi(coordinator).app,
         reactor=reactor, wall_clock=time.time, body_limit=limit)

Each API is a Klein app, made with `ApiRoutes`. Their routes are joined into one map.

A key may contain any character, also slashes and `..`. Paths are therefore matched exactly as the
client sent them: percent-encoded, without merging slashes, and without redirects. A handler gets
the encoded parts and decodes them once (`dynamo.core.versions.names.decode_path`).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import lru_cache, partial
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, TypeVar
from wsgiref.handlers import format_date_time

from klein import Klein
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure
from twisted.web.resource import Resource
from twisted.web.server import Site as WebSite
from werkzeug import exceptions
from werkzeug.routing import BaseConverter, Map, MapAdapter, Rule

from dynamo.api.browser_guard import Guard, everybody
from dynamo.api.server.channel import Channel
from dynamo.api.server.connections import Connections
from dynamo.api.server.errors import Answer, MethodNotAllowed, NoSuchRoute, NotForS3, answer_error
from dynamo.api.server.request import NO_BODY, Request
from dynamo.api.server.request_head import SAFE_METHODS
from dynamo.api.server.router import FastRoutes
from dynamo.api.server.spool import Spool
from dynamo.api.server.turns import Turns
from dynamo.cluster.pause_detector import PauseDetector
from dynamo.coordinator.memory_budget import MemoryBudget
from dynamo.coordinator.requests import require_client
from dynamo.long_turns import running

SERVER = b"dynamo"

Handler = TypeVar("Handler", bound=Callable[..., Any])

Observer = Callable[[str, str, int, float], None]
"""A callback for each response. It gets the route, the method, the status and the seconds."""

Waited = Callable[[float, float], None]
"""A callback for when the response to a foreground request begins. It gets the present time in the
reactor's seconds, and the seconds for which the client has waited.

The wait is counted from when the request had arrived completely, so that it does not depend on the
speed of the client. Requests whose body is streamed are left out for the same reason."""


Audit = Callable[[Request], None]
"""A callback for each request that was answered."""

ErrorFormat = Callable[[BaseException, bytes], Answer]
"""Returns the response for an error that no handler has answered. It also gets the path."""

AccessCheck = Callable[[Request, str, Mapping[str, str]], Awaitable[None] | None]
"""Raises `AccessDenied` unless the client of a request may use this route with these variables.

If the result is not None, the check is complete only when it has been awaited."""


OLD_S = 2.0
"""Age in seconds from which a request is old for any route. The routes that store files are more
careful. But some clients close their sending side at once, and a busy node needs a moment."""

PEER_ROUTES = "/peer/"
"""The beginning of the routes that only other nodes use."""


class Rest(BaseConverter):
    """The variable `<rest:name>` in a route: the rest of the path, slashes included, or nothing."""

    regex = "(?s:.*)"
    weight = 300
    part_isolating = False


class MatchedRule(Rule):
    """A rule that only matches paths.

    Werkzeug also compiles two functions for each rule that build a path from variables. No node
    needs them, and they took a tenth of the time in which a node starts.
    """

    def _compile_builder(self, append_unknown: bool = True) -> Callable[..., tuple[str, str]]:
        return _refuse_to_build


def _refuse_to_build(rule: Rule, **variables: Any) -> tuple[str, str]:
    raise NotImplementedError(f"{rule.rule} only matches paths")


class ApiRoutes(Klein):
    """A Klein app for one API. Its routes may use `<rest:name>`, and may return an `Answer`."""

    def __init__(self) -> None:
        super().__init__()
        self.url_map.converters["rest"] = Rest

    if TYPE_CHECKING:

        def route(self, url: str, **options: Any) -> Callable[[Handler], Handler]:  # type: ignore[override]
            """Declare `route` again, because the type in Klein does not allow an `Answer`."""


@lru_cache(maxsize=16)
def _join_routes(maps: tuple[Map, ...]) -> tuple[MapAdapter, FastRoutes]:
    """Return the routes of several apps in one map, for Werkzeug's matcher and for the fast search.

    An endpoint in the map is the place of its app in `maps`, and the endpoint in that app. Werkzeug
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
            copy = MatchedRule(rule.rule, **rule.get_empty_kwargs())
            copy.strict_slashes = copy.merge_slashes = False
            copy.endpoint = (index, rule.endpoint)
            joined.add(copy)
    joined.update()
    return joined.bind("node", ""), FastRoutes(joined.iter_rules())


class Router(Resource):
    """The resource that finds and calls the handler of each request.

    It replaces `klein.resource.KleinResource`, which is slow and fragile. That class builds a map
    adapter and five Deferreds for each request, and fails if the Host header is unusual.
    """

    isLeaf = True

    def __init__(self, apps: tuple[Klein, ...], check_access: AccessCheck | None = None) -> None:
        super().__init__()
        self._check_access = check_access
        self._apps = apps
        self._adapter, self._shortcut = _join_routes(tuple([app.url_map for app in apps]))

    def render(self, request: Request) -> Any:  # type: ignore[override]
        """Run the handler. The request sends what the handler returns."""
        try:
            rule, arguments = self._match(request)
            request.route = rule.rule
            running(rule.rule)
            if request.method not in SAFE_METHODS and not rule.rule.startswith(PEER_ROUTES):
                # This process may have been stopped with the request in its socket. The client may
                # have made newer changes through another node since. A peer only sends requests
                # that do no harm when they are late.
                require_client(partial(request.has_client_left, OLD_S))
            checked = None
            if self._check_access is not None:
                checked = self._check_access(request, rule.rule, arguments)
            if checked is None:
                index, endpoint = rule.endpoint
                result = self._apps[index].execute_endpoint(endpoint, request, **arguments)
            else:
                result = Deferred.fromCoroutine(self._serve(checked, request, rule, arguments))
        except Exception:
            request.answer_failure(Failure())
            return
        if isinstance(result, Deferred):
            request.answer_when_done(result)
        else:
            request.answer_result(result)

    async def _serve(
        self, checked: Awaitable[None], request: Request, rule: Rule, arguments: Any
    ) -> Any:
        """Run the handler when the client's rights have been checked."""
        await checked
        index, endpoint = rule.endpoint
        result = self._apps[index].execute_endpoint(endpoint, request, **arguments)
        return await result if isinstance(result, Deferred) else result

    def _match(self, request: Request) -> tuple[Rule, Any]:
        """Return the rule for a request and the path's variables.

        Raise `NoSuchRoute` or `MethodNotAllowed` if there is none.
        """
        path, method = request.path, request.method.decode("ascii")
        text = path.decode("ascii")  # `request_head` has escaped all other bytes
        found = self._shortcut.find(method, text)
        if found is not None:
            return found
        try:
            if text.startswith("//"):
                # Werkzeug would drop the slash. A proxy that forbids a path would let this through.
                raise exceptions.NotFound
            return self._adapter.match(text, method, return_rule=True)
        except exceptions.MethodNotAllowed as wrong:
            allowed = tuple(sorted(wrong.valid_methods or ()))
            raise MethodNotAllowed(method, allowed) from None
        except exceptions.HTTPException:
            if request.is_signed_for_s3:
                raise NotForS3 from None
            raise NoSuchRoute("Nothing is served under this path.") from None


class Site(WebSite):
    """A factory that makes a `Channel` for each connection, and holds what they share.

    Call `site` to make one. It explains the arguments.
    """

    noisy = False

    def __init__(
        self,
        router: Router,
        *,
        reactor: Any,
        wall_clock: Callable[[], float],
        body_limit: int,
        silence: float,
        idle: float,
        drain_bytes: int,
        drain_seconds: float,
        observe: Observer | None,
        foreground: Waited | None,
        audit: Audit | None,
        budget: MemoryBudget,
        spool: Spool | None,
        connections: Connections,
        pauses: PauseDetector,
        guard: Guard,
        describe_error: ErrorFormat,
        for_peers: bool,
    ) -> None:
        super().__init__(router, reactor=reactor, timeout=idle)
        self.for_peers = for_peers
        self.budget, self.spool = budget, spool
        self.connections = connections
        self.turns = Turns(reactor)
        budget.add_reliever(connections.relieve)
        self.router = router
        self.pauses = pauses
        self._wall_clock = wall_clock
        self.body_limit = body_limit
        self.silence = silence
        self.idle = idle
        self.drain_bytes = drain_bytes
        self.drain_seconds = drain_seconds
        self._observe = observe
        self._foreground = foreground
        self._audit = audit
        self.guard = guard
        self.describe_error = describe_error
        self._second = -1
        self._date = b""
        self._lines: dict[int, bytes] = {}
        self.closing = False

    def buildProtocol(self, addr: Any) -> Channel:  # type: ignore[override]
        return Channel(self)

    def startFactory(self) -> None:
        """Do nothing. Twisted's own method would open an access log."""

    def stopFactory(self) -> None:
        """Do nothing, because there is no access log."""

    def log(self, request: Any) -> None:
        """Do nothing, because there is no access log."""

    @property
    def requests_in_flight(self) -> int:
        """Return the number of requests that are being handled."""
        return sum(channel.is_busy for channel in self.connections.open)

    def finish(self) -> Deferred[None]:
        """Close each connection after the response to its current request.

        The Deferred fires when no connection is left, also on other ports that share the limit.
        Stop listening before the call, and call `abort` if it takes too long.
        """
        self.closing = True
        self.close_connections()
        return self.connections.when_empty()

    def close_connections(self) -> None:
        """Close each open connection after the response to its current request."""
        for channel in list(self.connections.open):
            channel.close_when_done()

    def abort(self) -> None:
        """Break off all connections at once."""
        for channel in list(self.connections.open):
            channel.abort()

    def report_answered(self, request: Request) -> None:
        """Report a complete response to the observer."""
        if self._observe is not None:
            seconds = self.reactor.seconds() - request.started
            method = request.method.decode("ascii")
            self._observe(request.route or "none", method, request.code, seconds)
        if self._audit is not None:
            self._audit(request)

    def report_wait(self, begun: float) -> None:
        """Report how long a foreground request has waited for its response, which begins now.

        `begun` is the time at which the request was complete, in the reactor's seconds.
        """
        if self._foreground is not None:
            now = self.reactor.seconds()
            self._foreground(now, now - begun)

    def date(self) -> bytes:
        """Return the value of the Date header. It is formatted once a second at most."""
        second = int(self._wall_clock())
        if second != self._second:
            self._second = second
            self._date = format_date_time(second).encode()
            self._lines.clear()
        return self._date

    def status_line(self, status: int) -> bytes:
        """Return the first lines of a response: the status, Server and Date."""
        date = self.date()
        line = self._lines.get(status)
        if line is None:
            phrase = HTTPStatus(status).phrase.encode()
            line = b"HTTP/1.1 %d %s\r\nServer: %s\r\nDate: %s\r\n" % (status, phrase, SERVER, date)
            self._lines[status] = line
        return line

    def response_bytes(self, answer: Answer, more: bytes = b"") -> bytes:
        """Return a whole response as bytes, for when no valid request was received.

        `more` has further header lines, each with its line end.
        """
        fields = b"".join(b"%s: %s\r\n" % field for field in answer.headers)
        body = b"" if answer.status in NO_BODY else answer.body
        length = b"Content-Length: %d\r\n\r\n" % len(body)
        return self.status_line(answer.status) + fields + more + length + body


def site(
    *apps: Klein,
    reactor: Any,
    wall_clock: Callable[[], float],
    body_limit: int,
    silence: float = 20.0,
    idle: float = 75.0,
    drain_bytes: int = 4 * 1024 * 1024,
    drain_seconds: float = 5.0,
    observe: Observer | None = None,
    foreground: Waited | None = None,
    audit: Audit | None = None,
    budget: MemoryBudget | None = None,
    spool: Spool | None = None,
    connections: Connections | None = None,
    pauses: PauseDetector | None = None,
    guard: Guard = everybody,
    check_access: AccessCheck | None = None,
    describe_error: ErrorFormat = answer_error,
    for_peers: bool = False,
) -> Site:
    """Return a factory that serves `apps` on one port.

    - `reactor` is only used for its clock and timers.
    - `wall_clock()` returns seconds since the epoch, for the Date header.
    - `body_limit` is the largest body of a request in bytes.
    - `silence` is how long a client may pause in the middle of a request, in seconds.
    - `idle` is how long an unused connection stays open, in seconds. A client that reads nothing of
      its response for as long is broken off.
    - `drain_bytes` and `drain_seconds` limit how much of a request is still read if its response
      was sent early.
    - `observe` and `foreground` are called with response times.
    - `budget` limits the memory that all connections hold together.
    - `spool` takes the bytes of uploads whose clients pause. Without it they stay in memory.
    - `connections` limits the number of connections.
    - `pauses` tells how old a request can be. Without it, every request counts as fresh.
    - `guard` raises an error for requests that must not be served.
    - `audit` is called with each request that was answered.
    - `check_access` raises an error if the client may not use a route. Without it, everybody may.
    - `describe_error` gives errors the format of the port's API.
    - `for_peers` is True if only other nodes use the port. They are few, and one HTTP request of
      theirs carries many operations.
    """
    return Site(
        Router(apps, check_access),
        reactor=reactor,
        wall_clock=wall_clock,
        body_limit=body_limit,
        silence=silence,
        idle=idle,
        drain_bytes=drain_bytes,
        drain_seconds=drain_seconds,
        observe=observe,
        foreground=foreground,
        audit=audit,
        budget=budget or MemoryBudget(reactor),
        spool=spool,
        connections=connections or Connections(reactor),
        pauses=pauses or PauseDetector(reactor),
        guard=guard,
        describe_error=describe_error,
        for_peers=for_peers,
    )
