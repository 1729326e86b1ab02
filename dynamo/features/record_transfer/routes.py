"""Describes, decodes and answers the routes of `dynamo.features.record_transfer.rules.protocol`."""

from collections.abc import Callable
from typing import Any

import msgspec

from dynamo.api.fields import Binary
from dynamo.api.route import Route
from dynamo.errors import (
    BadRequest,
    DynamoError,
    NoSuchBucket,
    OperationRefused,
    TooLarge,
)
from dynamo.features.access.permissions import permanent_key_to
from dynamo.features.record_transfer.ingest import BodySection
from dynamo.features.record_transfer.rules.protocol import (
    LENGTH_BYTES,
    MEDIA_TYPE,
    STRUCT_BYTES_MAX,
)
from dynamo.http.errors import HttpResponse
from dynamo.http.request import Request
from dynamo.http.route_description import (
    ResponseSpec,
    RouteDescription,
    describe,
)
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.model.formats.versions import is_version_id
from dynamo.kernel.model.names import check_key
from dynamo.rest.serving import Handler, serve

BINARY_BODY = {MEDIA_TYPE: Binary}
BINARY_HEADERS = [(b"Content-Type", MEDIA_TYPE.encode()), (b"Cache-Control", b"no-store")]

require_permanent_key = permanent_key_to("back up or restore the cluster")


def describe_binary_response(command: str) -> dict[int, ResponseSpec]:
    return {200: ResponseSpec(BINARY_BODY, f"A binary response for `dynamo {command}`.")}


def describe_binary_route(
    command: str, *errors: type[DynamoError] | OperationRefused, unaudited: str = ""
) -> RouteDescription:
    """Describe a route through which a subcommand of `dynamo` works on a bucket."""
    return describe(
        "Backups",
        balancing="once",
        body=BINARY_BODY,
        responses=describe_binary_response(command),
        errors=(NoSuchBucket, *errors),
        unaudited=unaudited,
    )


def serve_binary[**P, R](
    app: ApiRoutes, route: Route[P, R]
) -> Callable[[Handler[P, R]], Callable[..., Any]]:
    return serve(app, route, _read_struct, first=require_permanent_key, encode=encode_response)


async def _read_struct[T](request: Request, struct_type: type[T]) -> T:
    """Decode the length-prefixed struct at the start of a request body."""
    size = int.from_bytes(await request.body.read(LENGTH_BYTES))
    if size > STRUCT_BYTES_MAX:
        raise TooLarge("request", STRUCT_BYTES_MAX)
    body = await BodySection(request.body, size).read(size)
    request.access.confirm()
    try:
        return msgspec.msgpack.decode(body, type=struct_type)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise BadRequest("bad_body", f"Invalid backup request: {error}.") from None


def check_name(key: str, version_id: str) -> None:
    check_key(key)
    if not is_version_id(version_id):
        raise BadRequest("bad_body", f"{version_id[:60]!r} is not a valid version id.")


def encode_response(payload: object, *_: object) -> HttpResponse:
    return HttpResponse(200, list(BINARY_HEADERS), msgspec.msgpack.encode(payload))
