"""Buckets and their properties under `/v1`.

HTTP libraries shorten `/v1/buckets/BUCKET/objects/..` to the bucket's own path. So whatever harms a
bucket needs something that no request for a file has: the method PATCH, or a parameter.
"""

from functools import partial

import attrs
import msgspec
from msgspec import UNSET, UnsetType

from dynamo.api import buckets as api
from dynamo.errors import (
    BadRequest,
    BucketExists,
    OperationRefused,
    ResultReplaced,
    SettingsFull,
    TooManyBuckets,
)
from dynamo.http.errors import HttpResponse
from dynamo.http.manage_header import MANAGE_PARAMETER, require_manage_header
from dynamo.http.request import Request
from dynamo.http.route_description import ResponseSpec, describe
from dynamo.http.site import ApiRoutes
from dynamo.kernel.coordinator.buckets.bucket_totals import BucketTotal
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.hosts import host_of
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.migration import MIGRATION_RUN
from dynamo.kernel.model.names import decode_bucket
from dynamo.rest.bucket_body import reject_bucket_options
from dynamo.rest.bucket_editor import BucketEditor
from dynamo.rest.json_body import read_json
from dynamo.rest.object_response import COORDINATOR_HEADER, Headers, encode_header_value
from dynamo.rest.parameters import IDEMPOTENCY_HEADER, read_idempotent_attempt
from dynamo.rest.permissions import permissions_of
from dynamo.rest.serving import Reply, serve
from dynamo.text.timestamps import timestamp

_read_properties = partial(read_json, code="bad_properties", label="bucket's properties")


@attrs.define(eq=False)
class BucketsApi:
    coordinator: Coordinator

    app = ApiRoutes()

    @serve(app, api.list_buckets)
    @describe("Buckets", needs="any key", balancing="repeat")
    async def list_buckets(self, request: Request) -> api.BucketsJson:
        is_observer = request.access.is_observer
        all_buckets = await self.coordinator.list_buckets()
        buckets = [
            bucket
            for bucket in all_buckets
            if is_observer or permissions_of(request).can_see_bucket(bucket)
        ]
        descriptions = await self._describe_buckets(request, buckets)
        return api.BucketsJson(descriptions, partial=len(buckets) < len(all_buckets))

    @serve(app, api.put_bucket, _read_properties)
    @describe(
        "Buckets",
        needs="make bucket",
        balancing="repeat",
        headers={**IDEMPOTENCY_HEADER, **MANAGE_PARAMETER},
        responses={
            200: ResponseSpec(
                description="The bucket exists with these properties.", headers=COORDINATOR_HEADER
            ),
            201: ResponseSpec(description="The bucket was created.", headers=COORDINATOR_HEADER),
        },
        errors=(TooManyBuckets, BucketExists, ResultReplaced, SettingsFull),
        unmanaged="Only a public bucket needs the header, which depends on the body.",
    )
    async def put_bucket(
        self, request: Request, bucket: str, body: api.BucketChangeJson
    ) -> Reply[api.ChangedBucketJson]:
        editor = BucketEditor(self.coordinator, request, decode_bucket(bucket))
        if body.public:
            require_manage_header(request)
        node, stored_bucket, is_new = await editor.put(body)
        if not is_new and request.path.endswith(b"/"):
            require_manage_header(request)  # This is where the upload of a file `..` arrives.
        content = _changed_bucket_json(request, stored_bucket)
        return Reply(content, _coordinator_headers(node), status=201 if is_new else 200)

    @serve(app, api.change_bucket, _read_properties)
    @describe(
        "Buckets",
        needs="configure",
        balancing="repeat",
        headers=IDEMPOTENCY_HEADER,
        responses={200: ResponseSpec(headers=COORDINATOR_HEADER)},
        errors=(OperationRefused("missed_writes", ""), ResultReplaced, SettingsFull),
        unmanaged="No request for a file has this method.",
    )
    async def change_bucket(
        self, request: Request, bucket: str, body: api.BucketChangeJson
    ) -> Reply[api.ChangedBucketJson]:
        editor = BucketEditor(self.coordinator, request, decode_bucket(bucket))
        stored_bucket = await editor.change_properties(body)
        content = _changed_bucket_json(request, stored_bucket)
        return Reply(content, _coordinator_headers(self.coordinator.name))

    @serve(app, api.get_bucket)
    @describe("Buckets", needs="see bucket", balancing="repeat")
    async def get_bucket(self, request: Request, bucket: str) -> api.CountedBucketJson:
        name = decode_bucket(bucket)
        stored_bucket = await self.coordinator.find_bucket(name)
        [description] = await self._describe_buckets(request, [stored_bucket])
        return description

    @serve(app, api.delete_bucket)
    @describe(
        "Buckets",
        needs="DeleteBucket",
        balancing="repeat",
        headers=IDEMPOTENCY_HEADER,
        responses={204: ResponseSpec(None, "The bucket was deleted.", COORDINATOR_HEADER)},
        errors=(ResultReplaced,),
    )
    async def delete_bucket(
        self, request: Request, bucket: str, query: api.BucketDeleteQuery
    ) -> HttpResponse:
        name = decode_bucket(bucket)
        recursive, purge = query.get("recursive", False), query.get("purge", False)
        await reject_bucket_options(request, name)
        if not (recursive or purge):
            raise BadRequest(
                "bad_parameter",
                f"Nothing was deleted. To delete the bucket {name!r} with all its files, add "
                "?recursive=true.",
            )
        node, _ = await self.coordinator.delete_bucket(
            name,
            purge=purge,
            attempt=read_idempotent_attempt(request),
            client_left=request.check_client_left,
        )
        return HttpResponse(204, _coordinator_headers(node))

    async def _describe_buckets(
        self, request: Request, buckets: list[Bucket]
    ) -> list[api.CountedBucketJson]:
        totals = await self.coordinator.totals.count(buckets)
        permissions = permissions_of(request)
        access = await permissions.describe_anonymous_access(buckets)
        return [
            _counted_bucket_json(
                bucket,
                totals.get(bucket.name),
                access.get(bucket.name) if permissions.can_see_anonymous_access(bucket) else UNSET,
            )
            for bucket in buckets
        ]


def _changed_bucket_json(request: Request, bucket: Bucket) -> api.ChangedBucketJson:
    content = api.ChangedBucketJson(*msgspec.structs.astuple(_bucket_json(bucket)))
    content.warnings = list(request.warnings) or UNSET
    return content


def _bucket_json(bucket: Bucket) -> api.BucketJson:
    properties = bucket.properties
    return api.BucketJson(
        name=bucket.name,
        created=timestamp(bucket.created_ms),
        n=properties.n,
        r=properties.r,
        w=properties.w,
        conflicts=properties.conflicts,
        quorum=properties.quorum,
        public=properties.public,
        max_bytes=properties.max_bytes,
        undeleted=True if bucket.data_generation else UNSET,
        migrating=True if properties.document(MIGRATION_RUN) else UNSET,
    )


def _counted_bucket_json(
    bucket: Bucket, total: BucketTotal | None, access: api.AnonymousAccess | UnsetType | None
) -> api.CountedBucketJson:
    counts = {} if total is None else attrs.asdict(total)
    description = api.CountedBucketJson(*msgspec.structs.astuple(_bucket_json(bucket)), **counts)
    description.anonymous_access = access
    return description


def _coordinator_headers(node: str) -> Headers:
    return [(b"X-Dynamo-Coordinator", encode_header_value(host_of(node)))]
