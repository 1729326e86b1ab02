"""The routes that `dynamo backup` calls (`dynamo.features.backup.rules.protocol`)."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from functools import partial
from typing import cast

import attrs

from dynamo.errors import AccessDenied, MissingChunks, OperationRefused, TooLarge
from dynamo.features.backup.catalog import CatalogService
from dynamo.features.backup.rules import protocol, routes
from dynamo.features.backup.rules.manifest import Catalog, SavedBucket
from dynamo.features.feed.rules.changes import PositionExpired
from dynamo.features.record_transfer.export import CONTENT_MISSING, BucketExporter
from dynamo.features.record_transfer.ingest import RecordImporter
from dynamo.features.record_transfer.routes import (
    BINARY_BODY,
    BINARY_HEADERS,
    check_name,
    describe_binary_response,
    describe_binary_route,
    encode_response,
    require_permanent_key,
    serve_binary,
)
from dynamo.features.record_transfer.rules.protocol import (
    SEGMENT_BYTES,
    ContentWanted,
    ListedRecords,
    ListingWanted,
    OfBucket,
    Outcome,
    RecordOutcome,
    RecordsToRestore,
    RecordsWanted,
    SegmentToStore,
    SegmentUpload,
    UploadWanted,
)
from dynamo.features.record_transfer.rules.records import SavedRecord
from dynamo.http.request import AuditNote, Request
from dynamo.http.route_description import (
    FILE_WRITE,
    READ_ONLY,
    describe,
)
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.model.names import check_key
from dynamo.rest.bucket_editor import BucketEditor
from dynamo.rest.serving import serve

_RESPONSES = describe_binary_response("backup")
_describe_route = partial(describe_binary_route, "backup")


@attrs.define(eq=False, repr=False)
class BackupApi:
    """Backup and restore routes. Every request can be retried on any node."""

    catalog: CatalogService

    app = ApiRoutes()

    @serve(app, routes.read_catalog, first=require_permanent_key, encode=encode_response)
    @describe("Backups", balancing="slow", responses=_RESPONSES)
    async def read_catalog(self, request: Request) -> Catalog:
        return await self._export_catalog(request, None)

    @serve_binary(app, routes.read_catalog_changes)
    @describe("Backups", balancing="once", body=BINARY_BODY, responses=_RESPONSES)
    async def read_catalog_changes(self, request: Request, body: protocol.CatalogWanted) -> Catalog:
        return await self._export_catalog(request, body)

    async def _export_catalog(
        self, request: Request, params: protocol.CatalogWanted | None
    ) -> Catalog:
        request.audit_note = AuditNote(is_change=True)
        catalog = await self.catalog.read(params)
        if catalog.sealing_keys and request.access.kind != "admin" and not request.is_local():
            raise AccessDenied(
                "access_denied",
                "This node requires no admin token, so it exports the cluster's keys only to "
                "clients on its own machine. Run the command there, or set `access: keys`.",
            )
        return catalog

    @serve_binary(app, routes.list_changed_files)
    @_describe_route(PositionExpired, unaudited=READ_ONLY)
    async def list_changed_files(
        self, request: Request, body: protocol.ChangesWanted
    ) -> protocol.ChangedFiles:
        bucket = await self.catalog.find_bucket(body)
        page = await self.catalog.feed.read(bucket.name, body.position or None, with_minor=True)
        keys = [change.key for change in page.changes]
        return protocol.ChangedFiles(keys, page.next, page.has_more, page.is_complete)

    @serve_binary(app, routes.list_records)
    @_describe_route(unaudited=READ_ONLY)
    async def list_records(self, request: Request, body: ListingWanted) -> ListedRecords:
        source = await self._open_source(body)
        return await source.list_records(body.after, body.until)

    @serve_binary(app, routes.read_records)
    @_describe_route(unaudited=READ_ONLY)
    async def read_records(self, request: Request, body: RecordsWanted) -> list[SavedRecord]:
        for name in body.names:
            check_name(*name)
        source = await self._open_source(body)
        return await source.read_records(body.names)

    @serve_binary(app, routes.read_content)
    @_describe_route(
        OperationRefused("replaced", "The version no longer exists."),
        OperationRefused("missing", CONTENT_MISSING),
        unaudited=READ_ONLY,
    )
    async def read_content(self, request: Request, body: ContentWanted) -> None:
        check_name(body.key, body.version_id)
        source = await self._open_source(body)
        length_header = (b"Content-Length", b"%d" % (body.stop - body.start))
        try:
            async with aclosing(cast("AsyncGenerator[bytes]", await source.stream(body))) as pieces:
                async for piece in pieces:
                    if not request.startedWriting:
                        request.begin(200, [*BINARY_HEADERS, length_header])
                    await request.send(piece)
        except MissingChunks:
            raise OperationRefused("missing", CONTENT_MISSING) from None

    @serve_binary(app, routes.verify_content)
    @_describe_route(
        OperationRefused("replaced", "The version no longer exists."), unaudited=READ_ONLY
    )
    async def verify_content(self, request: Request, body: ContentWanted) -> bool:
        check_name(body.key, body.version_id)
        if body.stop - body.start > SEGMENT_BYTES:
            raise TooLarge("range", SEGMENT_BYTES)
        source = await self._open_source(body)
        return await source.is_readable(body)

    @serve_binary(app, routes.restore_entries)
    @_describe_route(
        OperationRefused("settings_changed", "The access settings changed during the restore.")
    )
    async def restore_entries(
        self, request: Request, body: protocol.EntriesToRestore
    ) -> list[Outcome]:
        self.catalog.coordinator.replicas.require_joined()
        return await self.catalog.restore_entries(body)

    @serve_binary(app, routes.begin_bucket)
    @_describe_route(
        OperationRefused("other_bucket", "The cluster has another bucket of this name.")
    )
    async def begin_bucket(self, request: Request, body: protocol.BucketToRestore) -> SavedBucket:
        self.catalog.coordinator.replicas.require_joined()
        with BucketEditor(self.catalog.coordinator, request, body.saved.name).report_recovery():
            return await self.catalog.begin_bucket(body)

    @serve_binary(app, routes.restore_records)
    @_describe_route(unaudited=FILE_WRITE)
    async def restore_records(
        self, request: Request, body: RecordsToRestore
    ) -> list[RecordOutcome]:
        for record in body.records:
            check_name(record.key, record.version_id)
        target = await self._open_target(body)
        return await target.restore(body, request.body)

    @serve_binary(app, routes.find_upload)
    @_describe_route(unaudited=FILE_WRITE)
    async def find_upload(self, request: Request, body: UploadWanted) -> SegmentUpload:
        check_key(body.key)
        target = await self._open_target(body)
        return await target.find_upload(body)

    @serve_binary(app, routes.store_segment)
    @_describe_route(unaudited=FILE_WRITE)
    async def store_segment(self, request: Request, body: SegmentToStore) -> None:
        check_key(body.key)
        target = await self._open_target(body)
        await target.store_segment(body, request.body)

    @serve_binary(app, routes.finish_bucket)
    @_describe_route()
    async def finish_bucket(self, request: Request, body: protocol.BucketToFinish) -> None:
        bucket = await self.catalog.find_bucket(body)
        with BucketEditor(self.catalog.coordinator, request, bucket.name).report_recovery():
            await self.catalog.finish_bucket(body)

    async def _open_source(self, params: OfBucket) -> BucketExporter:
        return BucketExporter(self.catalog.coordinator, await self.catalog.find_bucket(params))

    async def _open_target(self, params: OfBucket) -> RecordImporter:
        self.catalog.coordinator.replicas.require_joined()
        return RecordImporter(self.catalog.coordinator, await self.catalog.find_bucket(params))
