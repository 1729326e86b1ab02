"""The feed of a bucket's changes.

GET /v1/buckets/{bucket}/changes?after=POSITION&wait=SECONDS&prefix=&limit=

It needs an access key with the right to list these files.
"""

from __future__ import annotations

import re
from typing import Any

import attrs

from dynamo.api.buckets.versions_api import bucket_name
from dynamo.api.object_response import timestamp
from dynamo.api.parameters import read_count, read_query
from dynamo.api.server.errors import Answer, json_answer
from dynamo.api.server.request import Request
from dynamo.api.server.site import ApiRoutes
from dynamo.core.feed.changes import PAGE_MAX, Change, Feed
from dynamo.core.versions.names import check_prefix
from dynamo.errors import AccessDenied, BadRequest

WAIT_S_MAX = 60.0
"""Seconds after which a reader gets an empty page, even if it would wait longer."""

_PARAMETERS = frozenset(("after", "wait", "prefix", "limit"))
_SECONDS = re.compile(r"[0-9]{1,9}(\.[0-9]{1,20})?")


@attrs.define(eq=False)
class ChangesApi:
    """The route of the feed."""

    feed: Feed

    app = ApiRoutes()

    @app.route("/v1/buckets/<bucket>/changes", methods=["GET"])
    async def changes(self, request: Request, bucket: str) -> Answer:
        if request.access.kind == "nobody":
            # A reader makes the nodes keep a log and tombstones.
            raise AccessDenied("access_denied", "The feed of a bucket needs an access key.")
        name, given = bucket_name(bucket), read_query(request, _PARAMETERS)
        wait, prefix = given.get("wait", "0"), check_prefix(given.get("prefix", ""))
        if _SECONDS.fullmatch(wait) is None:
            raise BadRequest("bad_parameter", "wait must be a number of seconds, such as 30.")
        page = await self.feed.read(
            name,
            given.get("after"),
            wait_s=min(float(wait), WAIT_S_MAX),
            limit=min(read_count("limit", given.get("limit", str(PAGE_MAX)), 10**9), PAGE_MAX),
            prefix=prefix,
        )
        # The client may have lost its key or its right while it waited.
        request.access.confirm()
        request.access.require("list", name, prefix)
        changes = [_change_json(change) for change in page.changes]
        return json_answer({"changes": changes, "next": page.next, "more": page.has_more})


def _change_json(change: Change) -> dict[str, Any]:
    version = change.version
    content = {
        "key": change.key,
        "event": change.event,
        "version": None if version is None else change.version_id or version.id,
        "time": timestamp(change.time_ms),
        "order": change.order,
    }
    if version is not None and change.event == "stored":
        content["size"], content["etag"] = version.size, version.etag
    return content
