"""Paginated file listings: `GET /v1/buckets/{bucket}/objects`."""

from collections.abc import Sequence

import attrs
import msgspec

from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import ParameterTypes, describe, documented
from dynamo.http.site import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.lost_files import find_lost
from dynamo.kernel.model.names import decode_bucket
from dynamo.rest.listed_locks import ListedLocks, LockViewer
from dynamo.rest.parameters import (
    PAGE_LIMIT,
    PREFIX_PARAMETER,
    READ_OPTIONS,
    Timestamp,
    read_page_limit,
    read_query,
    read_request_options,
)
from dynamo.rest.permissions import permissions_of
from dynamo.text.timestamps import timestamp

_LIST_PARAMETERS: ParameterTypes = {
    **PREFIX_PARAMETER,
    "delimiter": documented(str, "Groups names into common prefixes. Use `/` to list folders."),
    "start_after": documented(
        str, "List names after this one. Pass `next` from the previous page."
    ),
    **PAGE_LIMIT,
    **READ_OPTIONS,
}


class _ListedFileJson(msgspec.Struct, omit_defaults=True, gc=False):
    """A file in a listing. If it has siblings, the fields describe the newest."""

    key: str
    size: int
    etag: str
    modified: Timestamp
    unreadable: bool = False
    """True if none of the replicas that responded has the record, or the content is known to be
    lost. Only in the latter case are the other fields valid."""

    versions: int = 1
    """The number of siblings."""

    locks: ListedLocks | None = None
    """The object locks that protect the file, if any."""


class _FilePageJson(msgspec.Struct):
    """A page of files and folders, ordered by the bytes of their names."""

    objects: list[_ListedFileJson]
    prefixes: Sequence[str]
    """The folders, if the request has a delimiter."""

    next: str | None
    """The `start_after` for the next page, None on the last one."""


@attrs.define(eq=False)
class ListingApi:
    coordinator: Coordinator

    app = ApiRoutes()

    @app.route("/v1/buckets/<bucket>/objects", methods=["GET"])
    @describe(
        "Files",
        needs="list",
        balancing="repeat",
        query=_LIST_PARAMETERS,
        responses={200: _FilePageJson},
    )
    async def list_objects(self, request: Request, bucket: str) -> HttpResponse:
        """List the files of a bucket."""
        bucket_name = decode_bucket(bucket)
        params = read_query(request, _LIST_PARAMETERS)
        limit = read_page_limit(params)
        options = read_request_options(params)
        page = await self.coordinator.list(
            bucket_name,
            prefix=params.get("prefix", ""),
            delimiter=params.get("delimiter", ""),
            start_after=params.get("start_after", ""),
            limit=limit,
            options=options,
            bounded=limit > 1,  # Clients use limit=1 to test whether any file exists.
        )
        lost_keys = await find_lost(self.coordinator, bucket_name, page.suspects, options)
        viewer = LockViewer(permissions_of(request), bucket_name, self.coordinator.wall_ms())
        objects = [
            _ListedFileJson(
                entry.key,
                entry.size,
                entry.etag,
                timestamp(entry.modified_ms),
                not entry.is_readable or entry.key in lost_keys,
                entry.versions,
                viewer.describe_active(entry.key, entry.notes) if entry.notes else None,
            )
            for entry in page.objects
        ]
        return json_response(_FilePageJson(objects, page.prefixes, page.next))
