"""Routes S3 requests by method, path shape and subresource (such as `?uploads`).

An unsupported subresource returns 501. It never falls through to another operation: `DELETE
/bucket?metrics` must not delete the bucket.
"""

import re
from collections.abc import Awaitable, Callable, Iterable

import attrs

from dynamo.features.s3.call import S3Call
from dynamo.features.s3.errors import S3Error, not_implemented
from dynamo.features.s3.operation_names import name_operation
from dynamo.features.s3.store import S3Store
from dynamo.http.errors import HttpResponse
from dynamo.http.route_description import READ_ONLY

Handler = Callable[[S3Store, S3Call], Awaitable[HttpResponse | None]]

_UNSUPPORTED_SUB_RESOURCES = (
    *("abac", "annotation", "default-storage-class", "metadataConfiguration", "metadataTable"),
    *("part", "renameObject", "restore", "select", "session", "torrent"),
)
"""AWS subresources that are not implemented."""

_NO_SUB_RESOURCE = re.compile(r"[xX]-.*|[0-9._]*")
"""Matches the names that AWS reserves for clients, and cache busters."""

_EVENTS = "events"
"""MinIO's parameter for listening to bucket events. If it returned a listing, clients would retry
in a tight loop."""


@attrs.frozen
class S3Operation:
    handler: Handler
    method: str
    path: str
    """`/`, `/bucket` or `/bucket/key`."""
    sub_resources: str
    """The query parameters that choose the operation, sorted and joined by `&`."""
    action: str
    """The policy action, from `s3_actions.ACTIONS`."""
    takes_version: bool
    """True if the operation accepts `?versionId`."""
    name: str
    """The AWS operation name."""
    unaudited: str
    """Why requests are not audited as changes, or "" if they are."""


class Operations(list[S3Operation]):
    """Collects a module's S3 operations through the `route` decorator."""

    def route[H: Handler](
        self, request: str, action: str, *, takes_version: bool = False, unaudited: str = ""
    ) -> Callable[[H], H]:
        """Declare the handler of a `request` such as `GET /bucket/key?tagging`."""
        method, _, target = request.partition(" ")
        path, _, sub_resources = target.partition("?")
        reason = READ_ONLY if method in ("GET", "HEAD") else unaudited

        def register(handler: H) -> H:
            name = name_operation(request, action)
            self.append(
                S3Operation(
                    handler, method, path, sub_resources, action, takes_version, name, reason
                )
            )
            return handler

        return register


class OperationTable:
    def __init__(self, operations: Iterable[S3Operation]) -> None:
        self._by_route = {(op.method, op.path, op.sub_resources): op for op in operations}
        declared_names = (name for *_, names in self._by_route for name in names.split("&") if name)
        self._sub_resources = frozenset((*declared_names, *_UNSUPPORTED_SUB_RESOURCES, "versionId"))

    def sub_resources_of(self, call: S3Call) -> list[str]:
        """Return a request's subresources and `versionId`, sorted by name.

        In a write, a valueless parameter counts as a subresource. One that AWS adds later is thus
        rejected, instead of modifying the object or bucket itself.
        """
        query = call.query
        sub_resources = set(self._sub_resources.intersection(query))
        if _EVENTS in query and not call.key:
            sub_resources.add(_EVENTS)
        if call.method not in ("GET", "HEAD") and not all(query.values()):
            sub_resources.update(
                name for name in query if not (query[name] or _NO_SUB_RESOURCE.fullmatch(name))
            )
        return sorted(sub_resources)

    def find(self, call: S3Call, sub_resources: list[str]) -> S3Operation:
        """Return the operation that a call selects with its `sub_resources`.

        Raise `S3Error` with status 405 or 501 if there is none.
        """
        path = "/bucket/key" if call.key else "/bucket" if call.bucket else "/"
        names = "&".join([name for name in sub_resources if name != "versionId"])
        operation = self._by_route.get((call.method, path, names))
        if operation is not None and (operation.takes_version or "versionId" not in call.query):
            return operation
        if sub_resources:
            raise not_implemented(f"?{'&'.join(sub_resources)} is not supported.")
        allowed_methods = ", ".join(
            sorted(method for method, *target in self._by_route if target == [path, ""])
        )
        raise S3Error(
            405,
            "MethodNotAllowed",
            f"The method {call.method} is not allowed here. Allowed are: {allowed_methods}.",
            [(b"Allow", allowed_methods.encode())],
        )
