"""The REST route for a bucket's change feed."""

from typing import Literal

import attrs
import msgspec
from msgspec import UNSET, UnsetType

from dynamo.errors import AccessDenied, BadRequest
from dynamo.features.feed.reader import FeedReader
from dynamo.features.feed.rules.changes import PAGE_MAX, Change, PositionExpired
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import ParameterTypes, describe, documented
from dynamo.http.site import ApiRoutes
from dynamo.kernel.model.formats.authors import Author
from dynamo.kernel.model.names import check_prefix, decode_bucket
from dynamo.rest.parameters import (
    PAGE_LIMIT,
    PREFIX_PARAMETER,
    SECONDS,
    Timestamp,
    parse_bounded_int,
    read_query,
)
from dynamo.rest.permissions import permissions_of
from dynamo.text.timestamps import timestamp

WAIT_S_MAX = 60.0
"""Maximum long-poll duration."""

_PARAMETERS: ParameterTypes = {
    "after": documented(
        str, "`next` from the previous page, or `0` to start with all existing files. Default: now."
    ),
    "wait": documented(float, "Seconds to wait for a change, capped at 60.", ge=0, lt=10**9),
    **PREFIX_PARAMETER,
    **PAGE_LIMIT,
}


class _Change(msgspec.Struct):
    """The state of a file after it has changed. Only a stored file has a size and an ETag."""

    key: str
    event: Literal["stored", "deleted"]
    version: str | None
    time: Timestamp
    order: int
    """A sequence number that increases with each change to the same file."""

    size: int | UnsetType = UNSET
    etag: str | UnsetType = UNSET
    author: Author | UnsetType = UNSET
    """The author of this version or of the delete, if that is known."""


class _ChangePage(msgspec.Struct):
    """A page of changes. A change may be reported more than once."""

    changes: list[_Change]
    next: str
    """The cursor to pass as `after` in the next request."""

    more: bool
    """True if more changes are available immediately."""


@attrs.define(eq=False, repr=False)
class ChangesApi:
    feed: FeedReader

    app = ApiRoutes()

    @app.route("/v1/buckets/<bucket>/changes", methods=["GET"])
    @describe(
        "Changes",
        needs="list",
        balancing="slow",
        query=_PARAMETERS,
        responses={200: _ChangePage},
        errors=(PositionExpired,),
    )
    async def list_changes(self, request: Request, bucket: str) -> HttpResponse:
        """Read a bucket's changes, or wait for the next one.

        Requires an access key with list permission, even in a public bucket.
        """
        if request.access.kind == "nobody":
            # Anonymous clients must not make nodes retain logs and tombstones.
            raise AccessDenied("access_denied", "Reading the change feed requires an access key.")
        name = decode_bucket(bucket)
        params = read_query(request, _PARAMETERS)
        wait = params.get("wait", "0")
        prefix = check_prefix(params.get("prefix", ""))
        if SECONDS.fullmatch(wait) is None:
            raise BadRequest("bad_parameter", "wait must be a number of seconds, such as 30.")
        request.is_long_poll = float(wait) > 0
        page = await self.feed.read(
            name,
            params.get("after"),
            wait_s=min(float(wait), WAIT_S_MAX),
            limit=min(
                parse_bounded_int("limit", params.get("limit", str(PAGE_MAX)), 10**9), PAGE_MAX
            ),
            prefix=prefix,
        )
        # The key or permission may have been revoked during the long poll.
        request.access.confirm()
        permissions_of(request).require("list", name, prefix)
        changes = [_change_json(change) for change in page.changes]
        return json_response(_ChangePage(changes, page.next, page.has_more))


def _change_json(change: Change) -> _Change:
    version = change.version
    version_id = None if version is None else change.version_id or version.id
    change_json = _Change(
        change.key, change.event, version_id, timestamp(change.time_ms), change.order
    )
    change_json.author = change.author or UNSET
    if version is not None and change.event == "stored":
        change_json.size = version.size
        change_json.etag = version.etag
    return change_json
