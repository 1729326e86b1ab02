"""The description of a route, which stands at the route.

    @app.route("/v1/keys", methods=["POST"])
    @describe("Keys", body=_NewKey, answers={201: MadeKeyJson}, errors=(SettingsFull,))
    async def create_key(self, request: Request) -> Answer:
        '''Make an access key.'''

The handler's name is that of the operation in generated clients, and its docstring is written for
their users. `query` is what it gives to `read_query`, and `body` what it gives to `read_json`.
`describe` returns the handler itself, so a request does not pass through it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from types import MappingProxyType
from typing import Annotated, Any, Literal, TypeVar

import attrs
from msgspec import Meta

from dynamo.errors import DynamoError

Handler = TypeVar("Handler", bound=Callable[..., Any])

Tag = Literal[
    "Forms",
    "Buckets",
    "Files",
    "Versions",
    "Changes",
    "Mirrors",
    "Backups",
    "Keys",
    "Cluster",
    "Node",
]

Named = Mapping[str, Any]
"""Parameters or headers: the type of each by its name. `about` makes such a type."""

Body = type | Mapping[str, Any]
"""The type of a JSON body, or the types of a body by media type."""

_ATTRIBUTE = "operation"
_NONE: Named = MappingProxyType({})


def about(kind: Any, text: str, **limits: Any) -> Any:
    """Return a type with a description. `limits` are those of `msgspec.Meta`, such as `ge=1`."""
    return Annotated[kind, Meta(description=text, **limits)]


@attrs.frozen
class Returned:
    """An answer of a route. Without a text, the docstring of its body describes it."""

    body: Body | None = None
    text: str = ""
    headers: Named = _NONE


def _as_returned(answers: Mapping[int, type | Returned]) -> dict[int, Returned]:
    return {
        s: each if isinstance(each, Returned) else Returned(each) for s, each in answers.items()
    }


@attrs.frozen
class RouteDescription:
    """All that the URL map does not know of a route. It is a decorator, below `@app.route`."""

    tag: Tag

    needs: str = "admin"
    """The right that a client must have (`dynamo.http.gate`)."""

    answers: Mapping[int, Returned] = attrs.field(converter=_as_returned, kw_only=True)
    """By status. A type stands for its JSON."""

    path: Named = _NONE
    """The variables of the route other than `bucket` and `key`."""

    query: Named = _NONE
    headers: Named = _NONE
    body: Body | None = None

    errors: Sequence[type[DynamoError] | DynamoError] = ()
    """The errors that not every route has. A bucket in the path implies `NoSuchBucket`. For a class
    without a fixed code, give an example of the error."""

    error_headers: Mapping[int, Named] = MappingProxyType({})

    has_head: bool = False
    """True to list HEAD as an operation of its own."""

    def __call__(self, handler: Handler) -> Handler:
        setattr(handler, _ATTRIBUTE, self)  # Klein copies it to the endpoint.
        return handler

    @property
    def is_for_browsers(self) -> bool:
        """True if people use the route in a browser, which a refusal should ask for a password."""
        return self.tag == "Forms"


describe = RouteDescription
UNDESCRIBED = describe("Node", answers={200: Returned()})


def description_of(endpoint: Callable[..., Any]) -> RouteDescription:
    """Return the description of an endpoint of a Klein app."""
    return getattr(endpoint, _ATTRIBUTE, UNDESCRIBED)
