"""Buckets and their properties under `/v1`.

HTTP libraries shorten `/v1/buckets/BUCKET/objects/..` to the bucket's own path. So whatever harms a
bucket needs something that no request for a file has: the method PATCH, or a parameter.
"""

from typing import Literal

import attrs
import msgspec
from msgspec import UNSET, UnsetType

from dynamo.errors import (
    BadRequest,
    BucketExists,
    OperationRefused,
    ResultReplaced,
    SettingsFull,
    TooManyBuckets,
)
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.manage_header import MANAGE_PARAMETER, require_manage_header
from dynamo.http.request import Request
from dynamo.http.route_description import ParameterTypes, ResponseSpec, describe, documented
from dynamo.http.site import ApiRoutes
from dynamo.kernel.coordinator.buckets.bucket_totals import BucketTotal
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.hosts import host_of
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.migration import MIGRATION_RUN
from dynamo.kernel.model.names import decode_bucket
from dynamo.rest.anonymous_access import AnonymousAccess
from dynamo.rest.bucket_body import reject_bucket_options
from dynamo.rest.bucket_editor import BucketEditor
from dynamo.rest.bucket_properties import BucketChangeJson
from dynamo.rest.json_body import read_json
from dynamo.rest.object_response import COORDINATOR_HEADER, Headers, encode_header_value
from dynamo.rest.parameters import (
    IDEMPOTENCY_HEADER,
    NO_PARAMETERS,
    Timestamp,
    read_flag,
    read_idempotent_attempt,
    read_query,
)
from dynamo.rest.permissions import permissions_of
from dynamo.text.setting_changes import ChangeWarning
from dynamo.text.timestamps import timestamp

_DELETE_OPTIONS: ParameterTypes = {
    "recursive": documented(bool, "Delete the bucket with its files. It or `purge` must be true."),
    "purge": documented(bool, "Also free the data immediately, so that it cannot be restored."),
}


class _BucketJson(msgspec.Struct):
    """A bucket. A property that is null has the cluster's default."""

    name: str
    created: Timestamp
    n: int | None
    r: int | Literal["quorum"] | None
    w: int | Literal["quorum"] | None
    conflicts: Literal["siblings", "latest"]
    quorum: Literal["sloppy", "strict"] | None
    public: Literal["read", "list"] | None
    max_bytes: int | None
    undeleted: bool | UnsetType = UNSET
    """Present if the bucket was undeleted."""

    migrating: bool | UnsetType = UNSET
    """Present while the bucket's files are read-only, because its migration is unfinished."""


class _ChangedBucketJson(_BucketJson):
    """A bucket after a change."""

    warnings: list[ChangeWarning] | UnsetType = UNSET


class _CountedBucketJson(_BucketJson):
    """A bucket with its file count and total size, which are null if unknown."""

    objects: int | None = None
    bytes: int | None = None
    exact: bool | None = None
    """False if the counts are estimates, because replicas were missing or being transferred."""

    versions: int | UnsetType = UNSET
    """The number of versions and delete markers. Present only with versioning."""

    anonymous_access: AnonymousAccess | UnsetType | None = None
    """Null if access control is off, so that everybody may do everything. Absent if a Deny hides
    the bucket's policy or its status from the client."""


class _BucketsJson(msgspec.Struct):
    """The buckets that the client may see."""

    buckets: list[_CountedBucketJson]

    partial: bool
    """True if there are others, which the client may not see."""


