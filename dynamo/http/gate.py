"""The authorization hook that runs before each route. Without one, all requests are allowed.

Each route declares its requirement with `@describe(needs=...)`:

    "admin"    the admin token (default)
    "observe"  the admin token or an observer's key. The route must change nothing, and its
               response may hold names, but no content and no secret.
    "metrics"  like "observe", or the metrics token
    "any key"  any access key; the handler filters its response or checks further permissions.
               Without a bucket in the path, a policy can deny it as `s3:ListAllMyBuckets`.
    "signer"   any access key; the handler authorizes the resources named in the body
    "identity" credentials are optional, but must be valid if sent
    "handler"  like "identity"; the handler authorizes, because the permission depends on the body
               or on stored state
    "greeting" credentials are optional, and invalid ones are ignored
    "nothing"  credentials are not checked

Any other value is an action on the bucket or file in the path (`dynamo.rest.permissions`).
"""

from collections.abc import Awaitable, Mapping
from typing import Protocol

import attrs

from dynamo.errors import AccessDenied
from dynamo.http.request import Request

OPERATOR_NEEDS = ("admin", "observe", "metrics")
"""The requirements of the routes that operate the cluster."""


class Gate(Protocol):
    """Authenticates and authorizes requests. Implemented in `dynamo.features.access.gate`."""

    def check(self, request: Request, arguments: Mapping[str, str]) -> Awaitable[None] | None:
        """Set `request.access`. Raise `AccessDenied` unless `request.description.needs` is met.

        `arguments` are the percent-encoded route variables. Await the result unless it is None.
        """


@attrs.frozen
class NoAdminGate:
    """Rejects the routes for operators, for nodes that serve them on a separate port."""

    inner_gate: Gate | None
    """The authorization hook for all other routes; None allows everything."""

    def check(self, request: Request, arguments: Mapping[str, str]) -> Awaitable[None] | None:
        request.is_on_operator_port = False
        if request.description.needs in OPERATOR_NEEDS:
            require_operator_port(request)
        return None if self.inner_gate is None else self.inner_gate.check(request, arguments)


def require_operator_port(request: Request) -> None:
    if not request.is_on_operator_port:
        raise AccessDenied(
            "admin_port",
            "This endpoint is served only on the admin port. Use the address in the node's "
            "`listen.admin`.",
        )
