"""Request admission, routing and dispatch.

Keys may contain any character, including slashes and `..`, so paths are matched verbatim:
percent-encoded, without merging slashes or redirecting. Handlers decode route variables exactly
once (`dynamo.kernel.model.names.decode_path`).
"""

from collections.abc import Awaitable, Callable, Iterator, Mapping
from functools import lru_cache, partial
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure
from werkzeug.exceptions import HTTPException, NotFound
from werkzeug.routing import Map, MapAdapter, Rule

from dynamo.errors import ClientLeft, DynamoError, Overloaded, marking_rejections
from dynamo.http import error_handlers
from dynamo.http.admission_queue import AdmissionQueue, reject_overloaded
from dynamo.http.browser_guard import without_page_origin
from dynamo.http.connections import ADMIN_KEY
from dynamo.http.cors import CorsPolicy, intended_method
from dynamo.http.gate import OPERATOR_NEEDS, Gate
from dynamo.http.manage_header import check_manage_header
from dynamo.http.request import Request
from dynamo.http.request_head import SAFE_METHODS
from dynamo.http.route_description import READ_ONLY, UNDESCRIBED, RouteDescription, description_of
from dynamo.http.routes import ApiRoutes, RestOfPathConverter
from dynamo.runtime import timeline

RESERVED_UPLOADS = 16
"""A key with this few connections may start uploads until the memory is used up entirely."""

PEER_ROUTES = "/peer/"

MINIO_HEALTH_PATHS = frozenset(
    b"/minio/health/" + check + slash
    for check in (b"live", b"ready", b"cluster", b"cluster/read")
    for slash in (b"", b"/")
)

HEALTH_PATHS = MINIO_HEALTH_PATHS | {
    b"/healthz",
    b"/readyz",
    b"/metrics",
    b"/v1/problems",
    b"/v1/cluster/health",
    b"/peer/hello",
    b"/peer/state",
}
"""Health and monitoring paths, served even when the node is out of memory or connections."""

_PROBE_ROUTES = frozenset(("/", "/v1", "/v1/access", "/v1/codes", "/status/"))
"""Routes with which commands probe a node, check a login or show the status."""

ErrorHandlers = Iterator[Callable[[Request, Failure], Any]]
"""The error handlers that remain to be tried."""

RouteMatch = tuple[ApiRoutes, str, Mapping[str, Any], str, RouteDescription]
"""The app, the endpoint, the variables, the rule and the description of a route."""


