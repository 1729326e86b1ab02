"""Deleted buckets whose data is retained, under `/v1/deleted-buckets`."""

import re

import attrs
import msgspec

from dynamo.errors import BadRequest, BucketExists, ResultReplaced, SettingsFull, TooManyBuckets
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import ParameterTypes, ResponseSpec, describe, documented
from dynamo.http.site import ApiRoutes
from dynamo.kernel.coordinator.buckets.deleted_buckets import NoSuchDeletedBucket
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.model.names import decode_bucket
from dynamo.rest.bucket_body import reject_bucket_options
from dynamo.rest.parameters import (
    IDEMPOTENCY_HEADER,
    NO_PARAMETERS,
    Timestamp,
    read_idempotent_attempt,
    read_query,
)
from dynamo.text.timestamps import timestamp

_ID_PARAMETER: ParameterTypes = {
    "id": documented(int, "Selects one of several deleted buckets with this name.", ge=1)
}


class _DeletedBucketJson(msgspec.Struct):
    """A deleted bucket that can be restored. Its size is an estimate, or null if unknown."""

    name: str
    id: int
    """Distinguishes deleted buckets with the same name."""

    deleted: Timestamp
    expires: Timestamp
    """The end of the grace period. A shortage of space ends it earlier."""

    objects: int | None
    bytes: int | None


class _DeletedBucketsJson(msgspec.Struct):
    """The deleted buckets, the latest deletion first."""

    buckets: list[_DeletedBucketJson]
    grace_seconds: float
    """How long a bucket is retained if it is deleted through this node now."""


@attrs.define(eq=False)
class DeletedBucketsApi:
    coordinator: Coordinator

    app = ApiRoutes()

    @app.route("/v1/deleted-buckets", methods=["GET"])
    @describe("Buckets", needs="observe", balancing="repeat", responses={200: _DeletedBucketsJson})
    async def list_deleted_buckets(self, request: Request) -> HttpResponse:
        """List the deleted buckets that can be restored."""
        read_query(request, NO_PARAMETERS)
        deleted_buckets = []
        buckets = self.coordinator.buckets
        for deleted in await self.coordinator.deleted_buckets.list_restorable():
            total = (await self.coordinator.totals.count([deleted.bucket])).get(deleted.bucket.name)
            deleted_buckets.append(
                _DeletedBucketJson(
                    name=deleted.bucket.name,
                    id=deleted.generation,
                    deleted=timestamp(wall_ms_of(deleted.stamp)),
                    expires=timestamp(deleted.until_ms),
                    objects=None if total is None else total.objects,
                    bytes=None if total is None else total.bytes,
                )
            )
        return json_response(_DeletedBucketsJson(deleted_buckets, buckets.grace_s))

    @app.route("/v1/deleted-buckets/<bucket>/undelete", methods=["POST"])
    @describe(
        "Buckets",
        needs="admin",
        balancing="once",
        query=_ID_PARAMETER,
        headers=IDEMPOTENCY_HEADER,
        responses={204: ResponseSpec(None, "The bucket exists again.")},
        errors=(NoSuchDeletedBucket, BucketExists, ResultReplaced, TooManyBuckets, SettingsFull),
    )
    async def undelete_bucket(self, request: Request, bucket: str) -> HttpResponse:
        """Restore a deleted bucket with its files and settings, by default the latest."""
        await reject_bucket_options(request, decode_bucket(bucket))
        await self.coordinator.deleted_buckets.undelete(
            decode_bucket(bucket),
            _read_id(request),
            attempt=read_idempotent_attempt(request),
            client_left=request.check_client_left,
        )
        return HttpResponse(204, [])

    # This is not a DELETE, which a file name with `..` in it could reach by accident.
    @app.route("/v1/deleted-buckets/<bucket>/purge", methods=["POST"])
    @describe(
        "Buckets",
        needs="admin",
        balancing="once",
        query=_ID_PARAMETER,
        responses={204: ResponseSpec(None, "The data is being freed.")},
        errors=(NoSuchDeletedBucket,),
    )
    async def purge_bucket(self, request: Request, bucket: str) -> HttpResponse:
        """Free the data of a deleted bucket permanently, by default of all with this name."""
        await reject_bucket_options(request, decode_bucket(bucket))
        await self.coordinator.deleted_buckets.purge(
            decode_bucket(bucket), _read_id(request), client_left=request.check_client_left
        )
        return HttpResponse(204, [])


def _read_id(request: Request) -> int | None:
    text = read_query(request, _ID_PARAMETER).get("id")
    if text is not None and not re.fullmatch("[1-9][0-9]{0,8}", text):
        raise BadRequest("bad_parameter", "id must be a number from GET /v1/deleted-buckets.")
    return None if text is None else int(text)
