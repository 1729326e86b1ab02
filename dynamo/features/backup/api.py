"""The routes that `dynamo backup` calls (`dynamo.features.backup.rules.protocol`)."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from functools import partial
from typing import cast

import attrs

from dynamo.errors import (
    AccessDenied,
    MissingChunks,
    OperationRefused,
    TooLarge,
)
from dynamo.features.access.permissions import access_of
from dynamo.features.backup.catalog import CatalogService
from dynamo.features.backup.rules import protocol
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
    read_params,
)
from dynamo.features.record_transfer.rules.protocol import (
    SEGMENT_BYTES,
    ContentWanted,
    ListingWanted,
    OfBucket,
    RecordsToRestore,
    RecordsWanted,
    SegmentToStore,
    UploadWanted,
)
from dynamo.http.errors import HttpResponse
from dynamo.http.request import AuditNote, Request
from dynamo.http.route_description import (
    FILE_WRITE,
    READ_ONLY,
    describe,
)
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.model.names import check_key
from dynamo.rest.bucket_editor import BucketEditor
from dynamo.rest.parameters import NO_PARAMETERS, read_query

_RESPONSES = describe_binary_response("backup")
_describe_route = partial(describe_binary_route, "backup")


@attrs.define(eq=False, repr=False)
class BackupApi:
    """Backup and restore routes. Every request can be retried on any node."""

    catalog: CatalogService

    app = ApiRoutes()

    @app.route("/v1/backup/catalog", methods=["GET"])
    @describe("Backups", balancing="slow", responses=_RESPONSES)
    async def read_catalog(self, request: Request) -> HttpResponse:
        """Export all buckets, settings, access keys and permissions, including secrets."""
        access_of(request).require_permanent_key("back up or restore the cluster")
        read_query(request, NO_PARAMETERS)
        return await self._export_catalog(request, None)

    @app.route("/v1/backup/catalog", methods=["POST"])
    @describe("Backups", balancing="once", body=BINARY_BODY, responses=_RESPONSES)
    async def read_catalog_changes(self, request: Request) -> HttpResponse:
        """Export the same, but of the revocations only some that a backup lacks."""
        return await self._export_catalog(
            request, await read_params(request, protocol.CatalogWanted)
        )

    async def _export_catalog(
        self, request: Request, params: protocol.CatalogWanted | None
    ) -> HttpResponse:
        request.audit_note = AuditNote(is_change=True)
        catalog = await self.catalog.read(params)
        if catalog.sealing_keys and request.access.kind != "admin" and not request.is_local():
            raise AccessDenied(
                "access_denied",
                "This node requires no admin token, so it exports the cluster's keys only to "
                "clients on its own machine. Run the command there, or set `access: keys`.",
            )
        return encode_response(catalog)

    @app.route("/v1/backup/changes", methods=["POST"])
    @_describe_route(PositionExpired, unaudited=READ_ONLY)
    async def list_changed_files(self, request: Request) -> HttpResponse:
        """List the files whose content or metadata has changed."""
        params = await read_params(request, protocol.ChangesWanted)
        bucket = await self.catalog.find_bucket(params)
        page = await self.catalog.feed.read(bucket.name, params.position or None, with_minor=True)
        keys = [change.key for change in page.changes]
        return encode_response(
            protocol.ChangedFiles(keys, page.next, page.has_more, page.is_complete)
        )

    @app.route("/v1/backup/listing", methods=["POST"])
    @_describe_route(unaudited=READ_ONLY)
    async def list_records(self, request: Request) -> HttpResponse:
        """List files with all their versions and siblings."""
        params = await read_params(request, ListingWanted)
        source = await self._open_source(params)
        return encode_response(await source.list_records(params.after, params.until))

    @app.route("/v1/backup/records", methods=["POST"])
    @_describe_route(unaudited=READ_ONLY)
    async def read_records(self, request: Request) -> HttpResponse:
        """Read the content of small files, and the chunk digests of large ones."""
        params = await read_params(request, RecordsWanted)
        for name in params.names:
            check_name(*name)
        source = await self._open_source(params)
        return encode_response(await source.read_records(params.names))

    @app.route("/v1/backup/content", methods=["POST"])
    @_describe_route(
        OperationRefused("replaced", "The version no longer exists."),
        OperationRefused("missing", CONTENT_MISSING),
        unaudited=READ_ONLY,
    )
    async def read_content(self, request: Request) -> None:
        """Read a byte range of a large file as stored, without decrypting it."""
        params = await read_params(request, ContentWanted)
        check_name(params.key, params.version_id)
        source = await self._open_source(params)
        length_header = (b"Content-Length", b"%d" % (params.stop - params.start))
        try:
            async with aclosing(
                cast("AsyncGenerator[bytes]", await source.stream(params))
            ) as pieces:
                async for piece in pieces:
                    if not request.startedWriting:
                        request.begin(200, [*BINARY_HEADERS, length_header])
                    await request.send(piece)
        except MissingChunks:
            raise OperationRefused("missing", CONTENT_MISSING) from None

    @app.route("/v1/backup/verify", methods=["POST"])
    @_describe_route(
        OperationRefused("replaced", "The version no longer exists."), unaudited=READ_ONLY
    )
    async def verify_content(self, request: Request) -> HttpResponse:
        """Check that a byte range of a large file is readable, without sending it."""
        params = await read_params(request, ContentWanted)
        check_name(params.key, params.version_id)
        if params.stop - params.start > SEGMENT_BYTES:
            raise TooLarge("range", SEGMENT_BYTES)
        source = await self._open_source(params)
        return encode_response(await source.is_readable(params))

    @app.route("/v1/backup/entries", methods=["POST"])
    @_describe_route(
        OperationRefused("settings_changed", "The access settings changed during the restore.")
    )
    async def restore_entries(self, request: Request) -> HttpResponse:
        """Restore access keys, permissions, revocations and remotes."""
        params = await read_params(request, protocol.EntriesToRestore)
        self.catalog.coordinator.replicas.require_joined()
        return encode_response(await self.catalog.restore_entries(params))

    @app.route("/v1/backup/buckets", methods=["POST"])
    @_describe_route(
        OperationRefused("other_bucket", "The cluster has another bucket of this name.")
    )
    async def begin_bucket(self, request: Request) -> HttpResponse:
        """Create a bucket from a backup."""
        params = await read_params(request, protocol.BucketToRestore)
        self.catalog.coordinator.replicas.require_joined()
        with BucketEditor(self.catalog.coordinator, request, params.saved.name).report_recovery():
            return encode_response(await self.catalog.begin_bucket(params))

    @app.route("/v1/backup/files", methods=["POST"])
    @_describe_route(unaudited=FILE_WRITE)
    async def restore_records(self, request: Request) -> HttpResponse:
        """Restore files with their original timestamps and version ids."""
        params = await read_params(request, RecordsToRestore)
        for record in params.records:
            check_name(record.key, record.version_id)
        target = await self._open_target(params)
        return encode_response(await target.restore(params, request.body))

    @app.route("/v1/backup/uploads", methods=["POST"])
    @_describe_route(unaudited=FILE_WRITE)
    async def find_upload(self, request: Request) -> HttpResponse:
        """Start or resume the segmented restore of a very large file."""
        params = await read_params(request, UploadWanted)
        check_key(params.key)
        target = await self._open_target(params)
        return encode_response(await target.find_upload(params))

    @app.route("/v1/backup/segments", methods=["POST"])
    @_describe_route(unaudited=FILE_WRITE)
    async def store_segment(self, request: Request) -> HttpResponse:
        """Store a segment of a very large file."""
        params = await read_params(request, SegmentToStore)
        check_key(params.key)
        target = await self._open_target(params)
        await target.store_segment(params, request.body)
        return encode_response(None)

    @app.route("/v1/backup/finish", methods=["POST"])
    @_describe_route()
    async def finish_bucket(self, request: Request) -> HttpResponse:
        """Enable a restored bucket's lifecycle rules, webhooks and mirrors."""
        params = await read_params(request, protocol.BucketToFinish)
        bucket = await self.catalog.find_bucket(params)
        with BucketEditor(self.catalog.coordinator, request, bucket.name).report_recovery():
            await self.catalog.finish_bucket(params)
        return encode_response(None)

    async def _open_source(self, params: OfBucket) -> BucketExporter:
        return BucketExporter(self.catalog.coordinator, await self.catalog.find_bucket(params))

    async def _open_target(self, params: OfBucket) -> RecordImporter:
        self.catalog.coordinator.replicas.require_joined()
        return RecordImporter(self.catalog.coordinator, await self.catalog.find_bucket(params))
