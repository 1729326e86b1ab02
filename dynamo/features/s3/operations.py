"""Declares the operations of the S3 API, and finds the one that a request asks for.

An operation is chosen by the method, by whether there is a bucket and a key, and by the
*sub-resource*, a query parameter such as `?uploads`. A sub-resource that is not supported gets
status 501. It never falls through to another operation: `DELETE /bucket?metrics` must not delete
the bucket.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import TypeVar

import attrs

from dynamo.features.s3.call import S3Call
from dynamo.features.s3.errors import S3Error, not_implemented
from dynamo.features.s3.operation_names import name_operation
from dynamo.features.s3.store import S3Store
from dynamo.http.errors import Answer

Handler = Callable[[S3Store, S3Call], Awaitable[Answer | None]]
H = TypeVar("H", bound=Handler)

_UNSUPPORTED = (
    *("abac", "annotation", "default-storage-class", "metadataConfiguration", "metadataTable"),
    *("part", "renameObject", "restore", "select", "session", "torrent"),
)
"""Sub-resources of AWS for which there is no operation."""

_EVENTS = "events"
"""Query parameter by which MinIO's clients wait for events in a bucket, which AWS does not have. If
they get a listing, they ask again at once, for ever."""


@attrs.frozen
class S3Operation:
    """An operation of the S3 API."""

    handler: Handler
    method: str
    path: str
    """`/`, `/bucket` or `/bucket/key`."""
    sub_resources: str
    """The query parameters that choose the operation, sorted and joined by `&`."""
    action: str
    """The name by which bucket policies allow or deny it, one of `s3_actions.ACTIONS`."""
    takes_version: bool
    """True if it can be about one version of an object (`?versionId`)."""
    name: str
    """The name that AWS has for it."""


class Operations(list[S3Operation]):
    """The operations of one module, which declares each at its handler as Klein does routes."""

    def route(self, request: str, action: str, *, takes_version: bool = False) -> Callable[[H], H]:
        """Declare the handler of a `request` such as `GET /bucket/key?tagging`."""
        method, _, target = request.partition(" ")
        path, _, sub_resources = target.partition("?")

        def declare(handler: H) -> H:
            name = name_operation(request, action)
            self.append(
                S3Operation(handler, method, path, sub_resources, action, takes_version, name)
            )
            return handler

        return declare


class OperationTable:
    """All operations of an S3 port."""

    def __init__(self, operations: Iterable[S3Operation]) -> None:
        self._by_route = {(op.method, op.path, op.sub_resources): op for op in operations}
        declared = (name for *_, names in self._by_route for name in names.split("&") if name)
        self._sub_resources = frozenset((*declared, *_UNSUPPORTED, "versionId"))

    def sub_resources_of(self, call: S3Call) -> list[str]:
        """Return the query parameters that choose another operation or version, sorted.

        AWS adds sub-resources now and then. They have no value, so a change with such a parameter
        is refused. Otherwise it would change the object or the bucket itself.
        """
        query = call.query
        found = set(self._sub_resources.intersection(query))
        if _EVENTS in query and not call.key:
            found.add(_EVENTS)
        if call.method not in ("GET", "HEAD") and not all(query.values()):
            found.update(n for n in query if not (query[n] or n[:6].lower() == "x-amz-"))
        return sorted(found)

    def find(self, call: S3Call, chosen: list[str]) -> S3Operation:
        """Return the operation of a call whose sub-resources are `chosen`.

        Raise `S3Error` with status 405 or 501 if there is none.
        """
        path = "/bucket/key" if call.key else "/bucket" if call.bucket else "/"
        names = "&".join([name for name in chosen if name != "versionId"])
        found = self._by_route.get((call.method, path, names))
        if found is not None and (found.takes_version or "versionId" not in call.query):
            return found
        if chosen:
            raise not_implemented(f"?{'&'.join(chosen)} is not supported.")
        allowed = ", ".join(sorted(method for method, *at in self._by_route if at == [path, ""]))
        raise S3Error(
            405,
            "MethodNotAllowed",
            f"The method {call.method} is not allowed here. Allowed are: {allowed}.",
            [(b"Allow", allowed.encode())],
        )
