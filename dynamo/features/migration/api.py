"""The routes that `dynamo migrate` calls (`dynamo.features.migration.rules.protocol`)."""

from functools import partial

import attrs

from dynamo.errors import BucketExists, MigrationRunEnded, OperationRefused
from dynamo.features.access.keys import AccessKeyManager
from dynamo.features.encryption.service import Encryption
from dynamo.features.migration.buckets import NOT_EMPTY, BucketMigrations
from dynamo.features.migration.files import CopyWriter
from dynamo.features.migration.keys import compare_key
from dynamo.features.migration.rules import protocol
from dynamo.features.record_transfer.routes import (
    check_name,
    describe_binary_response,
    describe_binary_route,
    encode_response,
    read_params,
)
from dynamo.http.errors import HttpResponse
from dynamo.http.request import AuditNote, Request
from dynamo.http.route_description import FILE_WRITE, READ_ONLY, describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.model.names import check_bucket, check_key
from dynamo.rest.bucket_editor import BucketEditor
from dynamo.rest.parameters import NO_PARAMETERS, read_query

_RESPONSES = describe_binary_response("migrate")
_describe_route = partial(describe_binary_route, "migrate", MigrationRunEnded)


@attrs.define(eq=False, repr=False)
class MigrationApi:
    """Every request can be retried on any node."""

    migrations: BucketMigrations
    encryption: Encryption
    keys: AccessKeyManager

    app = ApiRoutes()

    @app.route("/v1/migrations/buckets", methods=["GET"])
    @describe("Backups", balancing="repeat", responses=_RESPONSES)
    async def list_migrations(self, request: Request) -> HttpResponse:
        """List the buckets with the state of their migration."""
        read_query(request, NO_PARAMETERS)
        return encode_response(await self.migrations.list_buckets())

    @app.route("/v1/migrations/begin", methods=["POST"])
    @_describe_route(
        BucketExists,
        OperationRefused("bucket_not_empty", NOT_EMPTY),
        OperationRefused("other_source", "The migration began from another source."),
    )
    async def begin_migration_run(self, request: Request) -> HttpResponse:
        """Begin a run of a bucket's migration, which makes the bucket read-only for clients."""
        params = await read_params(request, protocol.RunToBegin)
        if params.is_dry_run:
            request.audit_note = AuditNote(is_dry_run=True)
            return encode_response(await self.migrations.begin_run(params))
        with self._make_editor(request, params.bucket).report_recovery():
            return encode_response(await self.migrations.begin_run(params))

    @app.route("/v1/migrations/files", methods=["POST"])
    @_describe_route(unaudited=FILE_WRITE)
    async def store_migrated_versions(self, request: Request) -> HttpResponse:
        """Store versions with the dates and ETags that they have in the source."""
        params = await read_params(request, protocol.VersionsToStore)
        for version in params.versions:
            check_name(version.key, version.version_id)
        writer = await self._open_writer(params)
        return encode_response(await writer.store(params.versions, request.body))

    @app.route("/v1/migrations/changes", methods=["POST"])
    @_describe_route(unaudited=FILE_WRITE)
    async def change_migrated_versions(self, request: Request) -> HttpResponse:
        """Change the tags and locks of copied versions, or remove them."""
        params = await read_params(request, protocol.VersionsToChange)
        for version in params.versions:
            check_name(version.key, version.version_id)
        writer = await self._open_writer(params)
        return encode_response(await writer.change(params.versions))

    @app.route("/v1/migrations/uploads", methods=["POST"])
    @_describe_route(unaudited=FILE_WRITE)
    async def begin_migration_upload(self, request: Request) -> HttpResponse:
        """Begin the upload of a large file in segments."""
        params = await read_params(request, protocol.UploadToBegin)
        uploads = (await self._open_writer(params)).uploads_of(check_key(params.key))
        return encode_response(await uploads.begin(is_encrypted=params.is_encrypted))

    @app.route("/v1/migrations/segments", methods=["POST"])
    @_describe_route(unaudited=FILE_WRITE)
    async def store_migration_segment(self, request: Request) -> HttpResponse:
        """Store a segment of a large file."""
        params = await read_params(request, protocol.SegmentToStore)
        uploads = (await self._open_writer(params)).uploads_of(check_key(params.key))
        await uploads.store_segment(params, request.body)
        return encode_response(None)

    @app.route("/v1/migrations/abort", methods=["POST"])
    @_describe_route(unaudited=FILE_WRITE)
    async def abort_migration_upload(self, request: Request) -> HttpResponse:
        """Remove the segments of a large file that has failed."""
        params = await read_params(request, protocol.UploadToRemove)
        uploads = (await self._open_writer(params)).uploads_of(check_key(params.key))
        await uploads.remove(params.upload_id)
        return encode_response(None)

    @app.route("/v1/migrations/keys", methods=["POST"])
    @_describe_route(unaudited=READ_ONLY)
    async def compare_migrated_key(self, request: Request) -> HttpResponse:
        """Compare an access key of the source with the key of the same id."""
        params = await read_params(request, protocol.KeyToCompare)
        self.migrations.require_support()
        return encode_response(await compare_key(self.keys, params))

    @app.route("/v1/migrations/finish", methods=["POST"])
    @_describe_route(OperationRefused("settings_changed", "Another setting would stay behind."))
    async def finish_migration(self, request: Request) -> HttpResponse:
        """End a bucket's migration for good, apply the postponed settings, and allow writes."""
        params = await read_params(request, protocol.RunToFinish)
        with self._make_editor(request, params.bucket).report_recovery():
            await self.migrations.finish(params)
        return encode_response(None)

    @app.route("/v1/migrations/abandon", methods=["POST"])
    @_describe_route()
    async def abandon_migration(self, request: Request) -> HttpResponse:
        """End a bucket's migration without the postponed settings, and allow writes."""
        params = await read_params(request, protocol.MigrationToAbandon)
        with self._make_editor(request, params.bucket).report_recovery():
            await self.migrations.abandon(params.bucket)
        return encode_response(None)

    def _make_editor(self, request: Request, bucket: str) -> BucketEditor:
        return BucketEditor(self.migrations.coordinator, request, check_bucket(bucket))

    async def _open_writer(self, run: protocol.OfRun) -> CopyWriter:
        return await CopyWriter.open(self.migrations, self.encryption, run)
