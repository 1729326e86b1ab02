"""REST routes that list versions and deleted files. All require `s3:ListBucketVersions`."""

from collections.abc import Iterable
from typing import Any

import attrs
import msgspec

from dynamo.api import versions as api
from dynamo.errors import BadRequest, NoSuchFile
from dynamo.features.versioning.listing import list_file_versions
from dynamo.features.versioning.old_formats import VersionMarker, format_marker, list_dates
from dynamo.features.versioning.rules.file_versions import FileVersion
from dynamo.features.versioning.rules.history import written_ms
from dynamo.features.versioning.rules.states import versioning_state
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.coordinator.requests import STRICT
from dynamo.kernel.model.formats.authors import author_of
from dynamo.kernel.model.formats.versions import is_version_id, supports_object_lock
from dynamo.kernel.model.names import decode_bucket, decode_key
from dynamo.rest.listed_locks import LockViewer
from dynamo.rest.parameters import read_page_limit
from dynamo.rest.permissions import permissions_of
from dynamo.rest.serving import serve
from dynamo.text.timestamps import timestamp

PAGE_SIZE = 1000


@attrs.define(eq=False)
class VersionsApi:
    coordinator: Coordinator

    app = ApiRoutes()

    @serve(app, api.list_versions)
    @describe("Versions", needs="ListBucketVersions", balancing="repeat", errors=(NoSuchFile,))
    async def list_versions(
        self, request: Request, bucket: str, key: str, query: api.VersionsQuery
    ) -> api.VersionPageJson:
        name = decode_bucket(bucket)
        path = decode_key(key)
        marker = VersionMarker.parse(path, query.get("start_after", ""))
        start_after = marker.version_id
        if start_after and not is_version_id(start_after):
            raise BadRequest("bad_parameter", "start_after must be the id of a version.")
        bucket_info = await self.coordinator.find_bucket(name)
        limit = read_page_limit(query)
        page = await list_file_versions(
            self.coordinator,
            name,
            prefix=path,
            start_after=(path if start_after else "", start_after),
            limit=limit + 1,
            options=STRICT,
        )
        versions = [file_version for file_version in page.versions if file_version.key == path]
        if not versions and not start_after:
            raise NoSuchFile(name, path)
        dates_ms = list_dates(versions, marker)
        next_marker = None
        if len(versions) > limit:
            next_marker = format_marker(versions[limit - 1].id, versions[limit], dates_ms[limit])
        content = api.VersionPageJson(
            versioning=versioning_state(bucket_info.properties),
            versions=list(map(_version_json, versions[:limit], dates_ms, strict=False)),
            next=next_marker,
        )
        await self._add_locks(request, name, content.versions, versions)
        return content

    @serve(app, api.list_all_versions)
    @describe("Versions", needs="ListBucketVersions", balancing="repeat")
    async def list_all_versions(
        self, request: Request, bucket: str, query: api.AllVersionsQuery
    ) -> api.BucketVersionPage:
        start_after = query.get("start_after", "")
        version_marker, _, key = start_after.partition("/")
        marker = VersionMarker.parse(key, version_marker)
        if start_after and not (key and is_version_id(marker.version_id)):
            raise BadRequest("bad_parameter", "start_after must be the `next` of a page.")
        page = await list_file_versions(
            self.coordinator,
            decode_bucket(bucket),
            prefix=query.get("prefix", ""),
            start_after=(marker.key, marker.version_id),
            limit=read_page_limit(query),
            options=STRICT,
            bounded=True,
        )
        dates_ms = list_dates((*page.versions, *page.lookahead), marker)
        versions = [
            api.ListedVersionJson(
                key=file.key, **msgspec.structs.asdict(_version_json(file, date_ms))
            )
            for file, date_ms in zip(page.versions, dates_ms, strict=False)
        ]
        await self._add_locks(request, decode_bucket(bucket), versions, page.versions)
        next_marker = None
        if page.next is not None:
            key, version_id = page.next
            next_marker = f"{format_marker(version_id, page.lookahead[0], dates_ms[-1])}/{key}"
        return api.BucketVersionPage(versions, next_marker)

    @serve(app, api.list_deleted)
    @describe("Versions", needs="ListBucketVersions", balancing="repeat", lists_one_folder=True)
    async def list_deleted(
        self, request: Request, bucket: str, query: api.DeletedQuery
    ) -> api.DeletedPageJson:
        name = decode_bucket(bucket)
        prefix = query.get("prefix", "")
        start_after = query.get("start_after", "")
        scan_limit = query.get("scan_limit", api.DELETED_SCAN_MAX)
        bucket_info = await self.coordinator.find_bucket(name)
        state = versioning_state(bucket_info.properties)
        if state == "off":
            return api.DeletedPageJson(state, [], [], None)
        clock = self.coordinator.clock
        # Live versions cannot be skipped, so only a cursor lets a retry get further.
        deadline = clock.seconds() + self.coordinator.buckets.defaults.timeout
        for _ in range(0, scan_limit, PAGE_SIZE):
            page = await self._find_deleted(name, state, prefix, start_after)
            if page.objects or page.prefixes or page.next is None or clock.seconds() > deadline:
                break
            start_after = page.next
        return page

    async def _add_locks(
        self,
        request: Request,
        name: str,
        entries: Iterable[api.VersionJson],
        files: Iterable[FileVersion],
    ) -> None:
        if not supports_object_lock((await self.coordinator.find_bucket(name)).properties):
            return
        viewer = LockViewer(permissions_of(request), name, self.coordinator.wall_ms())
        for entry, file in zip(entries, files, strict=False):
            if entry.size is not None:
                entry.locks = viewer.describe(file.key, file.id, file.version.notes)

    async def _find_deleted(
        self, name: str, state: api.Versioning, prefix: str, start_after: str
    ) -> api.DeletedPageJson:
        """Return the deleted files and folders among the next `PAGE_SIZE` versions."""
        list_args: dict[str, Any] = {"prefix": prefix, "delimiter": "/", "options": STRICT}
        page = await list_file_versions(
            self.coordinator, name, start_after=(start_after, ""), limit=PAGE_SIZE, **list_args
        )
        deleted_prefixes = list(page.prefixes)
        if deleted_prefixes:
            # Every live file has a version, so this listing covers at least the same key range.
            live_page = await self.coordinator.list(
                name, start_after=start_after, limit=PAGE_SIZE, **list_args
            )
            deleted_prefixes = sorted(set(deleted_prefixes) - set(live_page.prefixes))
        next_key = "" if page.next is None else page.next[0]
        # Omit files whose versions have all expired, leaving only a delete marker.
        restorable_keys = {next_key} | {
            file.key for file in page.versions if not file.is_delete_marker
        }
        objects = [
            api.DeletedFile(file.key, timestamp(written_ms(file)), author_of(file.version))
            for file in page.versions
            if file.is_latest and file.is_delete_marker and file.key in restorable_keys
        ]
        return api.DeletedPageJson(state, objects, deleted_prefixes, next_key or None)


def _version_json(file_version: FileVersion, date_ms: int) -> api.VersionJson:
    has_content = file_version.version.is_readable and not file_version.is_delete_marker
    return api.VersionJson(
        id=file_version.id,
        modified=timestamp(date_ms or written_ms(file_version)),
        latest=file_version.is_latest,
        deleted=file_version.is_delete_marker,
        size=file_version.version.size if has_content else None,
        etag=file_version.version.etag if has_content else None,
        author=author_of(file_version.version),
    )
