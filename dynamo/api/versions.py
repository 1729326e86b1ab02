"""Old versions, deleted files and their restore."""

from typing import Annotated, Literal, Required, TypedDict

import msgspec
from msgspec import UNSET, Meta, UnsetType

from .copies import Remark
from .fields import NextPage, PageLimit, Prefix, Timestamp
from .locks import ListedLocks
from .model import Author
from .route import Body, route

Versioning = Literal["off", "on", "paused"]

DELETED_SCAN_MAX = 100_000_000
"""The default and maximum number of versions that one request searches for deleted files."""

Outcome = Literal["restored", "deleted", "unchanged", "newer", "failed"]


class VersionJson(msgspec.Struct, kw_only=True):
    id: str
    modified: Timestamp
    latest: bool
    deleted: bool
    """True for a delete marker, which has no size and no ETag."""

    size: int | None
    etag: str | None
    author: Author | None
    """Who wrote the version, or None if unknown."""

    locks: ListedLocks | msgspec.UnsetType = msgspec.UNSET
    """Only in a bucket with object lock, and for a version with content."""


class VersionPageJson(msgspec.Struct):
    """Versions of a file, the newest first."""

    versioning: Versioning
    versions: list[VersionJson]
    next: str | None
    """The `start_after` for the next page, None on the last one."""


class ListedVersionJson(VersionJson, kw_only=True):
    key: str


class BucketVersionPage(msgspec.Struct):
    """Versions by the name of their file, the newest first for each."""

    versions: list[ListedVersionJson]
    next: str | None
    """The `start_after` for the next page, None on the last one."""


class DeletedFile(msgspec.Struct):
    key: str
    deleted: Timestamp
    author: Author | None


class DeletedPageJson(msgspec.Struct):
    """Deleted files and folders that can be restored."""

    versioning: Versioning
    objects: list[DeletedFile]
    prefixes: list[str]
    next: str | None
    """The `start_after` for the next page, None on the last one."""


class RestoredFile(msgspec.Struct):
    """The outcome of a restore for one file."""

    key: str
    outcome: Outcome
    """`newer` means that the file did not exist at the restore point, and was left unchanged."""

    changed: Timestamp | UnsetType = UNSET
    """When the file was last modified before the restore."""

    source: str | UnsetType = msgspec.field(default=UNSET, name="from")
    """The id of the version that is restored."""

    id: str | UnsetType = UNSET
    """The id of the new version."""

    code: str | UnsetType = UNSET
    """Why the file was not restored: `not_kept`, `maybe_not_kept`, or an error code."""

    detail: str | UnsetType = UNSET
    remarks: list[Remark] = []


class RestoreJson(Body):
    key: str | None = None
    """The file to restore."""

    prefix: str | None = None
    """Restore all files with this prefix. An alternative to `key`."""

    version: str | None = None
    """The ID of the version of `key` to restore."""

    as_of: str | None = None
    """The point in time to restore to, such as `2026-12-24T18:00:00Z`. A whole second includes all
    writes in that second. Without `as_of` and `version`, deleted files are restored."""

    delete_newer: bool = False
    """True to add delete markers to files that are known not to have existed at `as_of`."""

    dry_run: bool = False
    """True to report the changes without making them."""

    start_after: str = ""
    """The `next` value of the previous response."""


class RestoredJson(msgspec.Struct):
    """One page of restore results."""

    files: list[RestoredFile]
    next: str | None
    """The `start_after` for the next request, None after the last one."""

    as_of: Timestamp | None
    """The restore point, as parsed."""

    whole_since: Timestamp | None
    """Files deleted before this time may be missing from the version history. None unless `as_of`
    is earlier."""

    kept_days: int | None
    """Days until a lifecycle rule may expire the versions that this restore made noncurrent."""


class VersionsQuery(NextPage, PageLimit):
    pass


class AllVersionsQuery(Prefix, VersionsQuery):
    pass


class _DeletedScan(TypedDict, total=False):
    prefix: str
    """The folder, such as `photos/`."""

    scan_limit: Annotated[int, Meta(extra={"maximum": DELETED_SCAN_MAX})]
    """End the page after about this many versions, even if it is empty."""


class DeletedQuery(_DeletedScan, NextPage):
    pass


class VersionDeleteQuery(TypedDict, total=False):
    version: Required[str]
    """The id of a version, a delete marker or a sibling."""

    bypass_governance: bool
    """Ignore a GOVERNANCE retention. Requires `s3:BypassGovernanceRetention`."""

    only_if_old: bool
    """Fail with 412 unless the file has a newer version."""


@route(
    "DELETE",
    "/v1/buckets/<bucket>/versions/<rest:key>",
    "The version was deleted, or did not exist.",
)
def delete_version(bucket: str, key: str, query: VersionDeleteQuery) -> None:
    """Delete one version permanently. If it is the newest, the one before becomes current.

    The version `null` includes all siblings. If one sibling is deleted, others may get new ids.
    """


@route("POST", "/v1/buckets/<bucket>/restore")
def restore(bucket: str, body: RestoreJson) -> RestoredJson:
    """Restore deleted files or earlier versions.

    A restore only adds versions, and is safe to repeat. A large prefix takes several requests.
    """


@route("GET", "/v1/buckets/<bucket>/versions/<rest:key>")
def list_versions(bucket: str, key: str, query: VersionsQuery) -> VersionPageJson:
    """List the versions of a file."""


@route("GET", "/v1/buckets/<bucket>/versions")
def list_all_versions(bucket: str, query: AllVersionsQuery) -> BucketVersionPage:
    """List the versions of all files under a prefix."""


@route("GET", "/v1/buckets/<bucket>/deleted")
def list_deleted(bucket: str, query: DeletedQuery) -> DeletedPageJson:
    """List the deleted files and folders in one folder."""
