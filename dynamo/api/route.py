"""The decorator `route`, which declares a route by the signature of a function.

    @route("POST", "/v1/buckets/<bucket>/webhooks")
    def add_webhook_rule(bucket: str, body: NewRuleJson) -> RulesJson:
        '''Add a notification rule.'''

The parameters are the variables of the path, `query` (a `TypedDict`) and `body` (a struct). The
result is the reply: a struct, None for 204, or `bytes` if it is not JSON. The name is the operation
id, and the docstring the public description.

`dynamo.rest.serving` binds a handler with the same signature. A client calls the declaration, and
sends the resulting `Call`. So mypy checks both against it.
"""

import re
from collections.abc import Callable
from functools import cached_property
from typing import Any, NamedTuple

import msgspec

_VARIABLE = re.compile(r"<(?:\w+:)?(\w+)>")


ALWAYS_SENT = msgspec.Meta(extra={"is_always_sent": True})
"""Marks a field of a reply that has a default only because the previous release lacks it."""


class Route[**P, R]:
    """A declared route. `path` has the syntax of Werkzeug."""

    def __init__(
        self, method: str, path: str, signature: Callable[P, R], status: int, effect: str
    ) -> None:
        self.method = method
        self.path = path
        self.signature = signature
        self.effect = effect
        self._status = status
        self.variables: list[str] = _VARIABLE.findall(path)
        self.template = _VARIABLE.sub(r"{\1}", path)

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Call[R]:
        return Call(self, dict(zip(self.types, args, strict=False), **kwargs))

    @cached_property
    def types(self) -> dict[str, Any]:
        """The types of the parameters, in their order, and that of `return`."""
        return self.signature.__annotations__

    @property
    def status(self) -> int:
        """The usual status of a success."""
        return self._status or (204 if self.types["return"] is None else 200)


class Call[R](NamedTuple):
    """A route with the arguments of one request."""

    route: Route[..., R]
    arguments: dict[str, Any]

    def with_query(self, **parameters: object) -> Call[R]:
        """Return the call with further query parameters, such as the position in a listing."""
        return Call(self.route, {**self.arguments, "query": self.arguments["query"] | parameters})


def route[**P, R](
    method: str, path: str, effect: str = "", *, status: int = 0
) -> Callable[[Callable[P, R]], Route[P, R]]:
    """Declare a route. `effect` describes a success that has no body."""
    return lambda signature: Route(method, path, signature, status, effect)


class Body(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """The body of a request. Defaults are not sent, because an older node may lack their fields."""


def expected(value: str) -> msgspec.Meta:
    """Annotate a query parameter with the words for "NAME must be ...", such as "a number"."""
    return msgspec.Meta(extra={"expected": value})
