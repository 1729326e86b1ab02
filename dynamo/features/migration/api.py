"""The routes that `dynamo migrate` calls (`dynamo.features.migration.rules.protocol`)."""

from functools import partial

import attrs

from dynamo.errors import BucketExists, MigrationRunEnded, OperationRefused
from dynamo.features.access.keys import AccessKeyManager
from dynamo.features.encryption.service import Encryption
from dynamo.features.migration.buckets import NOT_EMPTY, BucketMigrations
from dynamo.features.migration.files import CopyWriter
from dynamo.features.migration.keys import compare_key
from dynamo.features.migration.rules import protocol, routes
from dynamo.features.record_transfer.routes import (
    check_name,
    describe_binary_response,
    describe_binary_route,
    encode_response,
    serve_binary,
)
from dynamo.features.record_transfer.rules.protocol import RecordOutcome
from dynamo.http.request import AuditNote, Request
from dynamo.http.route_description import FILE_WRITE, READ_ONLY, describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.model.names import check_bucket, check_key
from dynamo.rest.bucket_editor import BucketEditor
from dynamo.rest.serving import serve

_RESPONSES = describe_binary_response("migrate")
_describe_route = partial(describe_binary_route, "migrate", MigrationRunEnded)


@attrs.define(eq=False, repr=False)
class MigrationApi:
    """Every request can be retried on any node."""

    migrations: BucketMigrations
    encryption: Encryption
    keys: AccessKeyManager

    app = ApiRoutes()

    @serve(app, routes.list_migrations, encode=encode_response)
    @describe("Backups", balancing="repeat", responses=_RESPONSES)
    async def list_migrations(self, request: Request) -> list[protocol.TargetBucket]:
        return await self.migrations.list_buckets()

    @serve_binary(app, routes.begin_migration_run)
    @_describe_route(
        BucketExists,
        OperationRefused("bucket_not_empty", NOT_EMPTY),
        OperationRefused("other_source", "The migration began from another source."),
    )
    async def begin_migration_run(
        self, request: Request, body: protocol.RunToBegin
    ) -> protocol.BegunRun:
        if body.is_dry_run:
            request.audit_note = AuditNote(is_dry_run=True)
            return await self.migrations.begin_run(body)
        with self._make_editor(request, body.bucket).report_recovery():
            return await self.migrations.begin_run(body)

    @serve_binary(app, routes.store_migrated_versions)
    @_describe_route(unaudited=FILE_WRITE)
    async def store_migrated_versions(
        self, request: Request, body: protocol.VersionsToStore
    ) -> list[RecordOutcome]:
        for version in body.versions:
            check_name(version.key, version.version_id)
        writer = await self._open_writer(body)
        return await writer.store(body.versions, request.body)

    @serve_binary(app, routes.change_migrated_versions)
    @_describe_route(unaudited=FILE_WRITE)
    async def change_migrated_versions(
        self, request: Request, body: protocol.VersionsToChange
    ) -> list[RecordOutcome]:
        for version in body.versions:
            check_name(version.key, version.version_id)
        writer = await self._open_writer(body)
        return await writer.change(body.versions)

    @serve_binary(app, routes.begin_migration_upload)
    @_describe_route(unaudited=FILE_WRITE)
    async def begin_migration_upload(self, request: Request, body: protocol.UploadToBegin) -> str:
        uploads = (await self._open_writer(body)).uploads_of(check_key(body.key))
        return await uploads.begin(is_encrypted=body.is_encrypted)

    @serve_binary(app, routes.store_migration_segment)
    @_describe_route(unaudited=FILE_WRITE)
    async def store_migration_segment(
        self, request: Request, body: protocol.SegmentToStore
    ) -> None:
        uploads = (await self._open_writer(body)).uploads_of(check_key(body.key))
        await uploads.store_segment(body, request.body)

    @serve_binary(app, routes.abort_migration_upload)
    @_describe_route(unaudited=FILE_WRITE)
    async def abort_migration_upload(self, request: Request, body: protocol.UploadToRemove) -> None:
        uploads = (await self._open_writer(body)).uploads_of(check_key(body.key))
        await uploads.remove(body.upload_id)

    @serve_binary(app, routes.compare_migrated_key)
    @_describe_route(unaudited=READ_ONLY)
    async def compare_migrated_key(
        self, request: Request, body: protocol.KeyToCompare
    ) -> protocol.KeyComparison:
        self.migrations.require_support()
        return await compare_key(self.keys, body)

    @serve_binary(app, routes.finish_migration)
    @_describe_route(OperationRefused("settings_changed", "Another setting would stay behind."))
    async def finish_migration(self, request: Request, body: protocol.RunToFinish) -> None:
        with self._make_editor(request, body.bucket).report_recovery():
            await self.migrations.finish(body)

    @serve_binary(app, routes.abandon_migration)
    @_describe_route()
    async def abandon_migration(self, request: Request, body: protocol.MigrationToAbandon) -> None:
        with self._make_editor(request, body.bucket).report_recovery():
            await self.migrations.abandon(body.bucket)

    def _make_editor(self, request: Request, bucket: str) -> BucketEditor:
        return BucketEditor(self.migrations.coordinator, request, check_bucket(bucket))

    async def _open_writer(self, run: protocol.OfRun) -> CopyWriter:
        return await CopyWriter.open(self.migrations, self.encryption, run)
