"""The `/v1` routes for the retention and the legal hold of a file."""

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from typing import Annotated

import attrs
import msgspec
from msgspec import Meta

from dynamo.errors import BadRequest, NoSuchFile
from dynamo.features.object_lock.rules import Mode, Retention
from dynamo.features.object_lock.service import (
    NoObjectLock,
    RetentionInPast,
    RetentionLocked,
    VersionLocks,
)
from dynamo.features.s3.errors import S3Error
from dynamo.features.versioning.version_changes import ConcurrentVersions
from dynamo.http.errors import HttpResponse, json_response
from dynamo.http.request import Request
from dynamo.http.route_description import ParameterTypes, describe, documented
from dynamo.http.routes import ApiRoutes
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.formats.versions import is_version_id
from dynamo.kernel.model.names import decode_bucket, decode_key
from dynamo.rest.json_body import read_json
from dynamo.rest.parameters import (
    IDEMPOTENCY_HEADER,
    Timestamp,
    read_idempotent_attempt,
    read_query,
)

_QUERY: ParameterTypes = {
    "version": documented(str, "The id of a version. The default is the current one.")
}
_ERRORS = (NoSuchFile, NoObjectLock)


class _NewRetention(msgspec.Struct, forbid_unknown_fields=True):
    mode: Mode
    until: Annotated[datetime, Meta(tz=True, description='a time like "2027-01-31T12:00:00Z"')]


class _RetentionChange(msgspec.Struct, forbid_unknown_fields=True):
    """The new retention of a version."""

    retention: _NewRetention | None
    """None removes it."""

    bypass_governance: bool = False
    """Allow any change of a GOVERNANCE retention. Requires `s3:BypassGovernanceRetention`."""


class _RetentionJson(msgspec.Struct):
    mode: Mode
    until: Timestamp
    active: bool
    """False once `until` has passed."""


class _VersionRetention(msgspec.Struct):
    """The retention of a version."""

    version: str
    retention: _RetentionJson | None


class _LegalHoldChange(msgspec.Struct, forbid_unknown_fields=True):
    """The new legal hold of a version."""

    legal_hold: bool


class _VersionLegalHold(msgspec.Struct):
    """The legal hold of a version."""

    version: str
    legal_hold: bool


@attrs.define(eq=False, repr=False)
class FileLocksApi:
    coordinator: Coordinator

    app = ApiRoutes()

    @app.route("/v1/buckets/<bucket>/retention/<rest:key>", methods=["GET"])
    @describe(
        "Versions",
        needs="GetObjectRetention",
        balancing="repeat",
        query=_QUERY,
        responses={200: _VersionRetention},
        errors=_ERRORS,
    )
    async def get_retention(self, request: Request, bucket: str, key: str) -> HttpResponse:
        """Get the retention of a version."""
        with self._open_locks(request, bucket, key) as locks:
            return self._retention_response(*await locks.read_retention())

    @app.route("/v1/buckets/<bucket>/retention/<rest:key>", methods=["PUT"])
    @describe(
        "Versions",
        needs="PutObjectRetention",
        balancing="repeat",
        query=_QUERY,
        headers=IDEMPOTENCY_HEADER,
        body=_RetentionChange,
        responses={200: _VersionRetention},
        errors=(*_ERRORS, ConcurrentVersions, RetentionInPast(), RetentionLocked),
    )
    async def put_retention(self, request: Request, bucket: str, key: str) -> HttpResponse:
        """Set, extend or remove the retention of a version. COMPLIANCE mode cannot be undone."""
        change = await read_json(request, _RetentionChange, query=_QUERY)
        retention = None
        if change.retention is not None:
            until_ms = round(change.retention.until.timestamp() * 1000)
            retention = Retention(change.retention.mode, until_ms)
        attempt = read_idempotent_attempt(request, b"retention ")
        with self._open_locks(request, bucket, key) as locks:
            version_id = await locks.set_retention(
                retention, attempt, bypass=change.bypass_governance
            )
        return self._retention_response(version_id, retention)

    @app.route("/v1/buckets/<bucket>/legal-hold/<rest:key>", methods=["GET"])
    @describe(
        "Versions",
        needs="GetObjectLegalHold",
        balancing="repeat",
        query=_QUERY,
        responses={200: _VersionLegalHold},
        errors=_ERRORS,
    )
    async def get_legal_hold(self, request: Request, bucket: str, key: str) -> HttpResponse:
        """Get the legal hold of a version."""
        with self._open_locks(request, bucket, key) as locks:
            version_id, status = await locks.read_legal_hold()
        return json_response(_VersionLegalHold(version_id, status == "ON"))

    @app.route("/v1/buckets/<bucket>/legal-hold/<rest:key>", methods=["PUT"])
    @describe(
        "Versions",
        needs="PutObjectLegalHold",
        balancing="repeat",
        query=_QUERY,
        headers=IDEMPOTENCY_HEADER,
        body=_LegalHoldChange,
        responses={200: _VersionLegalHold},
        errors=(*_ERRORS, ConcurrentVersions),
    )
    async def put_legal_hold(self, request: Request, bucket: str, key: str) -> HttpResponse:
        """Place or release a legal hold on a version."""
        change = await read_json(request, _LegalHoldChange, query=_QUERY)
        attempt = read_idempotent_attempt(request, b"legal-hold ")
        with self._open_locks(request, bucket, key) as locks:
            version_id = await locks.set_legal_hold(change.legal_hold, attempt)
        return json_response(_VersionLegalHold(version_id, change.legal_hold))

    @contextmanager
    def _open_locks(self, request: Request, bucket: str, key: str) -> Iterator[VersionLocks]:
        name = decode_bucket(bucket)
        path = decode_key(key)
        version_id = read_query(request, _QUERY).get("version")
        if version_id is not None and not is_version_id(version_id):
            raise BadRequest("bad_parameter", "version must be the id of a version.")
        request.foreground = True
        try:
            yield VersionLocks(self.coordinator, request, name, path, version_id or "")
        except S3Error as error:  # The version is missing, or a delete marker.
            raise BadRequest(NoSuchFile.code, str(error), NoSuchFile.http_status) from None

    def _retention_response(self, version_id: str, retention: Retention | None) -> HttpResponse:
        content = _VersionRetention(version_id, None)
        if retention is not None:
            is_active = retention.until_ms > self.coordinator.wall_ms()
            content.retention = _RetentionJson(retention.mode, retention.until, is_active)
        return json_response(content)
