"""Binds handlers to the routes that `dynamo.api` declares.

    @serve(app, api.add_webhook_rule)
    @describe("Changes", needs="PutBucketNotification", balancing="once")
    async def add_webhook_rule(self, request: Request, bucket: str, body: NewRuleJson) -> RulesJson:

A handler gets the path's variables as they were sent, and the parsed query and body.
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import wraps
from inspect import iscoroutinefunction
from typing import Any, Concatenate, NamedTuple

import attrs

from dynamo.api.route import Route
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import ResponseSpec, description_of
from dynamo.http.routes import ApiRoutes
from dynamo.rest.json_body import read_json
from dynamo.rest.queries import NoQuery, read_query


class Reply[R](NamedTuple):
    """A reply with headers, or with another status than the route's usual one."""

    value: R
    headers: Sequence[tuple[bytes, bytes]] = ()
    status: int = 0


type Result[R] = R | Reply[R] | HttpResponse | None
"""A handler may also encode its response itself, or return None when it has streamed it."""

type Handler[**P, R] = Callable[Concatenate[Any, Request, P], Result[R] | Awaitable[Result[R]]]
type BodyReader = Callable[[Request, Any], Awaitable[Any]]

NO_STORE = ((b"Cache-Control", b"no-store"),)


def serve[**P, R](
    app: ApiRoutes,
    route: Route[P, R],
    read_body: BodyReader = read_json,
    *,
    first: Callable[[Request], object] | None = None,
    ignores_query: bool = False,
    encode: Callable[[Any, int, list[tuple[bytes, bytes]]], HttpResponse] = json_response,
) -> Callable[[Handler[P, R]], Callable[..., Any]]:
    """Serve a route. `first` runs before the request is parsed.

    Unknown query parameters are refused, unless `ignores_query`: an ignored `?cancel=true` would
    start a decommission.
    """
    query_type, body_type = route.types.get("query"), route.types.get("body")

    def read_arguments(request: Request, arguments: dict[str, Any]) -> None:
        if first is not None:
            first(request)
        if query_type is not None:
            arguments["query"] = read_query(request, query_type)
        elif not ignores_query:
            read_query(request, NoQuery)

    def respond(result: Any) -> HttpResponse | None:
        if isinstance(result, HttpResponse) or (result is None and route.types["return"]):
            return result
        value, headers, status = result if isinstance(result, Reply) else (result, (), 0)
        return encode(value, status or route.status, list(headers))

    def bind(handler: Callable[..., Any]) -> Callable[..., Any]:
        def run_now(self: object, request: Request, **arguments: Any) -> HttpResponse | None:
            read_arguments(request, arguments)
            return respond(handler(self, request, **arguments))

        async def run(self: object, request: Request, **arguments: Any) -> HttpResponse | None:
            read_arguments(request, arguments)
            if body_type is not None:
                arguments["body"] = await read_body(request, body_type)
            return respond(await handler(self, request, **arguments))

        runner = run if iscoroutinefunction(handler) else run_now
        assert runner is run or body_type is None, "Only a coroutine can get a body."
        return serve_raw(app, route)(wraps(handler)(runner))

    return bind


def serve_raw[H: Callable[..., Any]](app: ApiRoutes, route: Route[..., Any]) -> Callable[[H], H]:
    """Serve a route with a handler that parses its request and encodes its response itself."""

    def bind(handler: H) -> H:
        given = description_of(handler)
        responses = {route.status: ResponseSpec(None, route.effect), **given.responses}
        for status, response in responses.items():
            if status < 300 and status != 204 and response.body is None:
                responses[status] = attrs.evolve(response, body=route.types["return"])
        body = given.body or route.types.get("body")
        describe = attrs.evolve(
            given, query=route.types.get("query"), body=body, responses=responses
        )
        assert handler.__name__ == route.signature.__name__, "The name is the operation id."
        handler.__doc__ = route.signature.__doc__
        return app.route(route.path, methods=[route.method])(describe(handler))

    return bind
