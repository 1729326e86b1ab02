"""The routes that `dynamo backup` calls (`dynamo.features.backup.rules.protocol`)."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import TypeVar, cast

import attrs
import msgspec

from dynamo.errors import AccessDenied, BadRequest, MissingChunks, NoSuchBucket, Refused, TooLarge
from dynamo.features.access.permissions import access_of
from dynamo.features.backup.catalog import ClusterCatalog
from dynamo.features.backup.export import CONTENT_MISSING, BackupSource
from dynamo.features.backup.ingest import BodySection, RestoreTarget
from dynamo.features.backup.rules import protocol
from dynamo.features.feed.rules.changes import PositionExpired
from dynamo.http.errors import Answer
from dynamo.http.request import AuditNote, Request
from dynamo.http.route_description import Returned, RouteDescription, describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.model.formats.versions import is_id
from dynamo.kernel.model.names import check_key
from dynamo.rest.object_response import Binary
from dynamo.rest.parameters import NO_PARAMETERS, read_query

T = TypeVar("T")

_BYTES = {protocol.MEDIA_TYPE: Binary}
_HEADERS = [(b"Content-Type", protocol.MEDIA_TYPE.encode()), (b"Cache-Control", b"no-store")]
_ANSWERS = {200: Returned(_BYTES, "A binary response for `dynamo backup`.")}
_CHANGES = (protocol.EntriesToRestore, protocol.BucketToRestore, protocol.BucketToFinish)
"""Requests that change configuration, and are audited as changes."""


def _described(*errors: type[PositionExpired] | Refused) -> RouteDescription:
    return describe("Backups", body=_BYTES, answers=_ANSWERS, errors=(NoSuchBucket, *errors))


@attrs.define(eq=False)
class BackupApi:
    """Backup and restore routes. Every request can be retried on any node."""

    catalog: ClusterCatalog

    app = ApiRoutes()

    @app.route("/v1/backup/catalog", methods=["GET"])
    @describe("Backups", answers=_ANSWERS)
    async def read_catalog(self, request: Request) -> Answer:
        """Export all buckets, settings, access keys and permissions, including secrets."""
        access_of(request).require_permanent("back up or restore the cluster")
        read_query(request, NO_PARAMETERS)
        return await self._export(request, None)

    @app.route("/v1/backup/catalog", methods=["POST"])
    @describe("Backups", body=_BYTES, answers=_ANSWERS)
    async def read_catalog_changes(self, request: Request) -> Answer:
        """Export the same, but of the revocations only some that a backup lacks."""
        return await self._export(request, await _read(request, protocol.CatalogWanted))

    async def _export(self, request: Request, params: protocol.CatalogWanted | None) -> Answer:
        request.audit_note = AuditNote(is_change=True)
        catalog = await self.catalog.read(params)
        if catalog.sealing_keys and request.access.kind != "admin" and not request.is_local():
            raise AccessDenied(
                "access_denied",
                "This node requires no admin token, so it exports the cluster's keys only to "
                "clients on its own machine. Run the command there, or set `access: keys`.",
            )
        return _answer(catalog)

    @app.route("/v1/backup/changes", methods=["POST"])
    @_described(PositionExpired)
    async def list_changed_files(self, request: Request) -> Answer:
        """List the files whose content or metadata has changed."""
        params = await _read(request, protocol.ChangesWanted)
        bucket = await self.catalog.find(params)
        page = await self.catalog.feed.read(bucket.name, params.position or None, with_minor=True)
        keys = [change.key for change in page.changes]
        return _answer(protocol.ChangedFiles(keys, page.next, page.has_more, page.is_complete))

    @app.route("/v1/backup/listing", methods=["POST"])
    @_described()
    async def list_records(self, request: Request) -> Answer:
        """List files with all their versions and siblings."""
        params = await _read(request, protocol.ListingWanted)
        source = await self._source(params)
        return _answer(await source.list_records(params.after, params.until))

    @app.route("/v1/backup/records", methods=["POST"])
    @_described()
    async def read_records(self, request: Request) -> Answer:
        """Read the content of small files, and the chunk digests of large ones."""
        params = await _read(request, protocol.RecordsWanted)
        for name in params.names:
            _check_name(*name)
        source = await self._source(params)
        return _answer(await source.read_records(params.names))

    @app.route("/v1/backup/content", methods=["POST"])
    @_described(
        Refused("replaced", "The version no longer exists."), Refused("missing", CONTENT_MISSING)
    )
    async def read_content(self, request: Request) -> None:
        """Read a byte range of a large file as stored, without decrypting it."""
        params = await _read(request, protocol.ContentWanted)
        _check_name(params.key, params.version_id)
        source = await self._source(params)
        length_header = (b"Content-Length", b"%d" % (params.stop - params.start))
        try:
            async with aclosing(
                cast("AsyncGenerator[bytes]", await source.stream(params))
            ) as pieces:
                async for piece in pieces:
                    if not request.startedWriting:
                        request.begin(200, [*_HEADERS, length_header])
                    await request.send(piece)
        except MissingChunks:
            raise Refused("missing", CONTENT_MISSING) from None

    @app.route("/v1/backup/verify", methods=["POST"])
    @_described(Refused("replaced", "The version no longer exists."))
    async def verify_content(self, request: Request) -> Answer:
        """Check that a byte range of a large file is readable, without sending it."""
        params = await _read(request, protocol.ContentWanted)
        _check_name(params.key, params.version_id)
        if params.stop - params.start > protocol.SEGMENT_BYTES:
            raise TooLarge("range", protocol.SEGMENT_BYTES)
        source = await self._source(params)
        return _answer(await source.is_readable(params))

    @app.route("/v1/backup/entries", methods=["POST"])
    @_described(Refused("settings_changed", "The access settings changed during the restore."))
    async def restore_entries(self, request: Request) -> Answer:
        """Restore access keys, permissions, revocations and remotes."""
        params = await _read(request, protocol.EntriesToRestore)
        self.catalog.require_restores()
        return _answer(await self.catalog.restore_entries(params))

    @app.route("/v1/backup/buckets", methods=["POST"])
    @_described(Refused("other_bucket", "The cluster has another bucket of this name."))
    async def begin_bucket(self, request: Request) -> Answer:
        """Create a bucket from a backup."""
        params = await _read(request, protocol.BucketToRestore)
        self.catalog.require_restores()
        return _answer(await self.catalog.begin_bucket(params))

    @app.route("/v1/backup/files", methods=["POST"])
    @_described()
    async def restore_records(self, request: Request) -> Answer:
        """Restore files with their original timestamps and version ids."""
        params = await _read(request, protocol.RecordsToRestore)
        for record in params.records:
            _check_name(record.key, record.version_id)
        target = await self._target(params)
        return _answer(await target.restore(params, request.body))

    @app.route("/v1/backup/uploads", methods=["POST"])
    @_described()
    async def find_upload(self, request: Request) -> Answer:
        """Start or resume the segmented restore of a very large file."""
        params = await _read(request, protocol.UploadWanted)
        check_key(params.key)
        target = await self._target(params)
        return _answer(await target.find_upload(params))

    @app.route("/v1/backup/segments", methods=["POST"])
    @_described()
    async def store_segment(self, request: Request) -> Answer:
        """Store a segment of a very large file."""
        params = await _read(request, protocol.SegmentToStore)
        check_key(params.key)
        target = await self._target(params)
        await target.store_segment(params, request.body)
        return _answer(None)

    @app.route("/v1/backup/finish", methods=["POST"])
    @_described()
    async def finish_bucket(self, request: Request) -> Answer:
        """Enable a restored bucket's lifecycle rules, webhooks and mirrors."""
        await self.catalog.finish_bucket(await _read(request, protocol.BucketToFinish))
        return _answer(None)

    async def _source(self, params: protocol.OfBucket) -> BackupSource:
        return BackupSource(self.catalog.coordinator, await self.catalog.find(params))

    async def _target(self, params: protocol.OfBucket) -> RestoreTarget:
        self.catalog.require_restores()
        return RestoreTarget(self.catalog.coordinator, await self.catalog.find(params))


async def _read(request: Request, struct_type: type[T]) -> T:
    """Decode the length-prefixed struct at the start of a request body."""
    access_of(request).require_permanent("back up or restore the cluster")
    read_query(request, NO_PARAMETERS)
    request.audit_note = AuditNote(is_change=struct_type in _CHANGES)
    size = int.from_bytes(await request.body.read(protocol.LENGTH_BYTES))
    if size > protocol.STRUCT_BYTES_MAX:
        raise TooLarge("request", protocol.STRUCT_BYTES_MAX)
    body = await BodySection(request.body, size).read(size)
    request.access.confirm()
    try:
        return msgspec.msgpack.decode(body, type=struct_type)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise BadRequest("bad_body", f"Invalid backup request: {error}.") from None


def _check_name(key: str, version_id: str) -> None:
    check_key(key)
    if not is_id(version_id):
        raise BadRequest("bad_body", f"{version_id[:60]!r} is not a valid version id.")


def _answer(payload: object) -> Answer:
    return Answer(200, list(_HEADERS), msgspec.msgpack.encode(payload))
