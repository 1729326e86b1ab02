"""The `/v1` routes for the retention and the legal hold of a file."""

from collections.abc import Iterator
from contextlib import contextmanager

import attrs

from dynamo.api import locks as api
from dynamo.errors import BadRequest, NoSuchFile
from dynamo.features.object_lock.rules import Retention
from dynamo.features.object_lock.service import (
    NoObjectLock,
    RetentionInPast,
    RetentionLocked,
    VersionLocks,
)
from dynamo.features.s3.errors import S3Error
from dynamo.features.versioning.version_changes import ConcurrentVersions
from dynamo.http.request import Request
from dynamo.http.route_description import describe
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.formats.versions import is_version_id
from dynamo.kernel.model.names import decode_bucket, decode_key
from dynamo.rest.parameters import IDEMPOTENCY_HEADER, read_idempotent_attempt
from dynamo.rest.serving import serve

_ERRORS = (NoSuchFile, NoObjectLock)


@attrs.define(eq=False, repr=False)
class FileLocksApi:
    coordinator: Coordinator

    app = ApiRoutes()

    @serve(app, api.get_retention)
    @describe("Versions", needs="GetObjectRetention", balancing="repeat", errors=_ERRORS)
    async def get_retention(
        self, request: Request, bucket: str, key: str, query: api.LockQuery
    ) -> api.VersionRetentionJson:
        with self._open_locks(request, bucket, key, query) as locks:
            return self._describe_retention(*await locks.read_retention())

    @serve(app, api.put_retention)
    @describe(
        "Versions",
        needs="PutObjectRetention",
        balancing="repeat",
        headers=IDEMPOTENCY_HEADER,
        errors=(*_ERRORS, ConcurrentVersions, RetentionInPast(), RetentionLocked),
    )
    async def put_retention(
        self,
        request: Request,
        bucket: str,
        key: str,
        query: api.LockQuery,
        body: api.RetentionChangeJson,
    ) -> api.VersionRetentionJson:
        retention = None
        if body.retention is not None:
            until_ms = round(body.retention.until.timestamp() * 1000)
            retention = Retention(body.retention.mode, until_ms)
        attempt = read_idempotent_attempt(request, b"retention ")
        with self._open_locks(request, bucket, key, query) as locks:
            version_id = await locks.set_retention(
                retention, attempt, bypass=body.bypass_governance
            )
        return self._describe_retention(version_id, retention)

    @serve(app, api.get_legal_hold)
    @describe("Versions", needs="GetObjectLegalHold", balancing="repeat", errors=_ERRORS)
    async def get_legal_hold(
        self, request: Request, bucket: str, key: str, query: api.LockQuery
    ) -> api.VersionLegalHold:
        with self._open_locks(request, bucket, key, query) as locks:
            version_id, status = await locks.read_legal_hold()
        return api.VersionLegalHold(version_id, status == "ON")

    @serve(app, api.put_legal_hold)
    @describe(
        "Versions",
        needs="PutObjectLegalHold",
        balancing="repeat",
        headers=IDEMPOTENCY_HEADER,
        errors=(*_ERRORS, ConcurrentVersions),
    )
    async def put_legal_hold(
        self,
        request: Request,
        bucket: str,
        key: str,
        query: api.LockQuery,
        body: api.LegalHoldChange,
    ) -> api.VersionLegalHold:
        attempt = read_idempotent_attempt(request, b"legal-hold ")
        with self._open_locks(request, bucket, key, query) as locks:
            version_id = await locks.set_legal_hold(body.legal_hold, attempt)
        return api.VersionLegalHold(version_id, body.legal_hold)

    @contextmanager
    def _open_locks(
        self, request: Request, bucket: str, key: str, query: api.LockQuery
    ) -> Iterator[VersionLocks]:
        name = decode_bucket(bucket)
        path = decode_key(key)
        version_id = query.get("version")
        if version_id is not None and not is_version_id(version_id):
            raise BadRequest("bad_parameter", "version must be the id of a version.")
        request.foreground = True
        try:
            yield VersionLocks(self.coordinator, request, name, path, version_id or "")
        except S3Error as error:  # The version is missing, or a delete marker.
            raise BadRequest(NoSuchFile.code, str(error), NoSuchFile.http_status) from None

    def _describe_retention(
        self, version_id: str, retention: Retention | None
    ) -> api.VersionRetentionJson:
        content = api.VersionRetentionJson(version_id, None)
        if retention is not None:
            is_active = retention.until_ms > self.coordinator.wall_ms()
            content.retention = api.RetentionJson(retention.mode, retention.until, is_active)
        return content