@attrs.define(eq=False)
class BucketsApi:
    coordinator: Coordinator

    app = ApiRoutes()

    @app.route("/v1/buckets", methods=["GET"])
    @describe("Buckets", needs="any key", balancing="repeat", responses={200: _BucketsJson})
    async def list_buckets(self, request: Request) -> HttpResponse:
        """List the buckets. The admin and observers see all of them."""
        read_query(request, NO_PARAMETERS)
        is_observer = request.access.is_observer
        all_buckets = await self.coordinator.list_buckets()
        buckets = [
            bucket
            for bucket in all_buckets
            if is_observer or permissions_of(request).can_see_bucket(bucket)
        ]
        descriptions = await self._describe_buckets(request, buckets)
        return json_response(_BucketsJson(descriptions, partial=len(buckets) < len(all_buckets)))

    @app.route("/v1/buckets/<bucket>", methods=["PUT"])
    @describe(
        "Buckets",
        needs="make bucket",
        balancing="repeat",
        headers={**IDEMPOTENCY_HEADER, **MANAGE_PARAMETER},
        body=BucketChangeJson,
        responses={
            200: ResponseSpec(
                _ChangedBucketJson, "The bucket exists with these properties.", COORDINATOR_HEADER
            ),
            201: ResponseSpec(_ChangedBucketJson, "The bucket was created.", COORDINATOR_HEADER),
        },
        errors=(TooManyBuckets, BucketExists, ResultReplaced, SettingsFull),
        unmanaged="Only a public bucket needs the header, which depends on the body.",
    )
    async def put_bucket(self, request: Request, bucket: str) -> HttpResponse:
        """Create a bucket, or confirm that it exists with the given properties.

        Only a public bucket needs the header `Dynamo-Manage`.
        """
        editor = BucketEditor(self.coordinator, request, decode_bucket(bucket))
        properties = await _read_properties(request)
        if properties.public:
            require_manage_header(request)
        node, stored_bucket, is_new = await editor.put(properties)
        if not is_new and request.path.endswith(b"/"):
            require_manage_header(request)  # This is where the upload of a file `..` arrives.
        content = _changed_bucket_json(request, stored_bucket)
        return json_response(content, 201 if is_new else 200, _coordinator_headers(node))

    @app.route("/v1/buckets/<bucket>", methods=["PATCH"])
    @describe(
        "Buckets",
        needs="configure",
        balancing="repeat",
        headers=IDEMPOTENCY_HEADER,
        body=BucketChangeJson,
        responses={200: ResponseSpec(_ChangedBucketJson, headers=COORDINATOR_HEADER)},
        errors=(OperationRefused("missed_writes", ""), ResultReplaced, SettingsFull),
        unmanaged="No request for a file has this method.",
    )
    async def change_bucket(self, request: Request, bucket: str) -> HttpResponse:
        """Change the given properties of a bucket."""
        editor = BucketEditor(self.coordinator, request, decode_bucket(bucket))
        stored_bucket = await editor.change_properties(await _read_properties(request))
        content = _changed_bucket_json(request, stored_bucket)
        return json_response(content, 200, _coordinator_headers(self.coordinator.name))

    @app.route("/v1/buckets/<bucket>", methods=["GET"])
    @describe(
        "Buckets", needs="see bucket", balancing="repeat", responses={200: _CountedBucketJson}
    )
    async def get_bucket(self, request: Request, bucket: str) -> HttpResponse:
        """Get the properties and the size of a bucket."""
        name = decode_bucket(bucket)
        read_query(request, NO_PARAMETERS)
        stored_bucket = await self.coordinator.find_bucket(name)
        [description] = await self._describe_buckets(request, [stored_bucket])
        return json_response(description)

    @app.route("/v1/buckets/<bucket>", methods=["DELETE"])
    @describe(
        "Buckets",
        needs="DeleteBucket",
        balancing="repeat",
        query=_DELETE_OPTIONS,
        headers=IDEMPOTENCY_HEADER,
        responses={204: ResponseSpec(None, "The bucket was deleted.", COORDINATOR_HEADER)},
        errors=(ResultReplaced,),
    )
    async def delete_bucket(self, request: Request, bucket: str) -> HttpResponse:
        """Delete a bucket with all its files. It can be restored during the grace period."""
        name = decode_bucket(bucket)
        params = read_query(request, _DELETE_OPTIONS)
        recursive, purge = read_flag(params, "recursive"), read_flag(params, "purge")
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
    ) -> list[_CountedBucketJson]:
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


async def _read_properties(request: Request) -> BucketChangeJson:
    return await read_json(
        request, BucketChangeJson, code="bad_properties", label="bucket's properties"
    )


def _changed_bucket_json(request: Request, bucket: Bucket) -> _ChangedBucketJson:
    content = _ChangedBucketJson(*msgspec.structs.astuple(_bucket_json(bucket)))
    content.warnings = list(request.warnings) or UNSET
    return content


def _bucket_json(bucket: Bucket) -> _BucketJson:
    properties = bucket.properties
    return _BucketJson(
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
    bucket: Bucket, total: BucketTotal | None, access: AnonymousAccess | UnsetType | None
) -> _CountedBucketJson:
    counts = {} if total is None else attrs.asdict(total)
    description = _CountedBucketJson(*msgspec.structs.astuple(_bucket_json(bucket)), **counts)
    description.anonymous_access = access
    return description


def _coordinator_headers(node: str) -> Headers:
    return [(b"X-Dynamo-Coordinator", encode_header_value(host_of(node)))]