class Router:
    """Dispatches requests to several Klein apps.

    Like `klein.resource.KleinResource`, it matches with Werkzeug and runs handlers and error
    handlers through Klein. That class, however, decodes the path before matching, and fails on
    unusual Host headers.
    """

    def __init__(
        self,
        apps: tuple[ApiRoutes, ...],
        gate: Gate | None = None,
        queue: AdmissionQueue | None = None,
    ) -> None:
        self._queue = queue
        self._gate = gate
        self._apps = apps
        self._routes = _join_routes(tuple([app.url_map for app in apps]))
        self._static_matches: dict[tuple[bytes, bytes], RouteMatch] = {}
        """Cached matches by method and path, for routes without variables."""

    def serve(self, request: Request) -> None:
        """Start, queue or refuse a request. The body may still be arriving."""
        request.queued_at = request.site.reactor.seconds()
        queue = self._queue
        if _is_over_limit(request) and not self._is_exempt_from_limits(request):
            _reject_over_limit(request)
        elif queue is None:
            self._dispatch(request)
        elif not queue.check_must_queue() or self._is_urgent(request):
            queue.count_direct_start()
            self._dispatch(request)
        else:
            try:
                _charge_to_key(request)
            except Overloaded as error:
                reject_overloaded(request, error.queue)
            else:
                queue.add(request, request.channel.key_id, self._dispatch)

    def _is_exempt_from_limits(self, request: Request) -> bool:
        """Return True if a request is served even without free memory or connections."""
        if request.path in HEALTH_PATHS:
            return True
        site = request.site
        is_guest = request.channel.guest
        if not (is_guest or request.body.is_arriving) and self._is_urgent(request):
            return True
        try:
            _charge_to_key(request)
        except Overloaded:
            return False
        key = request.channel.key_id
        if is_guest or site.budget.is_full:
            return key == ADMIN_KEY and self._is_brief(request)
        # The uploads of other keys use the memory for uploads.
        return bool(key) and len(site.connections.list_by_key(key)) <= RESERVED_UPLOADS

    def _is_brief(self, request: Request) -> bool:
        """Return False for files and event streams, which could occupy all guest connections."""
        try:
            _, _, arguments, _, description = self._match_route(request, request.method)
        except HTTPException:
            return False
        is_api = description is not UNDESCRIBED
        return is_api and "key" not in arguments and description.balancing not in ("slow", "stream")

    def _is_urgent(self, request: Request) -> bool:
        """Return True for health checks and commands, which must work during an overload."""
        path = request.path
        if path in HEALTH_PATHS:
            return True
        is_candidate = path == b"/" or path.startswith((b"/v1", b"/status"))
        if not is_candidate or path.startswith(b"/v1/buckets/"):
            return False  # Avoid matching the common requests twice.
        try:
            *_, route, description = self._match_route(request, request.method)
        except HTTPException:
            return False
        if description is UNDESCRIBED:
            return False
        return route in _PROBE_ROUTES or description.needs in OPERATOR_NEEDS

    def _dispatch(self, request: Request) -> None:
        """Authorize a request, run its handler and send the result."""
        site = request.site
        app: ApiRoutes | None = None
        result: Any
        if not site.for_peers:
            request.timeline = timeline.RequestTimeline(site.reactor.seconds, request.queued_at)
        context_token = timeline.current.set(request.timeline)
        try:
            route_match = (
                self._match_cors_route(request) if b"origin" in request.head.fields else None
            )
            if route_match is None:
                site.guard(request.head)
                route_match = self._static_matches.get(
                    (request.method, request.path)
                ) or self._match_route(request, request.method)
                app = route_match[0]
                result = self._run_route(request, route_match)
            else:
                app = route_match[0]
                result = Deferred.fromCoroutine(self._run_cors_route(request, route_match))
        except Exception:
            result = Failure()
        timeline.current.reset(context_token)
        _respond(result, request, _iter_error_handlers(app))

    def _run_route(self, request: Request, route_match: RouteMatch) -> Any:
        """Authorize a request, and return its handler's result, which may be a Deferred."""
        app, endpoint, arguments, request.route, request.description = route_match
        request.path_variables = arguments
        request.is_upload = request.description.balancing == "stream"
        if request.site.cors is not None:
            request.site.cors.add_vary_header(request, arguments)
        authorization = self._admit(request, arguments)
        execute: Callable[..., Any] = app.execute_endpoint
        if authorization is None:
            return execute(endpoint, request, **arguments)
        run_handler = partial(execute, endpoint, request, **arguments)
        return Deferred.fromCoroutine(_run_when_authorized(request, authorization, run_handler))

    def _match_cors_route(self, request: Request) -> RouteMatch | None:
        """Return the route of a page's request or preflight, if CORS rules can open it."""
        cors: CorsPolicy | None = request.site.cors
        method = intended_method(request)
        # Werkzeug would match other spellings of a method too, and each would enter the cache.
        if cors is None or not (method.isalpha() and method.isupper()):
            return None
        try:
            route_match = self._match_route(request, method)
        except HTTPException:
            return None
        _, _, arguments, _, description = route_match
        return route_match if cors.covers(request, description, arguments) else None

    async def _run_cors_route(self, request: Request, route_match: RouteMatch) -> Any:
        """Answer a preflight, or run a route. A matching rule lifts only the check for CSRF."""
        cors: CorsPolicy = request.site.cors
        _, _, arguments, _, _ = route_match
        with marking_rejections():
            request.site.guard(without_page_origin(request.head))
            if request.method == b"OPTIONS":
                return await cors.answer_preflight(request, arguments)
            if not await cors.admit(request, arguments):
                request.site.guard(request.head)
        result = self._run_route(request, route_match)
        return await result if isinstance(result, Deferred) else result

    def _match_route(self, request: Request, method: bytes) -> RouteMatch:
        """Return the route of a request. Raise Werkzeug's `NotFound` or `MethodNotAllowed`."""
        # `request_head` has escaped all bytes that are not ASCII.
        path = request.path.decode("ascii")
        if path.startswith("//"):
            # Werkzeug would drop the extra slash, which could bypass a proxy's path rules.
            raise NotFound
        rule, arguments = self._routes.match(path, method.decode("ascii"), return_rule=True)
        index, endpoint = rule.endpoint
        app = self._apps[index]
        route_match = app, endpoint, arguments, rule.rule, description_of(app.endpoints[endpoint])
        if not arguments and rule.rule == path and rule.methods is not None:
            self._static_matches[method, request.path] = route_match
        return route_match

    def _admit(self, request: Request, arguments: Mapping[str, Any]) -> Awaitable[None] | None:
        """Reject a request that may not run. Await the result unless it is None."""
        is_change = request.method not in SAFE_METHODS and not request.route.startswith(PEER_ROUTES)
        if is_change and request.description.unaudited != READ_ONLY and request.check_client_left():
            # The request may have waited in the socket during a process pause, while the client
            # made newer writes through another node. Peer requests are safe to apply late.
            request.is_shed = True
            raise ClientLeft
        try:
            authorization = None if self._gate is None else self._gate.check(request, arguments)
            if authorization is None:
                check_manage_header(request)
        except DynamoError as error:
            error.is_rejection = True
            raise
        return authorization


