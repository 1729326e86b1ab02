"""REST routes that list versions and deleted files. Both require `s3:ListBucketVersions`."""

from __future__ import annotations

from typing import Any, Literal

import attrs
import msgspec

from dynamo.errors import BadRequest, NoSuchFile
from dynamo.features.versioning.listing import list_file_versions
from dynamo.features.versioning.rules.file_versions import FileVersion, versioning_of
from dynamo.features.versioning.rules.history import written_ms
from dynamo.http.errors import Answer, json_answer
from dynamo.http.request import Request
from dynamo.http.route_description import Named, about, describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import STRICT
from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.formats.authors import Author, author_of
from dynamo.kernel.model.formats.versions import is_id
from dynamo.kernel.model.names import check_bucket, check_key, decode_path
from dynamo.rest.parameters import PAGE_LIMIT, Moment, read_count, read_query
from dynamo.text.timestamps import timestamp

Versioning = Literal["off", "on", "paused"]

PAGE = 1000
SCAN_MAX = 100_000_000
"""The default and maximum number of versions that one request searches for deleted files."""

_STATES: dict[str, Versioning] = {"": "off", "Enabled": "on", "Suspended": "paused"}
_NEXT_PAGE: Named = {"start_after": about(str, "The `next` value of the previous page.")}
_OF_VERSIONS: Named = {**_NEXT_PAGE, **PAGE_LIMIT}
_OF_DELETED: Named = {
    "prefix": about(str, "The folder, such as `photos/`."),
    "scan_limit": about(int, "End the page after about this many versions, even if it is empty."),
    **_NEXT_PAGE,
}


class _Version(msgspec.Struct):
    id: str
    modified: Moment
    latest: bool
    deleted: bool
    """True for a delete marker, which has no size and no ETag."""

    size: int | None
    etag: str | None
    author: Author | None
    """Who wrote the version, or None if unknown."""


class _VersionPage(msgspec.Struct):
    """Versions of a file, the newest first."""

    versioning: Versioning
    versions: list[_Version]
    next: str | None
    """The `start_after` for the next page, None on the last one."""


class _DeletedFile(msgspec.Struct):
    key: str
    deleted: Moment
    author: Author | None


class _DeletedPage(msgspec.Struct):
    """Deleted files and folders that can be restored."""

    versioning: Versioning
    objects: list[_DeletedFile]
    prefixes: list[str]
    next: str | None
    """The `start_after` for the next page, None on the last one."""


@attrs.define(eq=False)
class VersionsApi:
    coordinator: Coordinator

    app = ApiRoutes()

    @app.route("/v1/buckets/<bucket>/versions/<rest:key>", methods=["GET"])
    @describe(
        "Versions",
        needs="ListBucketVersions",
        query=_OF_VERSIONS,
        answers={200: _VersionPage},
        errors=(NoSuchFile,),
    )
    async def list_versions(self, request: Request, bucket: str, key: str) -> Answer:
        """List the versions of a file."""
        name = bucket_name(bucket)
        path = check_key(decode_path(key.encode()))
        given = read_query(request, _OF_VERSIONS)
        after = given.get("start_after", "")
        if after and not is_id(after):
            raise BadRequest("bad_parameter", "start_after must be the id of a version.")
        found = await self.coordinator.find_bucket(name)
        limit = min(read_count("limit", given.get("limit", str(PAGE)), 10**9), PAGE)
        page = await list_file_versions(
            self.coordinator,
            name,
            prefix=path,
            delimiter="",
            start_after=(path if after else "", after),
            limit=limit + 1,
            options=STRICT,
        )
        own = [each for each in page.versions if each.key == path]
        if not own and not after:
            raise NoSuchFile(name, path)
        content = _VersionPage(
            versioning=versioning_word(found.properties),
            versions=[_version_json(each) for each in own[:limit]],
            next=own[limit - 1].id if len(own) > limit else None,
        )
        return json_answer(content)

    @app.route("/v1/buckets/<bucket>/deleted", methods=["GET"])
    @describe(
        "Versions", needs="ListBucketVersions", query=_OF_DELETED, answers={200: _DeletedPage}
    )
    async def list_deleted(self, request: Request, bucket: str) -> Answer:
        """List the deleted files and folders in one folder."""
        name = bucket_name(bucket)
        given = read_query(request, _OF_DELETED)
        prefix = given.get("prefix", "")
        after = given.get("start_after", "")
        scan_limit = read_count("scan_limit", given.get("scan_limit", str(SCAN_MAX)), SCAN_MAX)
        found = await self.coordinator.find_bucket(name)
        state = versioning_word(found.properties)
        if state == "off":
            return json_answer(_DeletedPage(state, [], [], None))
        clock = self.coordinator.clock
        # Live versions cannot be skipped, so only a cursor lets a retry get further.
        deadline = clock.seconds() + self.coordinator.buckets.defaults.timeout
        for _ in range(0, scan_limit, PAGE):
            page = await self._find_deleted(name, state, prefix, after)
            if page.objects or page.prefixes or page.next is None or clock.seconds() > deadline:
                break
            after = page.next
        return json_answer(page)

    async def _find_deleted(
        self, name: str, state: Versioning, prefix: str, after: str
    ) -> _DeletedPage:
        """Return the deleted files and folders among the next `PAGE` versions."""
        asked: dict[str, Any] = {"prefix": prefix, "delimiter": "/", "options": STRICT}
        page = await list_file_versions(
            self.coordinator, name, start_after=(after, ""), limit=PAGE, **asked
        )
        gone = list(page.prefixes)
        if gone:
            # Every live file has a version, so this listing covers at least the same key range.
            live = await self.coordinator.list(name, start_after=after, limit=PAGE, **asked)
            gone = sorted(set(gone) - set(live.prefixes))
        last = "" if page.next is None else page.next[0]
        # Omit files whose versions have all expired, leaving only a delete marker.
        kept = {last} | {each.key for each in page.versions if not each.is_delete_marker}
        objects = [
            _DeletedFile(each.key, timestamp(written_ms(each)), author_of(each.version))
            for each in page.versions
            if each.is_latest and each.is_delete_marker and each.key in kept
        ]
        return _DeletedPage(state, objects, gone, last or None)


def bucket_name(encoded: str) -> str:
    return check_bucket(decode_path(encoded.encode()))


def versioning_word(properties: BucketProperties) -> Versioning:
    return _STATES[versioning_of(properties)]


def _version_json(found: FileVersion) -> _Version:
    has_content = found.version.is_readable and not found.is_delete_marker
    return _Version(
        id=found.id,
        modified=timestamp(written_ms(found)),
        latest=found.is_latest,
        deleted=found.is_delete_marker,
        size=found.version.size if has_content else None,
        etag=found.version.etag if has_content else None,
        author=author_of(found.version),
    )
