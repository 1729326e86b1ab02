"""Retention periods and legal holds."""

from datetime import datetime
from typing import Annotated, Literal, TypedDict

import msgspec
from msgspec import UNSET, Meta, UnsetType

from .fields import Timestamp
from .route import Body, route

Mode = Literal["GOVERNANCE", "COMPLIANCE"]


class ListedRetention(msgspec.Struct):
    mode: str
    until: Timestamp


class ListedLocks(msgspec.Struct):
    """The locks of a version. One that the client may not read is omitted."""

    retention: ListedRetention | UnsetType | None = UNSET
    """None if there is none, or if it has ended."""

    legal_hold: bool | UnsetType = UNSET


class NewRetention(Body):
    mode: Mode
    until: Annotated[datetime, Meta(tz=True, description='a time like "2027-01-31T12:00:00Z"')]


class RetentionChangeJson(Body):
    """The new retention of a version."""

    retention: NewRetention | None
    """None removes it."""

    bypass_governance: bool = False
    """Allow any change of a GOVERNANCE retention. Requires `s3:BypassGovernanceRetention`."""


class RetentionJson(msgspec.Struct):
    mode: Mode
    until: Timestamp
    active: bool
    """False once `until` has passed."""


class VersionRetentionJson(msgspec.Struct):
    """The retention of a version."""

    version: str
    retention: RetentionJson | None


class LegalHoldChange(Body):
    """The new legal hold of a version."""

    legal_hold: bool


class VersionLegalHold(msgspec.Struct):
    """The legal hold of a version."""

    version: str
    legal_hold: bool


class LockQuery(TypedDict, total=False):
    version: str
    """The id of a version. The default is the current one."""


@route("GET", "/v1/buckets/<bucket>/retention/<rest:key>")
def get_retention(bucket: str, key: str, query: LockQuery) -> VersionRetentionJson:
    """Get the retention of a version."""


@route("PUT", "/v1/buckets/<bucket>/retention/<rest:key>")
def put_retention(
    bucket: str, key: str, query: LockQuery, body: RetentionChangeJson
) -> VersionRetentionJson:
    """Set, extend or remove the retention of a version. COMPLIANCE mode cannot be undone."""


@route("GET", "/v1/buckets/<bucket>/legal-hold/<rest:key>")
def get_legal_hold(bucket: str, key: str, query: LockQuery) -> VersionLegalHold:
    """Get the legal hold of a version."""


@route("PUT", "/v1/buckets/<bucket>/legal-hold/<rest:key>")
def put_legal_hold(
    bucket: str, key: str, query: LockQuery, body: LegalHoldChange
) -> VersionLegalHold:
    """Place or release a legal hold on a version."""
