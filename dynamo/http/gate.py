"""The seam for access control: a gate in front of the routes.

A port without a gate lets everybody do everything. Each route tells the gate what it needs, with
`@describe(needs=...)`:

    "admin"       the admin token. This is the default.
    "metrics"     the admin token, or the token for metrics
    "any key"     any access key. The answer has only what it may see, or the handler asks for more.
                  Without a bucket in the path, a policy can deny it as `s3:ListAllMyBuckets`.
    "signer"      any access key. The handler authorizes what the body names.
    "identity"    nothing, but a credential that is sent must be right
    "form"        the same. The handler asks for the right, because the form has the names.
    "greeting"    nothing, and a wrong credential counts as none
    "nothing"     nothing, and nobody looks at a credential

Any other word is an action on what the path names (`dynamo.rest.permissions`).
"""

from __future__ import annotations

from collections.abc import Awaitable, Mapping
from typing import Protocol

import attrs

from dynamo.errors import AccessDenied
from dynamo.http.request import Request


class Gate(Protocol):
    """Decides if a client may use a route. `dynamo.features.access.gate` implements it."""

    def check(self, request: Request, arguments: Mapping[str, str]) -> Awaitable[None] | None:
        """Set `request.access`, and raise `AccessDenied` unless the client has what is needed.

        `request.description` says what that is. `arguments` are the variables of the route, still
        percent-encoded. If the result is not None, the check is complete when it has been awaited.
        """


@attrs.frozen
class WithoutOperators:
    """A gate that refuses operators, who have a port of their own."""

    others: Gate | None
    """The gate for all other clients, None if they may do everything."""

    def check(self, request: Request, arguments: Mapping[str, str]) -> Awaitable[None] | None:
        if request.description.needs in ("admin", "metrics"):
            raise AccessDenied("admin_port", "Operators use another port of this node.")
        return None if self.others is None else self.others.check(request, arguments)
