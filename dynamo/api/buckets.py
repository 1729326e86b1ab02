"""Buckets, their properties, and deleted buckets."""

from typing import Annotated, Literal, TypedDict

import msgspec
from msgspec import UNSET, Meta, UnsetType

from ..text.setting_changes import ChangeWarning
from ..text.values import SIZE
from .fields import ReplicaCountParam, Timestamp
from .route import ALWAYS_SENT, Body, expected, route

Extent = Literal["yes", "in_part", "conditional"]
_Bytes = Annotated[int, Meta(ge=0, le=2**63 - 1, description="a number of bytes"), SIZE]


class AnonymousAccess(msgspec.Struct, frozen=True):
    """What clients without a key may do, by the bucket's `public`, policy and ACL together."""

    activities: dict[str, Extent]
    """Those of `/v1/buckets/{bucket}/access` that may be allowed. `in_part` means for some names
    or actions."""

    summary: str
    """The same in a few words, such as `read; write under a condition`. Empty if there are none."""

    file_acls: bool
    """True if a single file can also be public through its own S3 ACL."""


class BucketChangeJson(Body):
    """Properties of a bucket. Null means the default. A change keeps those that it omits."""

    n: ReplicaCountParam | UnsetType | None = UNSET
    """The replication factor."""

    r: ReplicaCountParam | Literal["quorum"] | UnsetType | None = UNSET
    """The read quorum: replicas that must respond to a read."""

    w: ReplicaCountParam | Literal["quorum"] | UnsetType | None = UNSET
    """The write quorum: replicas that must acknowledge a write."""

    conflicts: Literal["siblings", "latest"] | UnsetType | None = UNSET
    """Conflict resolution: keep concurrent writes as `siblings`, or last-write-wins (`latest`)."""

    quorum: Literal["sloppy", "strict"] | UnsetType | None = UNSET
    """`strict` counts only the key's owners; `sloppy` also counts fallback nodes."""

    public: Literal["read", "list"] | UnsetType | None = UNSET
    """The permission granted to anonymous clients. `list` includes `read`."""

    max_bytes: _Bytes | UnsetType | None = UNSET
    """The bucket's quota in bytes."""

    dry_run: bool = False
    """True to get the response or the refusal, but change nothing."""


class BucketJson(msgspec.Struct):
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


class ChangedBucketJson(BucketJson):
    """A bucket after a change."""

    warnings: list[ChangeWarning] | UnsetType = UNSET


class CountedBucketJson(BucketJson):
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


class BucketsJson(msgspec.Struct):
    """The buckets that the client may see."""

    buckets: list[CountedBucketJson]

    partial: Annotated[bool, ALWAYS_SENT] | UnsetType = UNSET
    """True if there are others, which the client may not see."""


class DeletedBucketJson(msgspec.Struct):
    """A deleted bucket that can be restored. Its size is an estimate, or null if unknown."""

    name: str
    id: int
    """Distinguishes deleted buckets with the same name."""

    deleted: Timestamp
    expires: Timestamp
    """The end of the grace period. A shortage of space ends it earlier."""

    objects: int | None
    bytes: int | None


class DeletedBucketsJson(msgspec.Struct):
    """The deleted buckets, the latest deletion first."""

    buckets: list[DeletedBucketJson]
    grace_seconds: float
    """How long a bucket is retained if it is deleted through this node now."""


class BucketDeleteQuery(TypedDict, total=False):
    recursive: bool
    """Delete the bucket with its files. It or `purge` must be true."""

    purge: bool
    """Also free the data immediately, so that it cannot be restored."""


class DeletedBucketQuery(TypedDict, total=False):
    id: Annotated[int, Meta(ge=1), expected("a number from GET /v1/deleted-buckets")]
    """Selects one of several deleted buckets with this name."""


@route("GET", "/v1/buckets")
def list_buckets() -> BucketsJson:
    """List the buckets. The admin and observers see all of them."""


@route("PUT", "/v1/buckets/<bucket>")
def put_bucket(bucket: str, body: BucketChangeJson) -> ChangedBucketJson:
    """Create a bucket, or confirm that it exists with the given properties.

    Only a public bucket needs the header `Dynamo-Manage`.
    """


@route("PATCH", "/v1/buckets/<bucket>")
def change_bucket(bucket: str, body: BucketChangeJson) -> ChangedBucketJson:
    """Change the given properties of a bucket."""


@route("GET", "/v1/buckets/<bucket>")
def get_bucket(bucket: str) -> CountedBucketJson:
    """Get the properties and the size of a bucket."""


@route("DELETE", "/v1/buckets/<bucket>")
def delete_bucket(bucket: str, query: BucketDeleteQuery) -> None:
    """Delete a bucket with all its files. It can be restored during the grace period."""


@route("GET", "/v1/deleted-buckets")
def list_deleted_buckets() -> DeletedBucketsJson:
    """List the deleted buckets that can be restored."""


@route("POST", "/v1/deleted-buckets/<bucket>/undelete", "The bucket exists again.")
def undelete_bucket(bucket: str, query: DeletedBucketQuery) -> None:
    """Restore a deleted bucket with its files and settings, by default the latest."""


@route("POST", "/v1/deleted-buckets/<bucket>/purge", "The data is being freed.")
def purge_bucket(bucket: str, query: DeletedBucketQuery) -> None:
    """Free the data of a deleted bucket permanently, by default of all with this name."""
