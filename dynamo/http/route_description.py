"""The `@describe` decorator, which declares a route's permission, balancing, headers and errors.

    @describe("Keys", needs="owner", balancing="once", errors=(NoSuchKey,))

`dynamo.rest.serving` adds what `dynamo.api` declares. The forms and the pages, which only browsers
use, have `@app.route` instead, and name their `body` and `responses` here.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Annotated, Any, Literal

import attrs
from msgspec import Meta

from dynamo.errors import DynamoError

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

Balancing = Literal["once", "repeat", "stream", "slow", "keepalive"]
"""How a load balancer treats a request.

once        It is never sent again, and may take minutes.
repeat      It moves on from a failed or silent node. It must only read, or honor the
            `Idempotency-Key`.
stream      Like `repeat`, but its body is a file, which the balancer need not keep.
slow        Like `repeat`, but a healthy node may be silent for a minute.
keepalive   Like `repeat` with `?keepalive=true`, and otherwise like `once`.

Installed balancer files treat a new path as `once`, except for reads. So a client that moves an
existing job to a new path loses its retries.
"""

ParameterTypes = Mapping[str, Any]
"""Maps parameter or header names to their types, usually annotated with `documented`."""

Body = type | Mapping[str, Any]
"""The type of a JSON body, or the types of a body by media type."""

READ_ONLY = "It changes nothing."
FILE_WRITE = "It writes files, which is too frequent. `log.audit_scope: all` records it."
FILE_DELETE = "Each deleted file has an entry of its own."
"""Common reasons why a route is not audited as a change."""

_ATTRIBUTE = "operation"
_NO_PARAMETERS: ParameterTypes = frozendict()


def documented(annotation: Any, description: str, **constraints: Any) -> Any:
    """Annotate a type with a description and `msgspec.Meta` constraints, such as `ge=1`."""
    return Annotated[annotation, Meta(description=description, **constraints)]


@attrs.frozen
class ResponseSpec:
    """A documented response. A success has the declared reply, and its docstring, by default."""

    body: Body | None = None
    description: str = ""
    headers: ParameterTypes = _NO_PARAMETERS


def _to_response_specs(responses: Mapping[int, type | ResponseSpec]) -> dict[int, ResponseSpec]:
    return {
        status: spec if isinstance(spec, ResponseSpec) else ResponseSpec(spec)
        for status, spec in responses.items()
    }


@attrs.frozen
class RouteDescription:
    """A route's permission, balancing and OpenAPI metadata."""

    tag: Tag

    needs: str = "admin"
    """The required permission (`dynamo.http.gate`)."""

    balancing: Balancing = attrs.field(kw_only=True)

    responses: Mapping[int, ResponseSpec] = attrs.field(
        converter=_to_response_specs, kw_only=True, factory=dict
    )
    """Responses by status. A bare type means a JSON body of that type."""

    path: ParameterTypes = _NO_PARAMETERS
    """The variables of the route other than `bucket` and `key`."""

    query: type | None = None
    headers: ParameterTypes = _NO_PARAMETERS
    body: Body | None = None

    errors: Sequence[type[DynamoError] | DynamoError] = ()
    """Route-specific errors. A bucket in the path implies `NoSuchBucket`. For a class without a
    fixed code, pass an instance."""

    error_headers: Mapping[int, ParameterTypes] = frozendict()

    lists_one_folder: bool = False
    """True for a listing that policies see with the delimiter `/`."""

    needs_signed_body: bool = False
    """True if the body chooses the files to act on, so that a presigned URL must cover it."""

    has_head: bool = False
    """True to document HEAD as a separate operation."""

    unaudited: str = ""
    """Why requests are not audited as changes. A route with a safe method needs no reason."""

    unmanaged: str = ""
    """Why a change needs no `Dynamo-Manage` header (`dynamo.http.manage_header`). A route with the
    tag `Files`, or one that is `READ_ONLY`, needs no reason."""

    def __call__[Handler: Callable[..., Any]](self, handler: Handler) -> Handler:
        setattr(handler, _ATTRIBUTE, self)  # Klein copies it to the endpoint.
        return handler

    @property
    def is_for_browsers(self) -> bool:
        """True if an authentication failure should trigger the browser's password prompt."""
        return self.tag == "Forms"


describe = RouteDescription
UNDESCRIBED = describe("Node", balancing="once", responses={200: ResponseSpec()})


def description_of(endpoint: Callable[..., Any]) -> RouteDescription:
    return getattr(endpoint, _ATTRIBUTE, UNDESCRIBED)
