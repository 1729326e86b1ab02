"""Paginated file listings: `GET /v1/buckets/{bucket}/objects`."""

import attrs

from dynamo.api import files as api
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.site import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.lost_files import find_lost
from dynamo.kernel.model.names import decode_bucket
from dynamo.rest.listed_locks import LockViewer
from dynamo.rest.parameters import read_page_limit, read_request_options
from dynamo.rest.permissions import permissions_of
from dynamo.rest.serving import serve
from dynamo.text.timestamps import timestamp


@attrs.define(eq=False)
class ListingApi:
    coordinator: Coordinator

    app = ApiRoutes()

    @serve(app, api.list_objects)
    @describe("Files", needs="list", balancing="repeat")
    async def list_objects(
        self, request: Request, bucket: str, query: api.ListQuery
    ) -> api.FilePageJson:
        bucket_name = decode_bucket(bucket)
        limit = read_page_limit(query)
        options = read_request_options(query)
        page = await self.coordinator.list(
            bucket_name,
            prefix=query.get("prefix", ""),
            delimiter=query.get("delimiter", ""),
            start_after=query.get("start_after", ""),
            limit=limit,
            options=options,
            bounded=limit > 1,  # Clients use limit=1 to test whether any file exists.
        )
        lost_keys = await find_lost(self.coordinator, bucket_name, page.suspects, options)
        viewer = LockViewer(permissions_of(request), bucket_name, self.coordinator.wall_ms())
        objects = [
            api.ListedFileJson(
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
        return api.FilePageJson(objects, page.prefixes, page.next)
