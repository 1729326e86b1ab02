"""Deleted buckets whose data is retained, under `/v1/deleted-buckets`."""

import attrs

from dynamo.api import buckets as api
from dynamo.errors import BucketExists, ResultReplaced, SettingsFull, TooManyBuckets
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.site import ApiRoutes
from dynamo.kernel.coordinator.buckets.deleted_buckets import NoSuchDeletedBucket
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.model.names import decode_bucket
from dynamo.rest.bucket_body import reject_bucket_options
from dynamo.rest.parameters import IDEMPOTENCY_HEADER, read_idempotent_attempt
from dynamo.rest.serving import serve
from dynamo.text.timestamps import timestamp


@attrs.define(eq=False)
class DeletedBucketsApi:
    coordinator: Coordinator

    app = ApiRoutes()

    @serve(app, api.list_deleted_buckets)
    @describe("Buckets", needs="observe", balancing="repeat")
    async def list_deleted_buckets(self, request: Request) -> api.DeletedBucketsJson:
        deleted_buckets = []
        buckets = self.coordinator.buckets
        for deleted in await self.coordinator.deleted_buckets.list_restorable():
            total = (await self.coordinator.totals.count([deleted.bucket])).get(deleted.bucket.name)
            deleted_buckets.append(
                api.DeletedBucketJson(
                    name=deleted.bucket.name,
                    id=deleted.generation,
                    deleted=timestamp(wall_ms_of(deleted.stamp)),
                    expires=timestamp(deleted.until_ms),
                    objects=None if total is None else total.objects,
                    bytes=None if total is None else total.bytes,
                )
            )
        return api.DeletedBucketsJson(deleted_buckets, buckets.grace_s)

    @serve(app, api.undelete_bucket)
    @describe(
        "Buckets",
        needs="admin",
        balancing="once",
        headers=IDEMPOTENCY_HEADER,
        errors=(NoSuchDeletedBucket, BucketExists, ResultReplaced, TooManyBuckets, SettingsFull),
    )
    async def undelete_bucket(
        self, request: Request, bucket: str, query: api.DeletedBucketQuery
    ) -> None:
        await reject_bucket_options(request, decode_bucket(bucket))
        await self.coordinator.deleted_buckets.undelete(
            decode_bucket(bucket),
            query.get("id"),
            attempt=read_idempotent_attempt(request),
            client_left=request.check_client_left,
        )

    # This is not a DELETE, which a file name with `..` in it could reach by accident.
    @serve(app, api.purge_bucket)
    @describe("Buckets", needs="admin", balancing="once", errors=(NoSuchDeletedBucket,))
    async def purge_bucket(
        self, request: Request, bucket: str, query: api.DeletedBucketQuery
    ) -> None:
        await reject_bucket_options(request, decode_bucket(bucket))
        await self.coordinator.deleted_buckets.purge(
            decode_bucket(bucket), query.get("id"), client_left=request.check_client_left
        )