async def _run_when_authorized(
    request: Request, authorization: Awaitable[None], run_handler: Callable[[], Any]
) -> Any:
    """Run a handler after asynchronous authorization."""
    with marking_rejections():
        await authorization
        check_manage_header(request)
    result = run_handler()
    return await result if isinstance(result, Deferred) else result


def _iter_error_handlers(app: ApiRoutes | None) -> ErrorHandlers:
    """Yield the error handlers of a route's app, and then those that all apps share."""
    if app is not None:
        yield from app.bound_error_handlers()
    yield from error_handlers.app.bound_error_handlers()


def _respond(result: Any, request: Request, handlers: ErrorHandlers) -> None:
    """Send a handler's result once available. Pass a `Failure` to the next error handler."""
    if isinstance(result, Deferred):
        request.running = result
        request.site.running.add(request)
        result.addBoth(_respond, request, handlers)
        return
    request.running = None
    request.site.running.discard(request)
    try:
        if not isinstance(result, Failure):
            request.respond_with_result(result)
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
    _respond(result, request, handlers)


def _charge_to_key(request: Request) -> None:
    request.site.charge_to_key(request)
    request.charged_key = request.channel.key_id


def _is_over_limit(request: Request) -> bool:
    site = request.site
    if request.channel.guest or site.budget.is_full:
        return True
    return request.body.is_arriving and not (site.for_peers or site.budget.has_room_for_uploads)


def _reject_over_limit(request: Request) -> None:
    """Respond with 503 when the port is out of connections or memory."""
    if request.channel.guest:
        reject_overloaded(request, "connection table")
    else:
        request.site.budget.refused += 1
        reject_overloaded(request, "memory")


class _CompiledRule(Rule):
    """An unbound copy of a rule that Klein has compiled, which takes a millisecond."""

    def __init__(self, rule: Rule, endpoint: tuple[int, str]) -> None:
        vars(self).update(
            vars(rule), map=None, endpoint=endpoint, strict_slashes=False, merge_slashes=False
        )

    def compile(self) -> None:
        """Keep the original's compiled form."""


@lru_cache(maxsize=16)
def _join_routes(maps: tuple[Map, ...]) -> MapAdapter:
    """Merge URL maps. Each endpoint becomes (index in `maps`, original endpoint).

    Simulated nodes share the cached result.
    """
    url_map = Map(
        strict_slashes=False,
        merge_slashes=False,
        redirect_defaults=False,
        converters={"rest": RestOfPathConverter},
    )
    for index, routes in enumerate(maps):
        for rule in routes.iter_rules():
            url_map.add(_CompiledRule(rule, (index, rule.endpoint)))
    return url_map.bind("node", "")
