"""The REST route for a bucket's change feed."""

import attrs
from msgspec import UNSET

from dynamo.api import changes as api
from dynamo.errors import AccessDenied
from dynamo.features.feed.reader import FeedReader
from dynamo.features.feed.rules.changes import Change, PositionExpired
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.site import ApiRoutes
from dynamo.kernel.model.names import check_prefix, decode_bucket
from dynamo.rest.parameters import read_page_limit
from dynamo.rest.permissions import permissions_of
from dynamo.rest.serving import serve
from dynamo.text.timestamps import timestamp

WAIT_S_MAX = 60.0
"""Maximum long-poll duration."""


@attrs.define(eq=False, repr=False)
class ChangesApi:
    feed: FeedReader

    app = ApiRoutes()

    @serve(app, api.list_changes)
    @describe("Changes", needs="list", balancing="slow", errors=(PositionExpired,))
    async def list_changes(
        self, request: Request, bucket: str, query: api.ChangesQuery
    ) -> api.ChangePageJson:
        if request.access.kind == "nobody":
            # Anonymous clients must not make nodes retain logs and tombstones.
            raise AccessDenied("access_denied", "Reading the change feed requires an access key.")
        name = decode_bucket(bucket)
        wait = query.get("wait", 0.0)
        prefix = check_prefix(query.get("prefix", ""))
        request.is_long_poll = wait > 0
        page = await self.feed.read(
            name,
            query.get("after"),
            wait_s=min(wait, WAIT_S_MAX),
            limit=read_page_limit(query),
            prefix=prefix,
        )
        # The key or permission may have been revoked during the long poll.
        request.access.confirm()
        permissions_of(request).require("list", name, prefix)
        changes = [_change_json(change) for change in page.changes]
        return api.ChangePageJson(changes, page.next, page.has_more)


def _change_json(change: Change) -> api.ChangeJson:
    version = change.version
    version_id = None if version is None else change.version_id or version.id
    change_json = api.ChangeJson(
        change.key, change.event, version_id, timestamp(change.time_ms), change.order
    )
    change_json.author = change.author or UNSET
    if version is not None and change.event == "stored":
        change_json.size = version.size
        change_json.etag = version.etag
    return change_json
